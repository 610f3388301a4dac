//! An attempt at a job, from the offer that this node accepts until the worker lets go of it.

use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tidings_membership::Topic;
use tokio::sync::SetOnce;
use tokio::time::Instant;

use crate::features::jobs::id::JobId;
use crate::features::jobs::info::StopReason;
use crate::features::jobs::protocol::{Report, WorkerNumber};

/// This node's number for an attempt.
pub(crate) type Ticket = u64;

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) id: JobId,
    pub(super) topic: Topic,
    pub(super) worker: WorkerNumber,
    pub(super) session: u64,
    /// The schedulers that wait for the outcome, each with its number for this attempt. There are
    /// several only after a takeover.
    pub(super) schedulers: Vec<(NodeId, u32)>,
    pub(super) stop: Arc<SetOnce<StopReason>>,
    pub(super) deadline: Option<Duration>,
    pub(super) last_sign: Instant,
    pub(super) progress: Option<String>,
    pub(super) has_unsent_progress: bool,
    /// Whether the attempt must run alone, and its worker has not taken it yet.
    pub(super) is_withheld: bool,
}

impl Attempt {
    pub(super) fn is_late(&self, now: Instant) -> bool {
        !self.is_withheld
            && self
                .deadline
                .is_some_and(|time| now - self.last_sign >= time)
    }

    /// Returns the report that it is running, for each of its schedulers that is `wanted`.
    pub(super) fn running(
        &self,
        wanted: impl Fn(&NodeId) -> bool,
    ) -> impl Iterator<Item = (Option<NodeId>, Report)> {
        let schedulers = self.schedulers.iter().filter(move |(node, _)| wanted(node));
        schedulers.map(|(node, number)| {
            let report = Report::Running(self.id, *number, self.progress.clone());
            (Some(node.clone()), report)
        })
    }
}
