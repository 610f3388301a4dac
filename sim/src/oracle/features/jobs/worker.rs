//! The state of one worker.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings::Pattern;

use super::history::History;
use crate::plan;

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) host: usize,
    pub(super) pattern: Pattern,
    pub(super) slots: usize,
    /// The runs that take its slots.
    pub(super) runs: BTreeSet<u64>,
    /// Since when it has had a free slot. It is none for a worker that has ended.
    pub(super) idle_since: Option<Duration>,
    pub(super) has_ended: bool,
    pub(super) has_host_ended: bool,
    /// Whether its runs outlive its session.
    pub(super) resumes: bool,
}

impl Worker {
    /// Returns whether this job may run alone on the worker, or wait there until the others have ended.
    pub(super) fn may_be_reserved_for(&self, job: &History) -> bool {
        self.slots > 1
            && !self.has_ended
            && !self.runs.is_empty()
            && job.may_run_alone()
            && self.pattern.matches(&plan::topic(&job.plan.topic))
    }
}
