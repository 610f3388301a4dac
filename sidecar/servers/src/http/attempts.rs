//! The jobs that workers over HTTP have, from the event that delivers one to the request that
//! answers it.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidings::Session;
use tidings::access::Access;
use tidings::jobs::{Job, JobError};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The unanswered attempts, by their random tokens. Each takes a slot of its worker, and each worker
/// a place for a long request, which bounds their number.
#[derive(Debug, Default)]
pub(super) struct Attempts(Mutex<HashMap<String, Attempt>>);

#[derive(Debug)]
struct Attempt {
    job: Job,
    session: Arc<Session>,
    _answered: DropGuard,
}

/// The attempts of one worker. Dropping this ends its session, so its jobs go to other workers.
#[derive(Debug)]
pub(super) struct WorkerAttempts {
    all: Arc<Attempts>,
    session: Arc<Session>,
}

impl Attempts {
    /// Returns the session of an attempt's worker, if that worker has this access.
    pub(super) fn session(&self, token: &str, access: &Access) -> Option<Arc<Session>> {
        let session = Arc::clone(&self.0.lock().get(token)?.session);
        session.access().is_same(access).then_some(session)
    }

    /// Reports the progress of an attempt. Returns `None` if there is no such attempt.
    pub(super) fn progress(&self, token: &str, text: &str) -> Option<Result<(), JobError>> {
        Some(self.0.lock().get(token)?.job.progress(text))
    }

    /// Removes an attempt, so that the caller can answer it.
    pub(super) fn remove(&self, token: &str) -> Option<Job> {
        self.0.lock().remove(token).map(|attempt| attempt.job)
    }
}

impl WorkerAttempts {
    pub(super) fn new(all: Arc<Attempts>, session: Session) -> Self {
        let session = Arc::new(session);
        Self { all, session }
    }

    /// Keeps a job until it is answered. Returns its token, and a signal of the answer.
    pub(super) fn add(&self, job: Job) -> (String, CancellationToken) {
        let token = format!("{:032x}", rand::random::<u128>());
        let answered = CancellationToken::new();
        let attempt = Attempt {
            job,
            session: Arc::clone(&self.session),
            _answered: answered.clone().drop_guard(),
        };
        self.all.0.lock().insert(token.clone(), attempt);
        (token, answered)
    }
}

impl Drop for WorkerAttempts {
    fn drop(&mut self) {
        let is_ours =
            |_: &String, attempt: &mut Attempt| Arc::ptr_eq(&attempt.session, &self.session);
        // Giving jobs back takes time, so the lock is free again by then.
        let _unanswered: Vec<_> = self.all.0.lock().extract_if(is_ours).collect();
    }
}
