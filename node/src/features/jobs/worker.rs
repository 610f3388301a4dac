//! The handles through which an agent works on jobs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_bounds::Time;
use tidings_bounds::accounts::Account;
use tidings_membership::Pattern;
use tokio::sync::SetOnce;
use tokio::time::sleep;

use super::config::DAY_MS;
use super::error::JobError;
use super::id::JobId;
use super::info::StopReason;
use super::local_workers::{STOP_TIMEOUT, Taken, Ticket, WorkerSignal};
use super::protocol::{Outcome, WorkerNumber, WorkerProfile};
use super::record::shorten;
use super::router::Router;
use crate::core::access::grant::Grant;
use crate::core::message::Message;
use crate::features::streams::stream_error::StreamError;
use crate::features::streams::stream_writer::StreamWriter;

/// The session of a worker.
pub(crate) trait WorkerSession: std::fmt::Debug + Send + Sync {
    /// Returns a number that no other session of the node has.
    fn number(&self) -> u64;
    fn grant(&self) -> Option<Arc<Grant>>;

    fn account(&self) -> &Arc<Account>;
    fn result_bytes_max(&self) -> usize;
    /// Records the span of a delivery, if the message is traced.
    fn trace_delivery(&self, message: Message) -> Message;
    /// Opens a stream for the output of an attempt.
    fn open_stream(self: Arc<Self>) -> Result<StreamWriter, StreamError>;
}

/// Takes the jobs of the topics that match a pattern, and never has more of them than its slots. See
/// [`Session::work`](crate::Session::work).
///
/// Dropping the worker stops new jobs. The [`Job`]s that it has returned stay valid for as long as
/// the session lives.
#[derive(Debug)]
pub struct Worker {
    router: Arc<Router>,
    session: Arc<dyn WorkerSession>,
    number: WorkerNumber,
    signal: Arc<WorkerSignal>,
}

/// The time for which a worker may [give a job back](Job::retry_after): up to 30 days.
pub type RetryDelay = Time<0, RETRY_DELAY_MS_MAX>;

/// The time that a worker gets to [stop](Job::stop_timeout) its work: up to a day.
pub type StopTimeout = Time<0, DAY_MS>;

/// Pauses and resumes a [`Worker`], also while a task waits for that worker's next job.
#[derive(Debug, Clone)]
pub struct WorkerControl {
    router: Arc<Router>,
    number: WorkerNumber,
}

/// One attempt at a job. It takes a slot of its worker until it is answered or dropped.
///
/// Dropping it without an answer fails the attempt, and the job goes to another worker at once. The
/// node keeps an answer until the job's owner has stored it, so the session may end right after it.
#[derive(Debug)]
pub struct Job {
    router: Arc<Router>,
    session: Arc<dyn WorkerSession>,
    /// None once the attempt is answered.
    ticket: Option<Ticket>,
    id: JobId,
    attempt: u32,
    is_redelivered: bool,
    message: Message,
    stop: Arc<SetOnce<StopReason>>,
    stop_timeout: Option<Duration>,
    is_resumable: bool,
    result_bytes_max: usize,
}

impl Worker {
    pub(crate) fn open(
        router: &Arc<Router>,
        session: Arc<dyn WorkerSession>,
        profile: WorkerProfile,
    ) -> Result<Self, JobError> {
        if !(1..=SLOTS_MAX).contains(&profile.slots) {
            return Err(JobError::Invalid("a worker has 1 to 4,096 slots"));
        }
        router.begin_use();
        let (number, signal) = router.workers(|workers, _| {
            workers.add(
                profile,
                session.number(),
                session.grant(),
                session.account(),
            )
        })?;
        Ok(Self {
            router: Arc::clone(router),
            session,
            number,
            signal,
        })
    }

    /// Waits for the next job. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// When the session has ended, or its permissions no longer allow the pattern. The worker gets no
    /// more jobs then.
    pub async fn next(&mut self) -> Result<Job, JobError> {
        loop {
            if let Some(job) = self.try_next() {
                return Ok(job);
            }
            tokio::select! {
                biased;
                () = self.signal.changed.notified() => {}
                error = self.signal.end.wait() => return Err(error.clone()),
            }
        }
    }

    /// Returns a handle that pauses and resumes this worker.
    pub fn control(&self) -> WorkerControl {
        WorkerControl {
            router: Arc::clone(&self.router),
            number: self.number,
        }
    }

    /// Returns the next job if it has arrived already.
    pub fn try_next(&mut self) -> Option<Job> {
        let taken = self
            .router
            .workers(|workers, now| workers.take(self.number, now))?;
        Some(Job::new(&self.router, &self.session, taken))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.router
            .workers(|workers, now| workers.remove(self.number, JobError::Ended, now));
    }
}

impl WorkerControl {
    /// Lets new jobs go to other workers. The worker keeps the [`Job`]s that it has returned.
    pub fn pause(&self) {
        self.router
            .workers(|workers, now| workers.pause(self.number, now));
    }

    /// Lets the worker get jobs again.
    pub fn resume(&self) {
        self.router
            .workers(|workers, _| workers.resume(self.number));
    }
}

impl Job {
    pub(super) fn new(
        router: &Arc<Router>,
        session: &Arc<dyn WorkerSession>,
        taken: Taken,
    ) -> Self {
        Self {
            router: Arc::clone(router),
            session: Arc::clone(session),
            ticket: Some(taken.ticket),
            id: taken.id,
            attempt: taken.attempt,
            is_redelivered: taken.is_redelivered,
            message: session.trace_delivery(taken.message),
            stop: taken.stop,
            stop_timeout: taken.is_serial.then_some(STOP_TIMEOUT),
            is_resumable: taken.is_resumable,
            result_bytes_max: session.result_bytes_max(),
        }
    }

    /// The id of the job, which is the same in every attempt.
    pub fn id(&self) -> JobId {
        self.id
    }

    /// The number of this delivery, from 1. After a fault, two deliveries can have the same number.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Whether a worker may have begun the job before, or even finished it. If so, check for its effects before
    /// you repeat them.
    pub fn is_redelivered(&self) -> bool {
        self.is_redelivered
    }

    /// Whether the agent can [resume](crate::Session::resume_job) this attempt after it was [stopped](Self::stopped)
    /// with [`Ended`](StopReason::Ended). That needs a resume key.
    pub fn is_resumable(&self) -> bool {
        self.is_resumable
    }

    /// The topic, headers, payload and [sender](Message::sender) of the job.
    pub fn message(&self) -> &Message {
        &self.message
    }

    /// Takes the payload out of the [message](Self::message), so that a long attempt need not keep it
    /// in memory.
    pub fn take_payload(&mut self) -> Bytes {
        std::mem::take(&mut self.message.payload)
    }

    /// Reports that the work goes on, which extends the job's
    /// [deadline](crate::jobs::JobOptions::deadline). The first 2 KiB of the text show in its
    /// [description](crate::jobs::JobInfo::progress).
    ///
    /// # Errors
    /// When the attempt has been [stopped](Self::stopped).
    pub fn progress(&self, text: &str) -> Result<(), JobError> {
        match (self.stop.get(), self.ticket) {
            (Some(reason), _) => return Err(JobError::Stopped(*reason)),
            (None, Some(ticket)) => self
                .router
                .workers(|workers, now| workers.progress(ticket, text, now)),
            (None, None) => {}
        }
        Ok(())
    }

    /// Adds a chunk to the output of this attempt, which others can
    /// [follow](crate::jobs::Jobs::follow). It extends the job's deadline, and never waits for readers.
    ///
    /// The first chunk opens a [stream](crate::Session::stream), which ends with the attempt.
    ///
    /// # Errors
    /// When the attempt has been [stopped](Self::stopped), or the session cannot write a stream. All
    /// later writes of this attempt then fail too, so its output never has a hole.
    pub fn write(&self, chunk: impl Into<Bytes>) -> Result<(), JobError> {
        let chunk = chunk.into();
        let ticket = self.ticket.ok_or(JobError::Ended)?;
        let open = || Arc::clone(&self.session).open_stream();
        self.router.workers(|workers, now| {
            // Checked under the lock, or the chunk could enter the stream of the next attempt.
            if let Some(reason) = self.stop.get() {
                return Err(JobError::Stopped(*reason));
            }
            workers.extend_deadline(ticket, now);
            Ok(workers.outputs.write(self.id, chunk, open)?)
        })
    }

    /// Returns a future that ends when the job is taken away from this worker, for example because it
    /// is cancelled. Stop the work then, and drop the job to free its slot. The future never ends for
    /// an attempt that is answered in time.
    pub fn stopped(&self) -> impl Future<Output = StopReason> + Send + use<> {
        let stop = Arc::clone(&self.stop);
        async move { *stop.wait().await }
    }

    /// Returns for how long a serial job keeps its key after it has been [stopped](Self::stopped), unless it
    /// is dropped or answered earlier. The default is 20 s. Returns none for other jobs.
    pub fn stop_timeout(&self) -> Option<Duration> {
        self.stop_timeout
    }

    /// Sets the [stop timeout](Self::stop_timeout) of a serial job. Choose the longest time that the work
    /// needs to stop, because a worker that hangs blocks the key for that long.
    pub fn set_stop_timeout(&mut self, timeout: StopTimeout) {
        if let (Some(current), Some(ticket)) = (&mut self.stop_timeout, self.ticket) {
            *current = timeout.get();
            self.router
                .workers(|workers, _| workers.set_stop_timeout(ticket, timeout.get()));
        }
    }

    /// Like [`release`](Self::release), for work that has not stopped yet. A serial job goes back only when it
    /// is dropped, its session ends or its [stop timeout](Self::stop_timeout) has passed.
    pub fn begin_release(&self) {
        if let Some(ticket) = self.ticket {
            self.router
                .workers(|workers, now| workers.begin_release(ticket, now));
        }
    }

    /// Finishes the job with this result.
    ///
    /// # Errors
    /// When the attempt has been [stopped](Self::stopped), or the result is larger than a payload may
    /// be. In the second case the job has failed.
    pub fn done(self, result: impl Into<Bytes>) -> Result<(), JobError> {
        let result = result.into();
        let (bytes, max) = (result.len(), self.result_bytes_max);
        if bytes > max {
            let error = JobError::ResultTooLarge { bytes, max };
            return self.reject(&error.to_string()).and(Err(error));
        }
        self.answer(Outcome::Done(result))
    }

    /// Adds a traceback to the error with which the worker is about to [fail](Self::fail) or [reject](Self::reject)
    /// the job. The first 8 KiB are stored with the job.
    #[must_use]
    pub fn with_traceback(self, traceback: &str) -> Self {
        if let Some(ticket) = self.ticket {
            self.router
                .workers(|workers, _| workers.set_traceback(ticket, traceback));
        }
        self
    }

    /// Fails this attempt. The job is retried after its backoff, unless it has used up its attempts.
    /// The first 2 KiB of the error stay with it.
    ///
    /// # Errors
    /// When the attempt has been [stopped](Self::stopped).
    pub fn fail(self, error: &str) -> Result<(), JobError> {
        self.answer(Outcome::Failed(shorten(error)))
    }

    /// Fails the job without a retry, because another attempt would fail too.
    ///
    /// # Errors
    /// When the attempt has been [stopped](Self::stopped).
    pub fn reject(self, error: &str) -> Result<(), JobError> {
        self.answer(Outcome::Rejected(shorten(error)))
    }

    /// Gives the job back, for example because the agent is shutting down. This is not a failure.
    /// Drop the [`Worker`] first, or it may get the job again at once.
    ///
    /// # Errors
    /// When the attempt has been [stopped](Self::stopped).
    pub fn release(self) -> Result<(), JobError> {
        self.answer(Outcome::Released)
    }

    /// Gives the job back until this time has passed, for example because of a rate limit. This is not
    /// a failure. More than 30 days count as 30. The job keeps its last [progress](Self::progress) report meanwhile.
    ///
    /// # Errors
    /// When the attempt has been [stopped](Self::stopped).
    pub fn retry_after(self, delay: Duration) -> Result<(), JobError> {
        self.answer(Outcome::Postponed(
            delay.min(Duration::from_millis(RETRY_DELAY_MS_MAX)),
        ))
    }

    fn answer(mut self, outcome: Outcome) -> Result<(), JobError> {
        self.finish(outcome)
    }

    fn finish(&mut self, outcome: Outcome) -> Result<(), JobError> {
        let Some(ticket) = self.ticket.take() else {
            return Ok(());
        };
        let finished = self
            .router
            .workers(|workers, now| workers.finish(ticket, outcome, now));
        finished.map_err(JobError::Stopped)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.finish(Outcome::Abandoned);
    }
}

impl Router {
    /// Returns the session, the pattern and the slots of each worker on this node, oldest first.
    pub(crate) fn local_workers(&self) -> Vec<(u64, Pattern, usize)> {
        self.workers(|workers, _| {
            let profiles = workers.profiles();
            profiles
                .map(|(session, profile)| (session, profile.pattern.clone(), profile.slots))
                .collect()
        })
    }

    pub(crate) fn drain_workers(&self) {
        self.workers(|workers, now| workers.drain(now));
    }

    pub(crate) fn running_attempts(&self) -> usize {
        self.workers(|workers, _| workers.running())
    }

    pub(crate) fn running_serial_attempts(&self) -> usize {
        self.workers(|workers, _| workers.running_serial())
    }

    pub(crate) fn resumable_attempts(&self) -> usize {
        self.workers(|workers, _| workers.running_resumable())
    }

    pub(crate) fn has_attempts(&self, session: u64) -> bool {
        self.workers(|workers, _| workers.running_in(session) > 0)
    }

    pub(crate) fn suspend_session(&self, session: u64) {
        self.workers(|workers, now| workers.suspend(Some(session), now));
    }

    /// Takes the serial jobs from their workers, and waits until the workers have let go of them.
    pub(crate) async fn stop_serial_attempts(&self) {
        self.drain_workers();
        self.workers(|workers, now| workers.stop_serial(now));
        while self.running_serial_attempts() > 0 {
            sleep(STOP_CHECK).await;
        }
    }

    /// Ends the workers of a session, and gives their jobs to others.
    pub(crate) fn end_session(&self, session: u64) {
        self.workers(|workers, now| workers.end_session(Some(session), now));
    }

    /// Ends the workers of a session that its changed permissions no longer allow.
    pub(crate) fn review_session(&self, session: u64, grant: &Grant) {
        self.workers(|workers, now| workers.review_session(session, grant, now));
    }
}

const RETRY_DELAY_MS_MAX: u64 = 30 * DAY_MS;
const STOP_CHECK: Duration = Duration::from_millis(10);
const SLOTS_MAX: usize = 4_096;
