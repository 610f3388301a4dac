//! The jobs that a client has submitted, until they are stored.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tidings::jobs::{JobError, JobOptions};
use tidings::{Headers, Message, Session, Topic};
use tokio::time::{Sleep, sleep};

use super::answer::{Answer, Recipient};
use crate::api::JobReceiptAnswer;
use crate::submission::job_options;
use crate::submission::job_receipt;
use crate::submission::job_times::JobTimes;

/// A job as a client has sent it.
pub(crate) struct Submission {
    message: Message,
    pub(crate) options: JobOptions,
}

/// The submissions that wait for their receipts, up to [`COUNT_MAX`] and [`BYTES_MAX`]. Beyond that,
/// and while the node is too busy for one more, nothing is read from the client.
#[derive(Default)]
pub(crate) struct Submissions {
    unconfirmed: VecDeque<Unconfirmed>,
    bytes: usize,
    /// The submission for which the node was too busy, and the pause before it is tried again.
    postponed: Option<(Submission, Recipient, Pin<Box<Sleep>>)>,
}

struct Unconfirmed {
    receipt: BoxFuture<'static, Result<JobReceiptAnswer, JobError>>,
    recipient: Recipient,
    bytes: usize,
}

impl Submission {
    /// Reads a delayed or recurring job. `now` is the time since the Unix epoch.
    pub(crate) fn timed(
        topic: &str,
        headers: &Headers,
        payload: &[u8],
        now: Duration,
    ) -> Result<Self, String> {
        let mut job = Self::parse(topic, &JobTimes::remove_from(headers), payload)?;
        let applied = JobTimes::read(headers)?.apply(&mut job.options, now);
        applied.map(|()| job).map_err(|error| error.to_string())
    }

    /// Reads a job that is due at once. Returns a readable error if the topic or an option is invalid.
    pub(crate) fn parse(topic: &str, headers: &Headers, payload: &[u8]) -> Result<Self, String> {
        let topic = Topic::parse(topic).map_err(|error| error.to_string())?;
        let message = Message::new(topic, Bytes::copy_from_slice(payload));
        Ok(Self {
            message: message.with_headers(job_options::for_worker(headers)),
            options: job_options::read(headers)?,
        })
    }
}

impl Submissions {
    /// Passes a job to the session. Returns the answer if it is known at once.
    pub(crate) fn submit(
        &mut self,
        job: Submission,
        recipient: Recipient,
        session: &Session,
    ) -> Option<Answer> {
        let mut receipt = job_receipt::submit(session, job.message.clone(), &job.options).boxed();
        match (&mut receipt).now_or_never() {
            // The submissions of other clients have filled the node's queue.
            Some(Err(JobError::Busy)) => {
                self.postponed = Some((job, recipient, Box::pin(sleep(BUSY_PAUSE))));
            }
            Some(outcome) => return Some(recipient.answer(outcome)),
            None => {
                let bytes = job.message.size_bytes() + job.message.topic.as_str().len();
                self.bytes += bytes;
                self.unconfirmed.push_back(Unconfirmed {
                    receipt,
                    recipient,
                    bytes,
                });
            }
        }
        None
    }

    pub(crate) fn is_full(&self) -> bool {
        self.postponed.is_some() || self.unconfirmed.len() >= COUNT_MAX || self.bytes >= BYTES_MAX
    }

    /// Returns the next answer. Only the oldest receipt is polled, because the node stores a
    /// session's jobs in order.
    pub(crate) fn poll_receipt(&mut self, session: &Session, cx: &mut Context<'_>) -> Poll<Answer> {
        if let Some((job, recipient, _)) = self
            .postponed
            .take_if(|(.., pause)| pause.poll_unpin(cx).is_ready())
        {
            // Even without an answer, the connection has to notice that it may read again.
            let answer = self.submit(job, recipient, session);
            return Poll::Ready(answer.unwrap_or(Answer::Nothing));
        }
        let Some(oldest) = self.unconfirmed.front_mut() else {
            return Poll::Pending;
        };
        let outcome = ready!(oldest.receipt.poll_unpin(cx));
        let oldest = self.unconfirmed.pop_front().expect("it was just polled");
        self.bytes -= oldest.bytes;
        if self.unconfirmed.is_empty() {
            self.unconfirmed.shrink_to(COUNT_MAX / 64);
        }
        Poll::Ready(oldest.recipient.answer(outcome))
    }
}

/// Enough for several syncs of the store, so that it never waits for the socket.
const COUNT_MAX: usize = 8_192;
const BYTES_MAX: usize = 8 << 20;
const BUSY_PAUSE: Duration = Duration::from_millis(20);
