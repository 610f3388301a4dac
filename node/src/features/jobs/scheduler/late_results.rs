//! Lets results wait a moment for a commit that happens anyway.
//!
//! A sync for one result, here and at the other holder, would delay the next submission. So while no
//! job waits for a slot and nobody waits for a result, the scheduler treats results as if they had
//! arrived a little later. It does the same with the copies of changes to jobs that it holds. The senders
//! of both keep them until they are confirmed.

use std::time::Duration;

use tidings_identity::NodeId;

use super::Step;
use crate::features::jobs::info::JobState;
use crate::features::jobs::protocol::{JobMessage, Outcome, Replication, Report};
use crate::features::jobs::record::Content;
use crate::features::jobs::store::error::Result;

impl Step<'_> {
    /// Keeps a result for later, or returns any other message. Results go before that message, unless
    /// it only confirms a copy.
    pub(super) fn keep_result(
        &mut self,
        node: &NodeId,
        message: JobMessage,
    ) -> Result<Option<JobMessage>> {
        let may_wait = match &message {
            JobMessage::Report(Report::Ended(_, _, Outcome::Done(_))) => true,
            JobMessage::Replication(Replication::Copy(copy)) => {
                !matches!(copy.content, Some(Content::Task(_)))
            }
            JobMessage::Replication(Replication::Copied(..)) => return Ok(Some(message)),
            _ => false,
        };
        if !may_wait {
            return self.take_results().map(|()| Some(message));
        }
        let scheduler = &mut *self.scheduler;
        scheduler
            .late_results_due
            .get_or_insert(self.now + DELAY_MAX);
        scheduler.late_results.push((node.clone(), message));
        Ok(None)
    }

    /// Takes the results that must not wait any longer.
    pub(super) fn take_due_results(&mut self) -> Result<()> {
        let scheduler = &*self.scheduler;
        let Some(due) = scheduler.late_results_due else {
            return Ok(());
        };
        let is_awaited = self.tables.summary.owned.of(JobState::Waiting) > 0
            || !scheduler.waiters.by_job.is_empty();
        let is_due = due <= self.now || scheduler.late_results.len() > RESULTS_MAX;
        let commits = self.must_commit || !scheduler.intake.arrived.is_empty();
        if is_awaited || is_due || commits || scheduler.is_leaving {
            return self.take_results();
        }
        self.wake_at(due);
        Ok(())
    }

    pub(super) fn take_results(&mut self) -> Result<()> {
        self.scheduler.late_results_due = None;
        for (node, message) in std::mem::take(&mut self.scheduler.late_results) {
            self.receive(&node, message)?;
        }
        Ok(())
    }
}

const DELAY_MAX: Duration = Duration::from_millis(10);
/// More results than this are worth a sync of their own.
const RESULTS_MAX: usize = 8;
