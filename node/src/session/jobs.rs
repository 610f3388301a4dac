//! The jobs that a session submits, works on and looks at.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use tidings_bounds::accounts::Account;
use tidings_membership::{Pattern, Scope, Topic};

use super::{Session, SessionState};
use crate::core::access::compiled_permissions::Target;
use crate::core::access::grant::Grant;
use crate::core::message::Message;
use crate::core::message::sender::Sender;
use crate::features::jobs::actions::BulkChange;
use crate::features::jobs::error::JobError;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{
    JobAction, JobChanges, JobFilter, JobInfo, JobPage, JobReceipt, JobStream, JobTopics,
    NextStream,
};
use crate::features::jobs::options::JobOptions;
use crate::features::jobs::protocol::WorkerProfile;
use crate::features::jobs::queries::Sight;
use crate::features::jobs::resumption::Resumption;
use crate::features::jobs::router::Router;
use crate::features::jobs::worker::{Job, Worker, WorkerSession};
use crate::features::operations::{COUNT_JOBS, Operation, RETRY_JOB, SEE_JOB, WITHDRAW_JOB};
use crate::features::streams::stream_error::StreamError;
use crate::features::streams::stream_writer::StreamWriter;

/// Looks at the jobs in a session's scope, on whichever node they are, and changes them.
/// It is cheap to clone, and does not keep the session open.
///
/// A session sees the jobs that its identity has submitted, and those of the topics that it may
/// subscribe to or work on. It may change the former, and the latter if it may also publish on their topic.
#[derive(Debug, Clone)]
pub struct Jobs(pub(super) Arc<SessionState>);

impl Session {
    /// Submits a job: a message that is stored until one [worker](Self::work) has finished it.
    /// Subscribers of its topic do not get it.
    ///
    /// The job is on its way when this returns, so a session's jobs keep the order of the calls. The
    /// future ends once the job is stored, and dropping it withdraws nothing. Submit many jobs before
    /// awaiting their receipts, and they share their syncs.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::jobs::JobOptions;
    /// use tidings::{Config, Message, Node, SessionOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (session, _inbox) = node.session(SessionOptions::default())?;
    /// let message = Message::new("render.video".parse()?, "scene 7");
    /// let receipt = session.submit(message, &JobOptions::default()).await?;
    ///
    /// // Later, and on any node of the cluster.
    /// let mut worker = session.work(&"render.*".parse()?, 1)?;
    /// let job = worker.next().await?;
    /// assert_eq!(job.message().payload, "scene 7");
    /// job.done("scene-7.mp4")?;
    ///
    /// let finished = session.jobs().wait(receipt.id).await?;
    /// assert_eq!(finished.result.as_deref(), Some(&b"scene-7.mp4"[..]));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The options can delay the job, or make it a schedule. A schedule has a name in place of a key. If that name exists,
    /// the receipt says that it is a duplicate, and the future must be awaited for the schedule to be replaced.
    ///
    /// ```
    /// # async fn example(session: tidings::Session) -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::Message;
    /// use tidings::jobs::{JobOptions, Schedule};
    ///
    /// let daily = Schedule::cron("daily", "0 9 * * MON-FRI", "Europe/Berlin")?;
    /// let options = JobOptions { schedule: Some(daily), ..JobOptions::default() };
    /// session.submit(Message::new("report.sales".parse()?, "{}"), &options).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// When the job breaks a rule for messages, is due more than ten years ahead, or the node has no room for it. If the store fails or
    /// the node stops while the job waits for its copy, the job may run although the call has failed.
    /// A [key](JobOptions::key) makes it safe to submit it again.
    pub fn submit(
        &self,
        message: Message,
        options: &JobOptions,
    ) -> impl Future<Output = Result<JobReceipt, JobError>> + Send + use<> {
        let submitted = self.state.submit(message, options);
        let state = Arc::clone(&self.state);
        async move { state.router().receipt(&*state, submitted?).await }
    }

    /// Starts a worker that takes the jobs of the matching topics, up to `slots` at a time.
    ///
    /// A job stays with the worker for as long as the session lives, and goes to another at once when
    /// it ends. Submitters take turns. With one slot, the worker gets the jobs of each submitter in order,
    /// except that a job which is not due lets later ones pass.
    ///
    /// # Errors
    /// When the session has ended, may not [work](crate::access::Permissions::work) on the pattern, or has 256 workers. Also when
    /// `slots` is 0 or more than 4,096.
    pub fn work(&self, pattern: &Pattern, slots: usize) -> Result<Worker, JobError> {
        let state = &self.state;
        state.has_worked.store(true, SeqCst);
        let profile = WorkerProfile {
            scope: state.routes.scope.clone(),
            pattern: pattern.clone(),
            slots,
            agent: state.agent.clone(),
            mark: state.mark.get().copied(),
        };
        let check = || match state.has_ended() {
            true => Err(JobError::Ended),
            false => Ok(self.may_work(pattern)?),
        };
        check()?;
        let worker = Worker::open(state.router(), Arc::<SessionState>::clone(state), profile)?;
        // If the session has ended or lost its permission meanwhile, nobody else ends this worker.
        check().map(|()| worker)
    }

    /// Continues an attempt that an earlier session with the same [resume key](Self::set_resume_key) has begun,
    /// on this node or another. It takes a slot of this session's first worker for the topic at once, so start the workers first.
    ///
    /// The attempt's output begins anew, so [write](Job::write) it again.
    ///
    /// # Errors
    /// When the attempt has ended or belongs to another key, or the session may not work on the topic. Also when no
    /// node that stores the job answers within [`ResumeKey::OUTAGE_MAX`](crate::ResumeKey::OUTAGE_MAX).
    pub fn resume_job(
        &self,
        topic: &Topic,
        id: JobId,
        attempt: u32,
    ) -> impl Future<Output = Result<Job, JobError>> + Send + use<> {
        let state = Arc::clone(&self.state);
        state.has_worked.store(true, SeqCst);
        let begin = || {
            self.may_work(&topic.into())?;
            let mark = *state.mark.get().ok_or(JobError::Invalid(
                "only an agent with a resume key can resume a job",
            ))?;
            let session = Arc::<SessionState>::clone(&state);
            let place = (state.routes.scope.clone(), topic.clone());
            Ok::<_, JobError>(Resumption::begin(
                state.router(),
                session,
                place,
                (id, attempt),
                mark,
            ))
        };
        let resumption = begin();
        async move {
            let job = resumption?.finish().await?;
            // If the session has ended meanwhile, nobody else suspends this attempt.
            if state.has_ended() {
                state.suspend();
                return Err(JobError::Ended);
            }
            Ok(job)
        }
    }

    /// Returns the handle for looking at jobs.
    pub fn jobs(&self) -> Jobs {
        Jobs(Arc::clone(&self.state))
    }
}

impl Jobs {
    /// Describes a job, with its payload or its result.
    ///
    /// # Errors
    /// When no node that answers knows the job, or the session may not see it.
    pub async fn get(&self, id: JobId) -> Result<JobInfo, JobError> {
        let found = self.while_open(self.0.router().find(&*self.0, id)).await?;
        Ok(found.1)
    }

    /// Waits until a job has [ended](crate::jobs::JobState::has_ended), and describes it. The wait
    /// goes on through restarts and takeovers.
    ///
    /// # Errors
    /// As [`get`](Self::get). Also when all nodes that store the job are down for two minutes, or
    /// the job is an active schedule.
    pub async fn wait(&self, id: JobId) -> Result<JobInfo, JobError> {
        self.refuse_schedule(id).await?;
        self.while_open(self.0.router().wait(&*self.0, id)).await
    }

    /// Waits until the latest attempt at a job has written to a stream other than `after`, or until the
    /// job has ended without one. [`follow`](Self::follow) does this for you, and reads the streams.
    ///
    /// # Errors
    /// As [`wait`](Self::wait). Also when the job is done, but the node of its worker is unreachable or
    /// no longer knows the attempt.
    pub async fn next_stream(
        &self,
        id: JobId,
        after: Option<&JobStream>,
    ) -> Result<NextStream, JobError> {
        self.refuse_schedule(id).await?;
        self.while_open(self.0.router().next_stream(&*self.0, id, after))
            .await
    }

    async fn refuse_schedule(&self, id: JobId) -> Result<(), JobError> {
        if id.is_schedule() && !self.get(id).await?.state.has_ended() {
            return Err(JobError::Invalid(
                "a schedule never ends, so wait for one of its runs",
            ));
        }
        Ok(())
    }

    /// Returns a page of jobs.
    ///
    /// # Errors
    /// When the session has ended, or `filter.after` is not from an earlier page.
    pub async fn list(&self, mut filter: JobFilter) -> Result<JobPage, JobError> {
        if let Some((user, key)) = self.0.access.user().zip(filter.serial.as_mut())
            && !user.has_serial_key(key)
        {
            *key = user.serial_key(key);
        }
        self.while_open(self.0.router().list(&*self.0, filter))
            .await
    }

    /// Counts the jobs of each matching topic on which the session may publish, subscribe or work.
    ///
    /// # Errors
    /// When the session has ended.
    pub async fn topics(&self, pattern: Option<Pattern>) -> Result<JobTopics, JobError> {
        let topics = async { Ok(self.0.router().topics(&*self.0, pattern).await) };
        self.while_open(topics).await
    }

    /// Cancels a job. A worker that has it is [told to stop](crate::jobs::Job::stopped).
    ///
    /// # Errors
    /// As [`get`](Self::get). Also when the job is done, or the session may not change it.
    pub async fn cancel(&self, id: JobId) -> Result<JobInfo, JobError> {
        self.change(id, JobAction::Cancel).await
    }

    /// Lets a job that has failed, expired or was cancelled wait for a worker again, with as many
    /// attempts as at first.
    ///
    /// # Errors
    /// As [`get`](Self::get). Also when the job is in another state, or the session may not change it.
    pub async fn retry(&self, id: JobId) -> Result<JobInfo, JobError> {
        self.change(id, JobAction::Retry).await
    }

    /// Lets a job that waits for its time, or for the end of a backoff, go to a worker now. If the job is running,
    /// and its worker then [postpones](Job::retry_after) it or fails, the next attempt begins at once.
    ///
    /// A schedule creates an extra run, even while it is paused, and the answer describes that run. If its
    /// last run has not ended, that run takes the place of a new one.
    ///
    /// # Errors
    /// As [`get`](Self::get). Also when the job has ended, its owner is unreachable, or the session may not
    /// retry it.
    pub async fn run_now(&self, id: JobId) -> Result<JobInfo, JobError> {
        self.while_open(self.0.router().run_now(&*self.0, id)).await
    }

    /// Removes a job with its result and its key, and describes it as it was before. A worker that has the job
    /// is told to stop, and those who wait for it see it as cancelled.
    ///
    /// # Errors
    /// As [`get`](Self::get). Also when the session may not change the job.
    pub async fn delete(&self, id: JobId) -> Result<JobInfo, JobError> {
        self.change(id, JobAction::Delete).await
    }

    /// Cancels, retries or deletes all jobs of the matching topics, or counts them.
    ///
    /// This is not a transaction. If the future is dropped, the remaining jobs stay unchanged.
    ///
    /// # Errors
    /// When the session has ended, or the action is impossible in the state that `bulk` names.
    pub async fn change_many(&self, bulk: BulkChange) -> Result<JobChanges, JobError> {
        self.while_open(self.0.router().change_many(&*self.0, bulk))
            .await
    }

    async fn change(&self, id: JobId, action: JobAction) -> Result<JobInfo, JobError> {
        self.while_open(self.0.router().change_one(&*self.0, id, action))
            .await
    }

    /// Runs a query, and discards its answer if the session has ended meanwhile.
    pub(super) async fn while_open<T>(
        &self,
        query: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        if self.0.has_ended() {
            return Err(JobError::Ended);
        }
        let answer = self.0.node.leaving.run_until_cancelled(query).await;
        answer
            .filter(|_| !self.0.has_ended())
            .unwrap_or(Err(JobError::Ended))
    }
}

impl SessionState {
    pub(super) fn router(&self) -> &Arc<Router> {
        &self.node.features.jobs
    }

    fn permits(&self, operation: &Operation, topic: &Topic, is_own_job: bool) -> bool {
        let topics = &Pattern::from(topic);
        self.access
            .permits(operation.needs, Target { topics, is_own_job })
            .is_ok()
    }

    fn is_submitter(&self, sender: Option<&Sender>) -> bool {
        sender.is_some_and(|sender| sender.identity == self.sender.load().identity)
    }
}

impl Sight for SessionState {
    fn scope(&self) -> &Scope {
        &self.routes.scope
    }

    fn sees(&self, topic: &Topic, sender: Option<&Sender>) -> bool {
        self.permits(&SEE_JOB, topic, self.is_submitter(sender))
    }

    fn may(&self, action: JobAction, job: &JobInfo) -> bool {
        let operation = match action {
            JobAction::Cancel | JobAction::Delete => &WITHDRAW_JOB,
            JobAction::Retry => &RETRY_JOB,
        };
        let target = Target {
            topics: &Pattern::from(&job.topic),
            is_own_job: self.is_submitter(job.sender.as_ref()),
        };
        !self.has_ended() && self.authorise(operation, target).is_ok()
    }

    fn sees_tracebacks(&self) -> bool {
        self.access.user().is_none()
    }

    fn counts(&self, topic: &Topic) -> bool {
        self.permits(&COUNT_JOBS, topic, false)
    }
}

impl WorkerSession for SessionState {
    fn number(&self) -> u64 {
        self.id.number()
    }

    fn grant(&self) -> Option<Arc<Grant>> {
        self.grant.clone()
    }

    fn account(&self) -> &Arc<Account> {
        self.account()
    }

    fn result_bytes_max(&self) -> usize {
        self.payload_bytes_max()
    }

    fn open_stream(self: Arc<Self>) -> Result<StreamWriter, StreamError> {
        StreamWriter::open_for_job(self)
    }

    fn trace_delivery(&self, mut message: Message) -> Message {
        let Some(tracer) = self.node.features.tracer.get() else {
            return message;
        };
        message.set_traced_at(self.node.clock.unix());
        let mut message = Arc::new(message);
        tracer.record_delivery(&self.routes.scope, &mut message, self.node.next_member());
        Arc::unwrap_or_clone(message)
    }
}
