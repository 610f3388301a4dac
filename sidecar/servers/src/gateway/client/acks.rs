use std::collections::BTreeMap;

use tidings::Delivery;
use tidings::requests::Asker;

use crate::gateway::protocol::op::SERVICE_PREFIX;

/// The messages that a client has received but not acknowledged. Their publishers wait for that.
/// The client acknowledges a message on a reply subject of the node, `$TIDINGS.ack.N`.
///
/// Up to [`OPEN_MAX`] messages are remembered, without their payloads. One more replaces the
/// oldest, which can no longer be acknowledged: its publisher waits until its timeout.
#[derive(Debug, Default)]
pub(super) struct PendingAcks {
    last: u64,
    /// By the number in the reply subject.
    open: BTreeMap<u64, Asker>,
}

/// The part of the reply subject between `$TIDINGS.` and the number.
pub(super) const ACK: &str = "ack";

impl PendingAcks {
    /// Returns the reply subject for acknowledging a message,
    /// or `None` if its publisher does not wait for that.
    pub(super) fn offer(&mut self, delivery: &Delivery) -> Option<String> {
        delivery.acknowledger()?;
        if self.open.len() >= OPEN_MAX {
            self.open.pop_first();
        }
        self.last += 1;
        self.open.insert(self.last, delivery.asker()?);
        Some(format!("{SERVICE_PREFIX}{ACK}.{}", self.last))
    }

    /// Returns the publisher that waits for this acknowledgement.
    pub(super) fn take(&mut self, number: &str) -> Option<Asker> {
        self.open.remove(&number.parse().ok()?)
    }
}

/// The number of messages that a client may leave unacknowledged.
const OPEN_MAX: usize = 4_096;
