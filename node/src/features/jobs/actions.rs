//! Cancels, retries and deletes jobs, on whichever nodes they are.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidings_identity::NodeId;
use tidings_membership::Pattern;

use super::error::JobError;
use super::id::JobId;
use super::info::{JobAction, JobChanges, JobFilter, JobInfo, JobState};
use super::protocol::{Answer, PAGE_MAX, Query};
use super::queries::{Sight, visible};
use super::router::Router;
use crate::core::access::permissions::Denied;

/// An action for all jobs of a pattern. See [`Jobs::change_many`](crate::jobs::Jobs::change_many).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BulkChange {
    /// The change.
    pub action: JobAction,
    /// The topics whose jobs are changed.
    pub pattern: Pattern,
    /// Only jobs in this state. By default, the change cancels waiting and running jobs, retries failed and
    /// expired ones, and deletes those that have ended.
    pub state: Option<JobState>,
    /// Whether to only count the jobs. Default false.
    pub is_dry_run: bool,
    /// Whether schedules stay as they are. Their runs are ordinary jobs. Default true.
    pub keeps_schedules: bool,
}

impl Router {
    pub(crate) async fn change_one(
        &self,
        sight: &impl Sight,
        id: JobId,
        action: JobAction,
    ) -> Result<JobInfo, JobError> {
        let (node, job) = self.find(sight, id).await?;
        self.check(sight, action, &job)?;
        let changed = self.apply(sight, &node, id, action, None).await?;
        Ok(JobInfo {
            message: job.message,
            result: job.result,
            ..changed
        })
    }

    pub(crate) async fn run_now(&self, sight: &impl Sight, id: JobId) -> Result<JobInfo, JobError> {
        let (node, job) = self.find(sight, id).await?;
        self.check(sight, JobAction::Retry, &job)?;
        match self
            .apply(sight, &node, id, JobAction::Retry, Some(JobState::Waiting))
            .await
        {
            Err(JobError::State {
                state: JobState::Failed,
                ..
            }) if id.is_schedule() && job.state != JobState::Failed => Err(JobError::Invalid(
                "the submitter of this schedule may no longer publish on its topic",
            )),
            changed => changed,
        }
    }

    /// Works page by page, so its memory does not depend on the number of jobs.
    pub(crate) async fn change_many(
        &self,
        sight: &impl Sight,
        bulk: BulkChange,
    ) -> Result<JobChanges, JobError> {
        let mut changes = JobChanges::default();
        let mut states = bulk.states()?;
        let mut after = None;
        while let [state, later @ ..] = states {
            let filter = JobFilter {
                pattern: Some(bulk.pattern.clone()),
                state: Some(*state),
                after,
                limit: PAGE_MAX,
                ..JobFilter::default()
            };
            let mut page = self.list(sight, filter).await?;
            page.jobs
                .retain(|job| !(bulk.keeps_schedules && job.id.is_schedule()));
            // Deleting a schedule changes its run, which would then count as skipped.
            page.jobs.sort_by_key(|job| job.id.is_schedule());
            let mut answering = self.connected();
            answering.retain(|node| !page.unanswered.contains(node));
            let jobs = page.jobs.iter();
            let mut results: FuturesUnordered<_> = jobs
                .map(|job| self.change_listed(sight, &bulk, job, &answering))
                .collect();
            while let Some(result) = results.next().await {
                match result {
                    Ok(job) => changes.add(job),
                    Err(JobError::State { state, .. }) if later.contains(&state) => {}
                    Err(_) => changes.skipped += 1,
                }
            }
            changes.unanswered.extend(page.unanswered);
            changes.unanswered.sort();
            changes.unanswered.dedup();
            after = page.next;
            if after.is_none() {
                states = later;
            }
        }
        Ok(changes)
    }

    async fn change_listed<'a>(
        &self,
        sight: &impl Sight,
        bulk: &BulkChange,
        job: &'a JobInfo,
        answering: &[NodeId],
    ) -> Result<&'a JobInfo, JobError> {
        self.check(sight, bulk.action, job)?;
        if bulk.is_dry_run {
            return Ok(job);
        }
        let node = std::iter::once(&job.owner)
            .chain(&job.holders)
            .find(|node| answering.contains(node));
        let node = node.ok_or(JobError::Unreachable(job.id))?;
        self.apply(sight, node, job.id, bulk.action, Some(job.state))
            .await
            .map(|_| job)
    }

    fn check(&self, sight: &impl Sight, action: JobAction, job: &JobInfo) -> Result<(), JobError> {
        if !sight.may(action, job) {
            return Err(Denied::Publish.into());
        }
        Ok(())
    }

    async fn apply(
        &self,
        sight: &impl Sight,
        node: &NodeId,
        id: JobId,
        action: JobAction,
        expected: Option<JobState>,
    ) -> Result<JobInfo, JobError> {
        match self
            .ask_one(node, Query::Change(id, action, expected))
            .await
        {
            Some(Answer::Job(found)) => visible(sight, *found, id),
            Some(Answer::Unchanged(state)) => Err(JobError::State { id, state }),
            Some(Answer::Unknown) => Err(JobError::Unknown(id)),
            Some(Answer::NoRoom) => Err(JobError::Invalid(
                "the node that stores this schedule has no room for a run",
            )),
            _ => Err(JobError::Unreachable(id)),
        }
    }
}

impl JobChanges {
    fn add(&mut self, job: &JobInfo) {
        const SCHEDULES_MAX: usize = 100;
        self.count += 1;
        self.schedule_count += u64::from(job.id.is_schedule());
        if job.id.is_schedule() && self.schedules.len() < SCHEDULES_MAX {
            self.schedules.push(job.clone());
        }
    }
}

impl BulkChange {
    /// Creates a change of the jobs in this state, which spares schedules.
    pub fn new(action: JobAction, pattern: Pattern, state: Option<JobState>) -> Self {
        Self {
            action,
            pattern,
            state,
            is_dry_run: false,
            keeps_schedules: true,
        }
    }

    fn states(&self) -> Result<&[JobState], JobError> {
        use JobState::{Cancelled, Done, Expired, Failed, Running, Waiting};
        match (self.state, self.action) {
            (Some(state), action) if action.is_possible_in(state) => Ok(self.state.as_slice()),
            (Some(_), JobAction::Cancel) => {
                Err(JobError::Invalid("jobs that are done cannot be cancelled"))
            }
            (Some(_), _) => Err(JobError::Invalid(
                "only failed, expired and cancelled jobs can be retried",
            )),
            // Waiting jobs go first, or they would take the slots of the cancelled ones.
            (None, JobAction::Cancel) => Ok(&[Waiting, Running]),
            (None, JobAction::Retry) => Ok(&[Failed, Expired]),
            (None, JobAction::Delete) => Ok(&[Failed, Expired, Cancelled, Done]),
        }
    }
}
