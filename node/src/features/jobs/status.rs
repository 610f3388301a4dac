//! The part of a job's record that changes, and the order by which holders choose between two of them.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tidings_membership::AgentName;

use super::info::JobState;

/// The part of a record that its owner changes. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) state: JobState,
    /// The place in the queue: the time of submission in microseconds, or later if the clock of the
    /// submitter's node has stepped back.
    pub(crate) order: u64,
    pub(crate) owner: Holder,
    /// Every store that has or should have the job, including the owner's.
    pub(crate) holders: Vec<Holder>,
    /// How often somebody has retried the job after its end. For a schedule, the time of the last change by a
    /// user, in seconds.
    pub(crate) round: u32,
    /// How often the owner has changed.
    pub(crate) term: u32,
    /// How often an owner has changed the record.
    pub(crate) version: u64,
    pub(crate) attempt: u32,
    /// The attempts of this round that have failed.
    pub(crate) failures: u32,
    /// The attempts of this round that were lost with a node, and may never have begun.
    pub(crate) losses: u32,
    pub(crate) changed_ms: u64,
    pub(crate) expires_ms: u64,
    /// The backoff or the delay of a waiting job, from `changed_ms` on. A running job has no delay, so it keeps
    /// the mark of its agent here.
    pub(crate) delay_ms: u64,
    pub(crate) worker: Option<WorkerName>,
    pub(crate) error: Option<String>,
}

/// The store of a node. A node that has lost its data directory comes back as another holder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) node: NodeId,
    /// A random number that the store keeps.
    pub(crate) store: u64,
    pub(crate) is_on_disk: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkerName {
    pub(crate) node: NodeId,
    pub(crate) agent: Option<AgentName>,
}

impl Status {
    pub(crate) fn new(owner: Holder, order: u64) -> Self {
        Self {
            state: JobState::Waiting,
            order,
            holders: vec![owner.clone()],
            owner,
            round: 0,
            term: 0,
            version: 0,
            attempt: 0,
            failures: 0,
            losses: 0,
            changed_ms: 0,
            expires_ms: 0,
            delay_ms: 0,
            worker: None,
            error: None,
        }
    }

    /// Whether this status replaces the other one. All holders apply the same order, so they end up
    /// with the same status, in whatever order they hear of each other's.
    ///
    /// A result outranks everything, and an earlier result outranks a later one. After that come a
    /// retry, a cancellation, and the newer owner.
    pub(crate) fn outranks(&self, other: &Self) -> bool {
        self.rank() > other.rank()
    }

    fn rank(&self) -> impl Ord + '_ {
        let result = Reverse((self.changed_ms, self.worker_node()));
        (
            (self.state == JobState::Done).then_some(result),
            self.round,
            self.state == JobState::Cancelled,
            self.term,
            &self.owner,
            self.version,
        )
    }

    /// Whether more has happened to the job here than the other owner knows of.
    pub(crate) fn is_ahead_of(&self, other: &Self) -> bool {
        let progress = |status: &Self| (status.attempt, status.state != JobState::Waiting);
        self.round == other.round && !other.state.has_ended() && progress(self) > progress(other)
    }

    /// Whether the job has not ended, and this attempt on this node is its latest.
    pub(crate) fn is_at(&self, attempt: u32, node: Option<&NodeId>) -> bool {
        !self.state.has_ended() && self.attempt == attempt && self.worker_node() == node
    }

    /// Returns the end of the backoff or the delay, if the job waits for one.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        (self.state == JobState::Waiting && self.delay_ms > 0)
            .then(|| self.changed_ms.saturating_add(self.delay_ms))
    }

    pub(crate) fn worker_node(&self) -> Option<&NodeId> {
        self.worker.as_ref().map(|worker| &worker.node)
    }

    /// Sets the worker's node. If the node changes, the agent's name is cleared.
    pub(crate) fn run_on(&mut self, node: &NodeId) {
        if self.worker_node() != Some(node) {
            let node = node.clone();
            self.worker = Some(WorkerName { node, agent: None });
        }
    }

    /// Whether a worker has the job, or may have missed its cancellation.
    pub(crate) fn may_be_at_work(&self) -> bool {
        self.worker.is_some() && matches!(self.state, JobState::Running | JobState::Cancelled)
    }

    /// Returns the node on which the job is running, if it is.
    pub(crate) fn running_on(&self) -> Option<&NodeId> {
        self.worker_node()
            .filter(|_| self.state == JobState::Running)
    }
}

/// A job has more holders than copies only after faults, when holders that were gone come back.
pub(crate) const HOLDERS_MAX: usize = 8;
