//! An attempt at a job, from the offer that this node accepts until the worker lets go of it.

use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tidings_membership::Topic;
use tokio::sync::SetOnce;
use tokio::time::Instant;

use crate::features::jobs::id::JobId;
use crate::features::jobs::info::StopReason;
use crate::features::jobs::protocol::{Outcome, Report, WorkerNumber};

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
    pub(super) is_taken: bool,
    pub(super) is_serial: bool,
    pub(super) stop_timeout: Duration,
    /// When it was stopped, and its outcome, until that is reported.
    pub(super) stopping: Option<(Instant, Outcome)>,
}

impl Attempt {
    pub(super) fn is_late(&self, now: Instant) -> bool {
        !self.is_withheld
            && self
                .deadline
                .is_some_and(|time| now - self.last_sign >= time)
    }

    /// Whether it is stopped, and its end no longer waits for the worker.
    pub(super) fn is_stop_overdue(&self, now: Instant) -> bool {
        let may_wait = |since| self.is_serial && self.is_taken && now < since + self.stop_timeout;
        let stopping = self.stopping.as_ref();
        stopping.is_some_and(|(since, _)| !may_wait(*since))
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

/// The default stop timeout. With an SDK's grace period, it fits into the 30 s that Kubernetes allows after SIGTERM.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(20);
