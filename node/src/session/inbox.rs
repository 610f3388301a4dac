use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use tidings_membership::Scope;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::core::access::grant::Grant;
use crate::core::broker::{Broker, parcels};
use crate::core::mailbox::delivery::{Delivery, RecvError};
use crate::core::mailbox::runs::{Next, Taken};
use crate::core::mailbox::{Mailbox, can_be_handed_over};
use crate::core::registry::SessionId;
use crate::features::Features;
use crate::features::history::followers::Followers;

/// The receiving end of a session.
///
/// The messages of each publisher arrive in the order in which they were published. Publishers take
/// turns by bytes. So a publisher's messages do not wait behind the whole backlog of another.
///
/// As a [`Stream`] it yields the deliveries, and ends when nothing more will come. Then
/// [`end`](Self::end) returns the reason.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use tidings::{Config, Delivery, Message, Node, SessionOptions};
///
/// let node = Node::start(Config::default(), None).await?;
/// let (session, mut inbox) = node.session(SessionOptions::default())?;
/// session.subscribe(&"weather.*".parse()?)?;
/// session.broadcast(Message::new("weather.sf".parse()?, "sunny"))?;
/// match inbox.recv().await? {
///     Delivery::Message { message, .. } => assert_eq!(message.payload, "sunny"),
///     Delivery::Missed(count) => println!("{count} messages were lost here"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Inbox {
    mailbox: Arc<Mailbox>,
    /// Set once a subscription follows the history.
    followers: Arc<OnceLock<Followers>>,
    /// How many more deliveries may come from the history before it is the mailbox's turn.
    history_turns: u8,

    /// Wakes the task when a follower stops waiting.
    alarm: Option<Pin<Box<Sleep>>>,
    /// Deliveries that were taken from the mailbox and not received yet.
    batch: Taken,
    /// Whether the last batch suggests a flood that the agent reads as fast as it comes.
    keeps_pace: bool,
    broker: Arc<Broker>,
    features: Arc<Features>,
    session: SessionId,
    scope: Scope,
    /// Learns from received requests where the session may answer.
    grant: Option<Arc<Grant>>,
}

impl Inbox {
    pub(crate) fn new(
        (mailbox, followers): (Arc<Mailbox>, Arc<OnceLock<Followers>>),
        broker: &Arc<Broker>,
        features: &Arc<Features>,
        (session, scope): (SessionId, Scope),
        grant: Option<Arc<Grant>>,
    ) -> Self {
        Self {
            mailbox,
            followers,
            history_turns: HISTORY_TURNS,

            alarm: None,
            batch: Taken::default(),
            keeps_pace: false,
            broker: Arc::clone(broker),
            features: Arc::clone(features),
            session,
            scope,
            grant,
        }
    }

    /// Waits for the next delivery. After an error nothing more will come. Cancelling the
    /// call loses nothing.
    pub async fn recv(&mut self) -> Result<Delivery, RecvError> {
        if self.followers.get().is_none()
            && let Some(delivery) = self.next_of_batch()
        {
            return Ok(delivery);
        }
        if self.batch.is_empty() && std::mem::take(&mut self.keeps_pace) {
            linger().await;
        }
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// Returns the next delivery, if there is one.
    #[inline(always)]
    pub fn try_recv(&mut self) -> Result<Option<Delivery>, RecvError> {
        match self.followers.get() {
            Some(_) => self.next_of_both(),
            None => self.next_of_mailbox(),
        }
    }

    /// Lets the history and the mailbox take turns.
    fn next_of_both(&mut self) -> Result<Option<Delivery>, RecvError> {
        loop {
            if self.history_turns > 0 {
                self.history_turns -= 1;
                if let Some(delivery) = self.next_of_history(false) {
                    return Ok(Some(delivery));
                }
            }
            self.history_turns = HISTORY_TURNS;
            let Some(delivery) = self.next_of_mailbox()? else {
                return Ok(self.next_of_history(true));
            };
            if let Some(delivery) = self
                .followers
                .get()
                .and_then(|followers| followers.filter(delivery))
            {
                return Ok(Some(delivery));
            }
        }
    }

    #[inline]
    fn next_of_history(&self, is_mailbox_empty: bool) -> Option<Delivery> {
        self.followers.get()?.next(is_mailbox_empty)
    }

    #[inline(always)]
    fn next_of_mailbox(&mut self) -> Result<Option<Delivery>, RecvError> {
        if self.batch.is_empty() {
            self.take_batch()?;
        }
        Ok(self.next_of_batch())
    }

    fn take_batch(&mut self) -> Result<(), RecvError> {
        self.batch.messages.shrink();
        let is_behind = self.mailbox.take(&mut self.batch, BATCH)?;
        self.keeps_pace = !is_behind && SMALL_BATCHES.contains(&self.batch.messages.items().len());
        Ok(())
    }

    #[inline(always)]
    fn next_of_batch(&mut self) -> Option<Delivery> {
        let (to, mut message) = match self.batch.pop()? {
            Next::Message(to, message) => (to, message),
            Next::Missed(count) => return Some(Delivery::Missed(count)),
        };
        if let Some(tracer) = self.features.tracer.get() {
            tracer.record_delivery(&self.scope, &mut message, to.member);
        }
        self.broker.counters.traffic().delivered.add(1);
        if let (Some(grant), Some(reply_to)) = (&self.grant, &message.reply_to) {
            grant.received(reply_to);
        }
        Some(Delivery::Message {
            member: to.member,
            tag: to.tag,
            queue: to.queue,
            message,
        })
    }

    /// Returns the next delivery, or wakes the task when there may be one.
    #[inline]
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Delivery, RecvError>> {
        loop {
            if let Some(delivery) = self.try_recv()? {
                return Poll::Ready(Ok(delivery));
            }
            if self.mailbox.poll_ready(cx).is_pending() {
                ready!(self.poll_alarm(cx));
            }
        }
    }

    fn poll_alarm(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.followers.get().and_then(Followers::wake_at) else {
            return Poll::Pending;
        };
        self.alarm
            .insert(Box::pin(sleep_until(at)))
            .as_mut()
            .poll(cx)
    }

    /// Marks the deliveries that are in the inbox now, for [`is_past_mark`](Self::is_past_mark).
    /// This replaces an earlier mark.
    pub fn mark(&mut self) {
        parcels::deliver_all();
        self.mailbox.mark();
    }

    /// Returns whether all deliveries at the [`mark`](Self::mark) have been received. Some later
    /// ones may have been, too, because publishers take turns.
    pub fn is_past_mark(&self) -> bool {
        self.batch.is_empty() && self.mailbox.is_past_mark()
    }

    /// Returns why nothing more will come once the waiting deliveries are received; none while the
    /// session is open.
    pub fn end(&self) -> Option<RecvError> {
        self.mailbox.closed()
    }

    /// Waits until the session is cut off, because its mailbox has overflowed or its access was
    /// withdrawn. This may never happen. For callers that cannot receive at the moment, and so
    /// would not notice.
    pub async fn overflowed(&mut self) -> RecvError {
        match poll_fn(|cx| self.mailbox.poll_closed(cx)).await {
            cut_off @ (RecvError::Overflow { .. } | RecvError::Withdrawn) => cut_off,
            _ => std::future::pending().await,
        }
    }
}

impl Stream for Inbox {
    type Item = Delivery;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        self.poll_recv(cx).map(Result::ok)
    }
}

impl Drop for Inbox {
    /// Gives messages for queue groups to other members. Those in the batch are few and go at once.
    /// A task of the node hands over the rest, or the end of the session does if it comes first.
    fn drop(&mut self) {
        let mut lost = self.mailbox.end(RecvError::Ended);
        let mut routes = None;
        for waiting in self.batch.messages.take_all() {
            let (queue, message) = (waiting.to.queue, waiting.item);
            match queue.filter(|_| can_be_handed_over(&message)) {
                Some(queue) => {
                    let routes = routes.get_or_insert_with(|| self.broker.routes(&self.scope));
                    self.broker
                        .hand_over(routes, self.session, &queue, &message);
                }
                None => lost += 1,
            }
        }
        let ended = &self.broker.counters.dropped_session_ended;
        ended.fetch_add(lost, Relaxed);
        if self.mailbox.has_undelivered() {
            self.broker.mailboxes.inbox_dropped(self.session);
        }
    }
}

/// Lets other tasks run for a moment, so that messages gather. Otherwise the publisher of a flood
/// wakes each subscriber for every few messages, which makes it three times as slow.
async fn linger() {
    let until = Instant::now() + LINGER;
    // The count bounds it while the clock is paused.
    for _ in 0..LINGER_YIELDS_MAX {
        yield_now().await;
        if Instant::now() >= until {
            return;
        }
    }
}

/// The batch sizes after which the inbox lingers. A single message may be a request, which must not
/// be delayed.
const SMALL_BATCHES: Range<usize> = 2..32;
const LINGER: Duration = Duration::from_micros(10);
const LINGER_YIELDS_MAX: usize = 16;
/// A follower that is behind gets more turns than the mailbox. The mailbox therefore fills up, and its backpressure
/// makes publishers wait for the follower.
const HISTORY_TURNS: u8 = 2;

/// The number of deliveries to take out of the mailbox under one lock.
const BATCH: usize = 256;
