use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::json;
use tidings::claims::{self, ClaimError, ClaimReason};
use tidings::gateway::{InboxItem, ResumableInbox};
use tidings::jobs::RetryDelay;
use tidings::{BroadcastOptions, Inbox, Message, Node, Pattern, Receipt, Session, Topic};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::attachment::{Attachment, Reach};
use super::cursor::Cursor;
use super::hand_over::HandOver;
use super::held_claims::HeldClaims;
use super::owner::Owner;
use super::reader::{Reader, Wanted};
use super::taken_jobs::{Pickup, TakenJobs};
use crate::api::message::Encoding;
use crate::api::{AttachedWork, ClaimNotice};
use crate::mcp::format::arguments::PublishArguments;
use crate::mcp::format::claims::{ClaimOutcome, ReleaseResult};
use crate::mcp::format::job_arguments::{Report, ReportJobArguments};
use crate::mcp::format::parsing::{build_published, decode_payload};
use crate::mcp::format::results::{ReceiveResult, to_json};
use crate::mcp::format::tool_error::ToolError;

/// An agent's subscriptions, the messages that wait for it, and the jobs and claims that it has taken.
#[derive(Debug)]
pub(crate) struct AgentInbox {
    pub(crate) session: Session,
    pub(super) owner: Owner,
    /// The messages on their way to an agent at another node.
    pub(crate) hand_over: HandOver,
    pub(crate) jobs: TakenJobs,
    pub(crate) claims: HeldClaims,
    /// Set if the inbox belongs to a connection.
    pub(crate) attachment: OnceLock<Attachment>,
    reader: Mutex<Reader>,
    /// Wakes the waiting call when there is a gap, a lost claim, or a result to repeat.
    loss_found: Notify,
    /// Lets one call wait at a time. Otherwise messages could arrive out of order.
    turn: Semaphore,
    used: Mutex<Instant>,
    /// Whether the inbox only holds the answer to a request.
    is_for_answer: AtomicBool,
}

impl AgentInbox {
    pub(crate) fn new(session: Session, inbox: Inbox, owner: Owner) -> Self {
        let reader = Reader {
            inbox: ResumableInbox::new(&session, inbox),
            next: Cursor::default(),
            previous: Cursor::default(),
            has_gap: false,
        };
        Self {
            session,
            owner,
            hand_over: HandOver::default(),
            jobs: TakenJobs::default(),
            claims: HeldClaims::new(),
            attachment: OnceLock::new(),
            reader: Mutex::new(reader),
            loss_found: Notify::new(),
            turn: Semaphore::new(1),
            used: Mutex::new(Instant::now()),
            is_for_answer: AtomicBool::new(false),
        }
    }

    /// Makes a new inbox hold a long answer, of which the agent has everything before `rest`.
    pub(crate) fn hold_answer(&self, answer: Arc<Message>, rest: Option<(usize, Encoding)>) {
        let mut reader = self.reader.lock();
        reader.inbox.push(InboxItem::Message(answer));
        reader.next.within = rest;
        self.is_for_answer.store(true, Relaxed);
    }

    /// Whether the inbox only holds an answer, and the agent has read all of it.
    pub(crate) fn is_used_up(&self) -> bool {
        self.is_for_answer.load(Relaxed) && self.reader.lock().next.position > 0
    }

    /// Tells the agent that messages from another node may have been lost.
    pub(crate) fn report_gap(&self) {
        if !self.is_for_answer.load(Relaxed) && !self.catches_up(Reach::ThisInbox) {
            self.reader.lock().has_gap = true;
            self.loss_found.notify_waiters();
        }
    }

    /// Whether all lost messages can be replayed from the history. This is never so while the agent
    /// holds a claim, because messages to a claim's holder are not recorded.
    pub(crate) fn catches_up(&self, reach: Reach) -> bool {
        let catches_up = |attachment: &Attachment| attachment.catches_up(&self.session, reach);
        self.claims.is_empty() && self.attachment.get().is_some_and(catches_up)
    }

    /// Waits for a message until `until`. Returns it with the messages that wait behind it. The
    /// result is empty if no message came. Cancelling the call loses no message.
    pub(crate) async fn receive(
        &self,
        until: Instant,
        wanted: Wanted,
    ) -> Result<ReceiveResult, ToolError> {
        // A call that its agent has given up may still hold the turn, and must not delay this.
        let is_repeated = |cursor: &Cursor| self.reader.lock().has_retained(cursor.position);
        if let Some(cursor) = wanted.cursor.filter(is_repeated) {
            self.touch();
            return Ok(self.reader.lock().read(cursor, wanted));
        }
        // The semaphore never closes, so this is always a time-out.
        let Ok(Ok(_turn)) = timeout_at(until, self.turn.acquire()).await else {
            return Ok(self.nothing(wanted));
        };
        Ok(self.take(until, wanted).await?.1)
    }

    /// Makes the next call repeat the result that has this cursor, unless a later result has followed it.
    pub(crate) fn repeat(&self, cursor: &str) {
        let mut reader = self.reader.lock();
        if cursor.parse() == Ok(reader.next) {
            reader.next = reader.previous;
            self.loss_found.notify_waiters();
        }
    }

    /// Receives for an agent at another node that has no cursor. `send` answers that node. Unless
    /// the node confirms that the result has arrived, the next call gets the same messages.
    pub(crate) async fn receive_for_peer(
        &self,
        call: u64,
        until: Instant,
        wanted: Wanted,
        send: impl FnOnce(Result<Bytes, ToolError>) -> oneshot::Receiver<()>,
    ) {
        let Ok(Ok(_turn)) = timeout_at(until, self.turn.acquire()).await else {
            return drop(send(Ok(to_json(&self.nothing(wanted)))));
        };
        let (from, result) = match self.take(until, wanted).await {
            Ok((from, result)) if !result.is_empty() => (from, to_json(&result)),
            nothing => return drop(send(nothing.map(|(_, result)| to_json(&result)))),
        };
        let mut held = self.session.hold();
        held.set(result.len());
        self.hand_over.begin(call, result.clone());
        self.hand_over.sent(call, send(Ok(result)));
        if !self.hand_over.is_confirmed(call).await {
            self.reader.lock().next = from;
        }
        self.touch();
    }

    /// Publishes a message as the agent of this inbox, which does not get the message itself. Waits
    /// for up to `wait` if the receivers are slow.
    pub(crate) async fn publish(
        &self,
        given: PublishArguments,
        wait: Duration,
    ) -> Result<Receipt, ToolError> {
        if given.scope.is_some() {
            let problem = "cannot be combined with `inbox`, which has its own scope";
            return Err(ToolError::argument("scope", problem));
        }
        let options = BroadcastOptions {
            skip_own: true,
            ..BroadcastOptions::default()
        };
        let message = build_published(given)?;
        let asker = self.reader.lock().inbox.take_asker(&message.topic);
        let receipt = match asker {
            Some(asker) => self
                .session
                .answer_to(&asker, message.headers, message.payload),
            None => self.session.broadcast_async(message, options).await,
        }?;
        Ok(wait_for_room(&self.session, receipt, wait).await)
    }

    /// Waits until the inbox has a job that matches the pattern, for up to `wait`.
    pub(crate) async fn await_job(
        &self,
        pattern: &Pattern,
        wait: Duration,
    ) -> Result<(), ToolError> {
        let awaited = self.jobs.await_job(&self.session, pattern, wait).await;
        self.touch();
        awaited
    }

    /// Returns the unanswered job that matches the pattern, if the inbox has one.
    pub(crate) fn pick_up_job(&self, pattern: &Pattern) -> Pickup {
        self.touch();
        self.jobs.pick_up(pattern)
    }

    /// Passes on a report about a job. If its payload is refused, the job stays with the agent.
    pub(crate) fn report_job(&self, given: ReportJobArguments) -> Result<(), ToolError> {
        self.touch();
        // Two calls with overlapping patterns may each have got a job, and both have picked up the first.
        self.jobs.release_abandoned();
        let content = decode_payload(given.payload, given.encoding)?;
        let (bytes, max) = (content.len(), self.session.payload_bytes_max());
        if bytes > max {
            let problem = format!(
                "it has {bytes} bytes, the limit (payload_bytes_max) is {max}. Longer data needs a higher limit or a stream, so report again with a shorter payload"
            );
            return Err(ToolError::argument("payload", problem));
        }
        let delay = Duration::from_secs(given.after_seconds.unwrap_or_default());
        RetryDelay::try_from(delay).map_err(|error| ToolError::argument("after_seconds", error))?;
        if !delay.is_zero() && given.report != Report::Release {
            return Err(ToolError::argument(
                "after_seconds",
                "only the report `release` takes it",
            ));
        }
        self.jobs
            .report(given.id, given.report, content.into(), delay)
    }

    /// Claims a topic if it is free. The other nodes must answer within `wait`.
    pub(crate) async fn claim_topic(
        self: &Arc<Self>,
        node: &Node,
        topic: &Topic,
        reason: Option<ClaimReason>,
        wait: Duration,
    ) -> Result<ClaimOutcome, ToolError> {
        self.touch();
        // The inbox of a long answer ends when that answer has been read, unless it has another use.
        self.is_for_answer.store(false, Relaxed);
        let claiming = self.claims.claim(&self.session, topic, reason, |claim| {
            self.watch_claim(node, claim)
        });
        let begun = Instant::now();
        let claimed = timeout(wait, claiming).await;
        if matches!(claimed, Ok(Ok(_))) {
            let rest = wait.min(BARRIER_MAX).saturating_sub(begun.elapsed());
            let _ = self.session.everywhere(rest).await;
        }
        match claimed {
            Ok(Ok(fence)) => Ok(ClaimOutcome {
                held: true,
                fence: Some(fence),
                holder: None,
            }),
            Ok(Err(ClaimError::Taken(holder))) => Ok(ClaimOutcome {
                holder,
                ..ClaimOutcome::default()
            }),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(ToolError(
                "Not all nodes have answered yet. Call claim again.".into(),
            )),
        }
    }

    /// Resumes the jobs and claims of the agent's previous inbox, and tells the agent which of them
    /// it has lost.
    pub(crate) async fn resume(self: &Arc<Self>, node: &Node, work: AttachedWork) {
        let until = Instant::now() + RESUME_MAX;
        let on_new = |claim: &claims::Claim| self.watch_claim(node, claim);
        let (_, lost) = tokio::join!(
            self.jobs.resume(&self.session, work.jobs, until),
            self.claims
                .resume(&self.session, work.claims, work.reasons, until, on_new)
        );
        for (topic, reason) in lost {
            self.report_loss(&topic, &reason);
        }
    }

    pub(crate) fn release_topic(&self, topic: &Topic) -> ReleaseResult {
        self.touch();
        ReleaseResult {
            topic: topic.to_string(),
            was_held: self.claims.release(topic),
        }
    }

    fn watch_claim(self: &Arc<Self>, node: &Node, claim: &claims::Claim) {
        let inbox = Arc::downgrade(self);
        let topic = claim.topic().clone();
        let fence = claim.fence();
        let lost = claim.lost();
        node.spawn(async move {
            let reason = lost.await;
            if let Some(inbox) = inbox.upgrade()
                && inbox.claims.record_loss(&topic, fence)
            {
                inbox.report_loss(&topic, &reason);
            }
        });
    }

    /// The notice is a message, so that a cursor can read it again.
    fn report_loss(&self, topic: &Topic, reason: &ClaimError) {
        let mut notice = json!(ClaimNotice::of_end(reason, true));
        notice["topic"] = json!(topic);
        notice["hint"] = "You have lost this claim. Stop the work that needs it.".into();
        let subject = Topic::parse(ClaimNotice::SUBJECT).expect("it is a topic");
        let message = Arc::new(Message::new(subject, to_json(&notice)));
        self.reader.lock().inbox.push(InboxItem::Message(message));
        self.loss_found.notify_waiters();
    }

    /// Takes the next messages, and also returns where they begin. Only the call whose turn it is
    /// may do so.
    async fn take(
        &self,
        until: Instant,
        wanted: Wanted,
    ) -> Result<(Cursor, ReceiveResult), ToolError> {
        self.touch();
        let from = |reader: &Reader| wanted.cursor.unwrap_or(reader.next);
        let loss_found = self.loss_found.notified();
        let ready = poll_fn(|cx| {
            let mut reader = self.reader.lock();
            let from = from(&reader);
            reader.poll_news(from.position, cx)
        });
        tokio::select! {
            ready = timeout_at(until, ready) => ready.unwrap_or(Ok(()))?,
            () = loss_found => {}
        }
        self.touch();
        let mut reader = self.reader.lock();
        let from = from(&reader);
        Ok((from, reader.read(from, wanted)))
    }

    /// Returns the result of a call that has not had its turn.
    fn nothing(&self, wanted: Wanted) -> ReceiveResult {
        let cursor = wanted.cursor.unwrap_or_else(|| self.reader.lock().next);
        ReceiveResult {
            cursor: Some(cursor.to_string()),
            ..ReceiveResult::default()
        }
    }

    fn touch(&self) {
        *self.used.lock() = Instant::now();
    }

    /// Whether a call waits now, or the agent has received or dealt with jobs or claims since then.
    pub(crate) fn is_used_since(&self, since: Instant) -> bool {
        self.turn.available_permits() == 0 || self.jobs.is_awaited() || *self.used.lock() >= since
    }
}

/// Waits until the session may publish again, for up to `wait` however many mailboxes are full.
pub(crate) async fn wait_for_room(session: &Session, receipt: Receipt, wait: Duration) -> Receipt {
    if receipt.must_wait() {
        let _ = timeout(wait, session.room()).await;
    }
    receipt
}

/// How long `claim` waits until all nodes know the holder's subscription.
const BARRIER_MAX: Duration = Duration::from_secs(2);
/// The time limit for resuming work, during which the agent's calls wait. It is longer than the
/// time for which a newly started node searches for its peers.
const RESUME_MAX: Duration = Duration::from_secs(10);
