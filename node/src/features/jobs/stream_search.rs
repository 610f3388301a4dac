//! Finds the stream of a job's latest attempt. The job's owner knows where that attempt runs, and the
//! worker's node knows its stream. So a reader waits at both nodes at once.

use std::future::pending;

use tidings_identity::NodeId;
use tokio::time::sleep;

use super::error::JobError;
use super::id::JobId;
use super::info::{JobInfo, JobState, JobStream, NextStream};
use super::protocol::{Answer, Query, StreamSearch};
use super::queries::{ASK_AGAIN, Sight, visible};
use super::router::Router;

impl Router {
    /// Waits until the latest attempt has a stream other than `after`, or the job has ended without one.
    pub(crate) async fn next_stream(
        &self,
        sight: &impl Sight,
        id: JobId,
        after: Option<&JobStream>,
    ) -> Result<NextStream, JobError> {
        let (mut holder, mut job) = self.find_patiently(sight, id, after.is_some()).await?;
        while !job.state.has_ended() {
            // Thousands of readers may wait, and none needs the payload.
            job.message = None;
            (holder, job) = tokio::select! {
                biased;
                stream = self.first_write(&job, after) => return Ok(NextStream::Stream(stream)),
                changed = self.next_change(sight, holder, &job) => changed?,
            };
        }
        let was_read = |read: &JobStream| {
            read.attempt == job.attempt && Some(read.stream.node()) == job.worker_node.as_ref()
        };
        // An attempt that was resumed has a further stream, even if it has stayed on its node.
        match self.ask_worker(&job, after).await {
            Some(Answer::Stream(Some(stream))) if Some(&stream) != after => {
                return Ok(NextStream::Stream(stream));
            }
            Some(Answer::Stream(_)) => {}
            _ if job.state == JobState::Done && !after.is_some_and(was_read) => {
                return Err(JobError::OutputMissing(id));
            }
            // The job's failure says more than the loss of its output.
            _ => {}
        }
        Ok(NextStream::Ended(Box::new(job)))
    }

    /// Waits for a new stream on the node that has the job, or had it last.
    async fn first_write(&self, job: &JobInfo, after: Option<&JobStream>) -> JobStream {
        while job.worker_node.is_some() {
            match self.ask_worker(job, after).await {
                Some(Answer::Stream(Some(stream))) if Some(&stream) != after => return stream,
                // The time of the query is over, or the node is unreachable or overloaded.
                _ => sleep(ASK_AGAIN).await,
            }
        }
        pending().await
    }

    async fn ask_worker(&self, job: &JobInfo, after: Option<&JobStream>) -> Option<Answer> {
        let Some(node) = &job.worker_node else {
            return Some(Answer::Stream(None));
        };
        let search = StreamSearch {
            id: job.id,
            attempt: job.attempt,
            after: after.cloned(),
            waits: !job.state.has_ended(),
        };
        self.ask_one(node, Query::Stream(search)).await
    }

    /// Returns the job and its best holder once it has another attempt or has ended, or after some seconds.
    async fn next_change(
        &self,
        sight: &impl Sight,
        holder: NodeId,
        job: &JobInfo,
    ) -> Result<(NodeId, JobInfo), JobError> {
        let query = Query::Watch(job.id, job.attempt, job.worker_node.clone());
        if let Some(Answer::Job(found)) = self.ask_one(&holder, query).await
            && found.record.status.owner.node == holder
        {
            let status = &found.record.status;
            if status.is_at(job.attempt, job.worker_node.as_ref()) {
                // An overloaded owner answers at once.
                sleep(ASK_AGAIN).await;
            }
            return Ok((holder, visible(sight, *found, job.id)?));
        }
        sleep(ASK_AGAIN).await;
        self.find_patiently(sight, job.id, true).await
    }
}
