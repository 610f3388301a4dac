//! Lets results wait a moment for a commit that happens anyway.
//!
//! A sync for one result, here and at the other holder, would delay the next submission. That costs a
//! program which submits jobs one by one a third of its rate. So while nobody waits for them, the
//! scheduler treats results and changed copies as if they had arrived a little later. Their senders
//! keep both until they are confirmed.

use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::features::jobs::protocol::{JobMessage, Outcome, Replication, Report};
use crate::features::jobs::record::Content;

#[derive(Default)]
pub(super) struct LateResults {
    /// Up to [`COUNT_MAX`]. More are worth a sync of their own.
    messages: Vec<(NodeId, JobMessage)>,
    pub(super) due: Option<Instant>,
}

impl LateResults {
    pub(super) fn may_keep(&self, message: &JobMessage) -> bool {
        let bytes = match message {
            JobMessage::Report(Report::Ended(_, _, Outcome::Done(result), _)) => result.len(),
            JobMessage::Replication(Replication::Copy(copy)) => match &copy.content {
                None => 0,
                Some(Content::Result(result)) => result.len(),
                Some(Content::Task(_)) => return false,
            },
            _ => return false,
        };
        bytes <= BYTES_MAX && self.messages.len() < COUNT_MAX
    }

    pub(super) fn keep(&mut self, node: &NodeId, message: JobMessage, now: Instant) {
        self.due.get_or_insert(now + DELAY_MAX);
        self.messages.push((node.clone(), message));
    }

    pub(super) fn take(&mut self) -> Vec<(NodeId, JobMessage)> {
        self.due = None;
        std::mem::take(&mut self.messages)
    }
}

/// Whether a message is only a part of a submission, and so may go before the results.
pub(super) fn may_overtake(message: &JobMessage) -> bool {
    matches!(
        message,
        JobMessage::Replication(
            Replication::Copied(..)
                | Replication::Seek(_)
                | Replication::Sought(..)
                | Replication::Heads(_)
                | Replication::Round(_)
                | Replication::RoundConfirmed(_)
        )
    )
}

pub(super) const DELAY_MAX: Duration = Duration::from_millis(10);
const COUNT_MAX: usize = 8;
/// The engine sets disk space aside only for the step in which a result arrives.
const BYTES_MAX: usize = 16 << 10;
