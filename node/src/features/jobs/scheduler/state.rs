//! The parts of the scheduler's state that are in memory. None of them knows the store.

pub(super) mod catching_up;
pub(super) mod dispatcher;
pub(crate) mod intake;
pub(super) mod outbox;
pub(super) mod pace;
pub(super) mod peers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::features::jobs::id::JobId;
use crate::features::jobs::protocol::{Query, WorkerNumber};
use crate::features::jobs::record::Holder;

/// An attempt that is running.
#[derive(Debug, Default)]
pub(crate) struct Attempt {
    pub(crate) number: u32,
    /// The worker whose slot it takes. That is unknown once the channel has restarted.
    pub(crate) worker: Option<WorkerNumber>,
    pub(crate) progress: Option<String>,
}

/// The queries that wait for a job's end or next attempt. Beyond a million, a query is answered at once.
#[derive(Default)]
pub(crate) struct Waiters {
    pub(crate) by_job: BTreeMap<JobId, Vec<(NodeId, u64, Query)>>,
    /// When to answer the waiters of a job although it has not ended.
    pub(crate) deadlines: VecDeque<(Instant, JobId)>,
}

/// The state of the pass that reviews all jobs after the holders have changed.
#[derive(Default)]
pub(crate) struct Repair {
    /// The holders that were gone at the last step.
    pub(crate) gone: BTreeSet<Holder>,
    /// Whether a pass has to begin.
    pub(crate) is_due: bool,
    /// The last job that the running pass has reviewed.
    pub(crate) reviewed: Option<JobId>,
}
