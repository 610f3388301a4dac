//! The answer to a submission.

use tidings::jobs::{JobError, JobOptions};
use tidings::{Message, Session};

use crate::api::{JobReceiptAnswer, JobRunsAnswer};

/// Submits a job. The answer for a schedule has its next runs, which show how its times were understood.
/// The session must stay open for that.
pub(crate) fn submit(
    session: &Session,
    message: Message,
    options: &JobOptions,
) -> impl Future<Output = Result<JobReceiptAnswer, JobError>> + Send + use<> {
    let stored = session.submit(message, options);
    let jobs = options.schedule.as_ref().map(|_| session.jobs());
    async move {
        let receipt = stored.await?;
        // The job is stored, so a failure to look it up must not fail the submission. The box keeps the
        // futures of ordinary jobs small.
        let schedule = match &jobs {
            Some(jobs) => Box::pin(jobs.get(receipt.id)).await.ok(),
            None => None,
        };
        let runs = schedule.as_ref().and_then(JobRunsAnswer::of);
        Ok(JobReceiptAnswer {
            runs,
            ..receipt.into()
        })
    }
}
