//! The limited wait for a job that HTTP and MCP offer.

use std::time::Duration;

use tidings::Session;
use tidings::jobs::{JobError, JobId, JobInfo};
use tokio::time::timeout;

/// Describes a job as soon as it has ended, or as it is after `wait`.
///
/// Pass a session that the caller has opened for itself. A wait would keep a
/// [shared session](super::publishers::PublisherSessions) from other identities.
pub(crate) async fn ended_or_after(
    session: &Session,
    id: JobId,
    wait: Duration,
) -> Result<JobInfo, JobError> {
    let jobs = session.jobs();
    match timeout(wait, jobs.wait(id)).await {
        Ok(ended) => ended,
        Err(_) => jobs.get(id).await,
    }
}
