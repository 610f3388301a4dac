//! A client's workers, and the attempts that it has not answered yet.
//!
//! A worker is a subscription, so client libraries restore it when they connect again. Each attempt
//! has a reply subject with a number that only its connection understands. The numbers begin at
//! random, so a late answer for an earlier connection does not finish another job.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use rustc_hash::FxHashMap;
use serde_json::json;
use tidings::gateway::BudgetShare;
use tidings::jobs::{Job, JobError, StopReason, StopTimeout, Worker, WorkerControl};
use tidings::{Headers, Message, Session, Topic};

use super::answer::{invalid, refusal};
use super::silence::{SilenceWatch, Stage};
use crate::api::JobErrorAnswer;
use crate::gateway::protocol::client_error::ClientError;
use crate::submission::job_options;
use crate::submission::job_times;

/// The subject of a worker, before its slots and its pattern.
pub(crate) const WORK_PREFIX: &str = "$TIDINGS.job.work.";
/// The reply subject of an attempt, before its number.
pub(crate) const ATTEMPT_PREFIX: &str = "$TIDINGS.job.attempt.";
/// A subscription to this prefix, an id, an attempt and a topic resumes that attempt.
pub(crate) const RESUME_PREFIX: &str = "$TIDINGS.job.resume.";
/// The subject on which a client learns that a job was taken from it.
pub(crate) const STOPS: &str = "$TIDINGS.job.stops";
/// A subscription to this prefix and a time sets the stop timeout of the client's serial jobs.
pub(crate) const STOP_TIMEOUT_PREFIX: &str = "$TIDINGS.job.stop_timeout.";

/// The session limits the number of workers. Above [`FREE_BYTES`], the attempts need a share of the
/// node's memory budget. Without one, the client gets its next job after it has answered another.
pub(crate) struct Workers {
    workers: Vec<ClientWorker>,
    /// By the number in the reply subject.
    attempts: FxHashMap<u64, Attempt>,
    last_number: u64,
    bytes: usize,
    held: BudgetShare,
    silence: SilenceWatch,
    stops: Option<Subscription>,
    pub(crate) stop_timeout: Option<StopTimeout>,
    /// The future notice of each attempt's stop, if the client has asked for such notices.
    future_stops: FuturesUnordered<Abortable<BoxFuture<'static, String>>>,
    /// The attempts that are being resumed. When there are [`RESUMPTIONS_MAX`], the gateway stops
    /// reading from the client.
    resumptions: FuturesUnordered<BoxFuture<'static, Resumed>>,
}

/// The `sid` and the subject of a resumption, and its outcome.
type Resumed = (Arc<str>, Topic, Result<Job, JobError>);

struct ClientWorker {
    subscription: Subscription,
    subject: String,
    control: WorkerControl,
    /// Owns the worker, so dropping it stops new jobs.
    jobs: BoxStream<'static, Result<Job, JobError>>,
}

struct Subscription {
    sid: Arc<str>,
    delivered: u64,
    max: Option<u64>,
}

struct Attempt {
    job: Job,
    /// Removes its entry from `future_stops`.
    stop_notice: Option<AbortHandle>,
}

/// Output for the client.
pub(crate) enum Notice {
    Message {
        sid: Arc<str>,
        message: Message,
        reply_to: String,
    },
    Error(ClientError),
}

impl Workers {
    pub(crate) fn new(held: BudgetShare) -> Self {
        Self {
            workers: Vec::new(),
            attempts: FxHashMap::default(),
            last_number: rand::random::<u64>() / 2,
            bytes: 0,
            held,
            silence: SilenceWatch::new(),
            stops: None,
            stop_timeout: None,
            future_stops: FuturesUnordered::new(),
            resumptions: FuturesUnordered::new(),
        }
    }

    pub(crate) fn add(&mut self, worker: Worker, subject: String, sid: &str) {
        let next = |mut worker: Worker| async move { Some((worker.next().await, worker)) };
        self.workers.push(ClientWorker {
            subscription: Subscription::new(sid),
            subject,
            control: worker.control(),
            jobs: stream::unfold(worker, next).boxed(),
        });
    }

    /// Begins to resume the attempt that a subject names. Returns none if it names no attempt.
    pub(crate) fn resume(&mut self, session: &Session, subject: &str, sid: &str) -> Option<()> {
        let (id, rest) = subject.strip_prefix(RESUME_PREFIX)?.split_once('.')?;
        let (attempt, topic) = rest.split_once('.')?;
        let (sid, subject) = (sid.into(), subject.parse().ok()?);
        let resuming = session.resume_job(
            &topic.parse().ok()?,
            id.parse().ok()?,
            attempt.parse().ok()?,
        );
        self.resumptions
            .push(Box::pin(async move { (sid, subject, resuming.await) }));
        Some(())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.resumptions.len() >= RESUMPTIONS_MAX
    }

    /// Sends the notices of stopped jobs to this subscription, instead of any earlier one.
    pub(crate) fn report_stops(&mut self, sid: &str) {
        self.stops = Some(Subscription::new(sid));
        // A client library may restore its workers first.
        let attempts = self.attempts.values_mut();
        for attempt in attempts.filter(|attempt| attempt.stop_notice.is_none()) {
            self.future_stops.push(attempt.await_stop());
        }
    }

    pub(crate) fn has_subscription(&self, sid: &str) -> bool {
        let of_workers = self.workers.iter().map(|worker| &worker.subscription);
        of_workers.chain(&self.stops).any(|one| *one.sid == *sid)
    }

    /// Ends a subscription, at once or after `max` messages. Its attempts can still be answered.
    pub(crate) fn unsubscribe(&mut self, sid: &str, max: Option<u64>) {
        let ends_now = |subscription: &mut Subscription| {
            if *subscription.sid == *sid {
                subscription.max = Some(max.unwrap_or(0));
            }
            subscription.is_used_up()
        };
        self.stops.take_if(ends_now);
        self.workers
            .retain_mut(|worker| !ends_now(&mut worker.subscription));
    }

    pub(crate) fn has_attempts(&self) -> bool {
        !self.attempts.is_empty()
    }

    /// Whether the client has a job that has not been taken from it.
    pub(crate) fn owes_result(&self) -> bool {
        let mut attempts = self.attempts.values();
        attempts.any(|attempt| attempt.job.stopped().now_or_never().is_none())
    }

    /// Notes input from the client, which resumes its workers if it was silent.
    pub(crate) fn hear(&mut self) {
        if self.silence.hear() {
            self.workers
                .iter()
                .for_each(|worker| worker.control.resume());
        }
    }

    /// Pauses the workers of a silent client. Returns whether the client needs a PING now.
    pub(crate) fn watch_silence(&mut self, cx: &mut Context<'_>) -> bool {
        while !self.workers.is_empty()
            && let Poll::Ready(stage) = self.silence.poll_stage(cx)
        {
            match stage {
                Stage::Heard | Stage::Quiet => {}
                Stage::Pinged => return true,
                Stage::Silent => self
                    .workers
                    .iter()
                    .for_each(|worker| worker.control.pause()),
            }
        }
        false
    }

    pub(crate) fn end_all(&mut self) {
        self.workers.clear();
    }

    pub(crate) fn release_all(&mut self) {
        self.end_all();
        for (_, attempt) in self.attempts.drain() {
            // An attempt that was stopped has nothing to give back.
            let _ = attempt.job.release();
        }
    }

    /// Applies a publication on the reply subject of an attempt, by the part of the subject after the
    /// prefix. Returns the session's verdict, or a refusal if the subject means nothing here.
    pub(crate) fn answer(
        &mut self,
        subject: &str,
        headers: Option<&[u8]>,
        payload: &[u8],
    ) -> Result<Result<(), JobError>, JobErrorAnswer> {
        let mut parts = subject.splitn(2, '.');
        let number = parts.next().and_then(|number| number.parse().ok());
        let unknown = || {
            let problem = "this attempt was answered before, or belongs to another connection";
            refusal("stopped", problem)
        };
        let number = number.ok_or_else(unknown)?;
        let text = || String::from_utf8_lossy(payload);
        let mut take = || self.take(number).ok_or_else(unknown);
        let headers = || Headers::from_block(Bytes::copy_from_slice(headers.unwrap_or_default()));
        let traced = |job| job_options::with_traceback(job, headers().get(job_options::TRACEBACK));
        Ok(match parts.next() {
            None => take()?.done(Bytes::copy_from_slice(payload)),
            Some("fail") => traced(take()?).fail(&text()),
            Some("reject") => traced(take()?).reject(&text()),
            Some("release") => match job_times::retry_delay(&headers()).map_err(invalid)? {
                Some(delay) => take()?.retry_after(delay),
                None => take()?.release(),
            },
            Some("progress") => {
                let attempt = self.attempts.get(&number).ok_or_else(unknown)?;
                attempt.job.progress(&text())
            }
            Some("write") => {
                let attempt = self.attempts.get(&number).ok_or_else(unknown)?;
                attempt.job.write(Bytes::copy_from_slice(payload))
            }
            Some("stopping") => {
                let attempt = self.attempts.get(&number).ok_or_else(unknown)?;
                attempt.job.begin_release();
                Ok(())
            }
            Some(_) => {
                let problem = "only .write, .fail, .reject, .release, .stopping or .progress may follow a job's reply subject";
                return Err(invalid(problem));
            }
        })
    }

    fn take(&mut self, number: u64) -> Option<Job> {
        let Attempt { job, stop_notice } = self.attempts.remove(&number)?;
        stop_notice.inspect(AbortHandle::abort);
        self.bytes -= held_bytes(&job);
        self.held.set(self.bytes);
        Some(job)
    }

    pub(crate) fn poll_notice(&mut self, cx: &mut Context<'_>) -> Poll<Notice> {
        if let Poll::Ready(Some(resumed)) = self.resumptions.poll_next_unpin(cx) {
            return Poll::Ready(self.answer_resumption(resumed));
        }
        match self.poll_stop(cx) {
            Poll::Pending if self.bytes < FREE_BYTES || self.held.admits(0) => self.poll_job(cx),
            stop => stop,
        }
    }

    fn answer_resumption(&mut self, (sid, topic, resumed): Resumed) -> Notice {
        let (message, reply_to) = match resumed {
            Ok(job) => {
                let (message, reply_to) = self.begin_attempt(job);
                (
                    Message::new(topic, "{}").with_headers(message.headers),
                    reply_to,
                )
            }
            Err(error) => {
                let refusal = json!(JobErrorAnswer::from(&error));
                (Message::new(topic, refusal.to_string()), String::new())
            }
        };
        Notice::Message {
            sid,
            message,
            reply_to,
        }
    }

    fn poll_stop(&mut self, cx: &mut Context<'_>) -> Poll<Notice> {
        while !self.future_stops.is_empty()
            && let Poll::Ready(Some(stop)) = self.future_stops.poll_next_unpin(cx)
        {
            if let (Ok(json), Some(stops)) = (stop, &mut self.stops) {
                let topic = Topic::parse(STOPS).expect("it is a topic");
                let notice = stops.deliver(Message::new(topic, json), String::new());
                self.stops.take_if(|stops| stops.is_used_up());
                return Poll::Ready(notice);
            }
        }
        Poll::Pending
    }

    fn poll_job(&mut self, cx: &mut Context<'_>) -> Poll<Notice> {
        let mut workers = self.workers.iter_mut().enumerate();
        let ready = workers.find_map(|(index, worker)| match worker.jobs.poll_next_unpin(cx) {
            Poll::Ready(job) => Some((index, job?)),
            Poll::Pending => None,
        });
        let Some((index, job)) = ready else {
            return Poll::Pending;
        };
        let mut worker = self.workers.remove(index);
        let job = match job {
            Ok(job) => job,
            Err(JobError::Denied(_)) => {
                let sid = &worker.subscription.sid;
                let error = ClientError::subscription_ended(&worker.subject, sid);
                return Poll::Ready(Notice::Error(error));
            }
            // The inbox reports why the session ended.
            Err(_) => return Poll::Pending,
        };
        let (message, reply_to) = self.begin_attempt(job);
        let notice = worker.subscription.deliver(message, reply_to);
        if !worker.subscription.is_used_up() {
            // Last in the list, so that every worker gets its turn.
            self.workers.push(worker);
        }
        Poll::Ready(notice)
    }

    /// Returns the job as a message, and its reply subject.
    fn begin_attempt(&mut self, mut job: Job) -> (Message, String) {
        if let Some(timeout) = self.stop_timeout {
            job.set_stop_timeout(timeout);
        }
        let message = as_message(&mut job);
        self.last_number += 1;
        self.bytes += held_bytes(&job);
        self.held.set(self.bytes);
        let mut attempt = Attempt {
            job,
            stop_notice: None,
        };
        if self.stops.is_some() {
            self.future_stops.push(attempt.await_stop());
        }
        self.attempts.insert(self.last_number, attempt);
        (message, format!("{ATTEMPT_PREFIX}{}", self.last_number))
    }
}

impl Subscription {
    fn new(sid: &str) -> Self {
        Self {
            sid: sid.into(),
            delivered: 0,
            max: None,
        }
    }

    fn deliver(&mut self, message: Message, reply_to: String) -> Notice {
        self.delivered += 1;
        Notice::Message {
            sid: Arc::clone(&self.sid),
            message,
            reply_to,
        }
    }

    fn is_used_up(&self) -> bool {
        self.max.is_some_and(|max| self.delivered >= max)
    }
}

impl Attempt {
    /// Returns the future notice of its stop, in JSON.
    fn await_stop(&mut self) -> Abortable<BoxFuture<'static, String>> {
        let (id, attempt) = (self.job.id(), self.job.attempt());
        let notice = move |reason| json!({ "id": id, "attempt": attempt, "reason": reason });
        let (stopped, is_resumable) = (self.job.stopped(), self.job.is_resumable());
        let (notice, handle) = abortable(
            async move {
                match stopped.await {
                    // Send no stop notice: the client keeps working, and resumes the attempt once
                    // this connection has closed.
                    StopReason::Ended if is_resumable => std::future::pending().await,
                    reason => notice(reason).to_string(),
                }
            }
            .boxed(),
        );
        self.stop_notice = Some(handle);
        notice
    }
}

impl Notice {
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Message { message, .. } => message.size_bytes(),
            Self::Error(_) => 0,
        }
    }
}

/// Returns a job as its worker gets it, with the headers for its sender, its id, its attempt, its stop timeout, whether
/// it is redelivered and whether it can be resumed.
fn as_message(job: &mut Job) -> Message {
    const JOB: &str = "Tidings-Job";
    const ATTEMPT: &str = "Tidings-Attempt";
    const REDELIVERED: &str = "Tidings-Redelivered";
    const STOP_TIMEOUT: &str = "Tidings-Stop-Timeout";
    const RESUMABLE: &str = "Tidings-Resumable";
    let payload = job.take_payload();
    let message = job.message();
    let applied = message.headers.with_applied();
    let headers = applied.as_ref().unwrap_or(&message.headers);
    // Only well-formed lines are left after `with_sender`, so none can hide one of these names.
    let headers = headers.with_sender(message.sender());
    let names = [JOB, ATTEMPT, REDELIVERED, STOP_TIMEOUT, RESUMABLE];
    let values = [
        Some(job.id().to_string()),
        Some(job.attempt().to_string()),
        Some(job.is_redelivered().to_string()),
        job.stop_timeout()
            .map(|time| format!("{}ms", time.as_millis())),
        job.is_resumable().then(|| "true".to_owned()),
    ];
    let mut headers = job_options::without(&headers, names);
    for (name, value) in names.into_iter().zip(values) {
        if let Some(value) = value {
            let added = headers.with(name, &value);
            headers = added.expect("digits can be added to a well-formed block");
        }
    }
    Message::new(message.topic.clone(), payload).with_headers(headers)
}

/// Returns the memory that an attempt takes until it is answered.
fn held_bytes(job: &Job) -> usize {
    const OVERHEAD_BYTES: usize = 512;
    job.message().size_bytes() + OVERHEAD_BYTES
}

/// Equal to the maximum number of slots of a worker.
const RESUMPTIONS_MAX: usize = 4_096;
const FREE_BYTES: usize = 1 << 20;
