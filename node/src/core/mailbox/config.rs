use serde::{Deserialize, Serialize};
use tidings_bounds::Count;

/// The policy of a mailbox for a message that it has no room for. Each lost message is counted, and
/// reported to the subscriber at its place among the messages of its publisher
/// ([`Delivery::Missed`](crate::Delivery::Missed)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overflow {
    /// Drop the new message, and keep those that wait. For subscribers that need an unbroken past.
    DropNewest,
    /// Drop the oldest message of the publisher with the longest backlog. For subscribers that
    /// need the present.
    DropOldest,
    /// End the session: all waiting messages are lost, and nothing more is delivered. For
    /// subscribers that would rather start over than have a gap.
    Disconnect,
}

/// The bounds of a mailbox, in which the messages of one session wait until it receives them.
///
/// They hold for the messages of all publishers together. They do not affect the order of delivery:
/// publishers take turns, and the messages of each stay in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MailboxConfig {
    /// The number of messages that may wait. Default 65,536, 1 to 100 million. A higher limit
    /// bridges longer pauses of the subscriber, and costs memory during them. With fewer than
    /// 32,768, publishers on other nodes can lose a burst before they are asked to wait.
    pub messages_max: Count<1, 100_000_000>,
    /// The bytes of payload and headers that may wait. This bound never refuses a message to an
    /// empty mailbox. Default 64 MiB, at least 1.
    pub bytes_max: Count<1, { isize::MAX as usize }>,
    /// The policy when either bound is reached. Default `drop-newest`.
    pub overflow: Overflow,
}

impl Default for MailboxConfig {
    fn default() -> Self {
        Self {
            messages_max: Count::of::<65_536>(),
            bytes_max: Count::of::<{ 64 << 20 }>(),
            overflow: Overflow::DropNewest,
        }
    }
}
