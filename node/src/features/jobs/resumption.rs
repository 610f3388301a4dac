//! Lets a session continue an attempt that its agent has begun in another session.
//!
//! This node compares the agent's mark with the one in the job's record, which any holder can supply. So the
//! attempt goes on even while its owner is down. The local workers then tell the schedulers where it runs now.

use std::sync::Arc;

use tidings_identity::NodeId;
use tidings_membership::{Scope, Topic};
use tokio::time::{sleep, timeout};

use super::error::JobError;
use super::id::JobId;
use super::info::{JobState, StopReason};
use super::local_workers::Resumed;
use super::protocol::{Found, WorkerNumber};
use super::queries::ASK_AGAIN;
use super::record::Content;
use super::router::Router;
use super::worker::{Job, WorkerSession};
use crate::features::resume_key::{Mark, ResumeKey};

/// An attempt whose record is being looked up.
pub(crate) struct Resumption {
    router: Arc<Router>,
    session: Arc<dyn WorkerSession>,
    scope: Scope,
    topic: Topic,
    id: JobId,
    attempt: u32,
    mark: Mark,
    /// The worker whose slot is reserved meanwhile, so that no new job takes it.
    worker: Option<WorkerNumber>,
}

impl Resumption {
    pub(crate) fn begin(
        router: &Arc<Router>,
        session: Arc<dyn WorkerSession>,
        (scope, topic): (Scope, Topic),
        (id, attempt): (JobId, u32),
        mark: Mark,
    ) -> Self {
        Self {
            worker: router.workers(|workers, _| workers.reserve_slot(session.number(), &topic)),
            router: Arc::clone(router),
            session,
            scope,
            topic,
            id,
            attempt,
            mark,
        }
    }

    pub(crate) async fn finish(mut self) -> Result<Job, JobError> {
        let found = timeout(ResumeKey::OUTAGE_MAX, self.find()).await;
        let (
            holder,
            Found {
                record, content, ..
            },
        ) = found.map_err(|_| JobError::Unreachable(self.id))?;
        if record.spec.scope != self.scope || record.spec.topic != self.topic {
            return Err(JobError::Unknown(self.id));
        }
        let is_current = record.is_resumable_by(self.attempt, self.mark);
        let (Some(Content::Task(task)), true) = (content, is_current) else {
            return Err(JobError::Stopped(match record.status.state {
                JobState::Cancelled => StopReason::Cancelled,
                _ => StopReason::Superseded,
            }));
        };
        let resumed = Resumed {
            record: &record,
            holder,
            task,
            session: self.session.number(),
            worker: self.worker,
            mark: self.mark,
        };
        let taken = self
            .router
            .workers(|workers, now| workers.resume_attempt(resumed, now));
        let taken = taken.map_err(JobError::Stopped)?;
        self.worker = None;
        Ok(Job::new(&self.router, &self.session, taken))
    }

    /// An unknown job may be on a node that is restarting, or that this one has yet to meet.
    async fn find(&self) -> (NodeId, Found) {
        loop {
            match self.router.find_record(self.id).await {
                Ok(found) => return found,
                Err(_) => sleep(2 * ASK_AGAIN).await,
            }
        }
    }
}

impl Drop for Resumption {
    fn drop(&mut self) {
        if let Some(worker) = self.worker {
            self.router
                .workers(|workers, _| workers.free_reserved_slot(worker));
        }
    }
}
