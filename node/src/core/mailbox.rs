//! Mailboxes: where messages wait until their session receives them.
//!
//! Each session has one bounded mailbox, in which publishers take turns by bytes. Putting a message
//! in never waits. When a mailbox is full, its overflow policy decides what is lost, and the
//! subscriber learns of it.

mod backlogs;
pub(crate) mod budget_charge;
mod config;
pub(crate) mod delivery;
mod fair_queue;
mod max_heap;
pub(crate) mod publisher_id;
pub(crate) mod runs;
mod state;
pub(crate) mod wake_ups;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidings_membership::{MemberId, QueueGroup, Topic};
use tidings_transport::Budget;
use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::config::{MailboxConfig, Overflow};
use self::delivery::{Addressee, LastTaken, RecvError};
use self::publisher_id::PublisherId;
use self::runs::Taken;
use self::state::State;
pub(crate) use self::state::{Undelivered, can_be_handed_over};
use crate::core::access::grant::Grant;
use crate::core::flow::backpressure::QueueFill;
use crate::core::flow::full_queues::BlockingQueue;
use crate::core::message::Message;
use crate::core::registry::SessionId;

/// One subscription of one session, as the broker delivers to it.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(crate) member: MemberId,
    pub(crate) tag: u64,
    pub(crate) session: SessionId,
    /// Whether it is for the inboxes of one client, so that no other node learns of it.
    pub(crate) is_private: bool,
    /// The queue group that shares its messages.
    pub(crate) queue: Option<QueueGroup>,
    pub(crate) mailbox: Arc<Mailbox>,
    /// Decides which messages it gets. None if it gets all that match.
    pub(crate) grant: Option<Arc<Grant>>,
}

/// The outcome of putting a message into a mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PushOutcome {
    /// The message waits to be received, and nothing was lost.
    Kept,
    /// The same, and the publisher is asked to wait for room.
    KeptWithBackpressure,
    /// The message waits, and this many older ones were lost for it.
    KeptLosing(u64),
    /// The message was lost. If `backpressure` is set, the publisher is asked to wait for room all
    /// the same.
    Lost { backpressure: bool },
    /// The session was cut off for this message. This many messages were lost, including this one,
    /// but not those that waited for queue groups.
    CutOff(u64),
    /// The mailbox was closed before: its session is ending.
    Closed,
    /// The session may not get the message.
    Denied,
}

impl Subscriber {
    #[inline]
    pub(crate) fn addressee(&self) -> Addressee {
        Addressee {
            member: self.member,
            tag: self.tag,
            queue: self.queue.clone(),
        }
    }

    /// Returns whether the subscription may get messages on this topic and its mailbox is open.
    pub(crate) fn may_have(&self, topic: &Topic) -> bool {
        self.may_receive(topic) && self.mailbox.closed().is_none()
    }

    /// Returns whether the session may get messages on this topic, which the subscription matches.
    #[inline]
    pub(crate) fn may_receive(&self, topic: &Topic) -> bool {
        let queue = self.queue.as_ref().map(QueueGroup::as_str);
        let grant = self.grant.as_ref();
        grant.is_none_or(|grant| grant.receives(topic, queue, self.is_private))
    }
}

/// The queue between the broker and the one [`Inbox`](crate::Inbox) that receives. The broker
/// pushes from any thread and never waits. Publishers take turns in the queue.
///
/// Its [config](MailboxConfig) bounds it, and so does its share of the node's memory budget. When
/// it is full, its [`Overflow`] policy decides.
#[derive(Debug)]
pub(crate) struct Mailbox {
    config: MailboxConfig,
    state: Mutex<State>,
    /// Wakes publishers that wait for room.
    room: Notify,
    /// Whether the session stays when the policy would cut it off.
    survives_overflow: AtomicBool,
}

impl Mailbox {
    /// Creates a mailbox with these bounds and a part of the node's memory budget.
    pub(crate) fn new(config: MailboxConfig, budget: &Arc<Budget>) -> Self {
        Self {
            config,
            state: Mutex::new(State::new(budget)),
            room: Notify::new(),
            survives_overflow: AtomicBool::new(false),
        }
    }

    /// Makes the mailbox overflow instead of asking publishers to wait.
    pub(crate) fn disable_backpressure(&self) {
        self.state.lock().may_slow_publishers = false;
    }

    pub(crate) fn set_survives_overflow(&self, survives: bool) {
        self.survives_overflow.store(survives, Relaxed);
    }

    /// Puts a message in, or applies the overflow policy. `siblings` is the number of other mailboxes
    /// that get the same message.
    pub(crate) fn push(
        &self,
        source: PublisherId,
        subscriber: &Arc<Subscriber>,
        message: &Arc<Message>,
        siblings: usize,
    ) -> PushOutcome {
        let mut state = self.state.lock();
        state.siblings = siblings;
        if state.closed.is_some() {
            return PushOutcome::Closed;
        }
        let mut lost = 0;
        while !state.has_room(&self.config, 1, message.size_bytes()) {
            let overflow = match self.config.overflow {
                // A new subscriber has had no time to read, and would be cut off each time.
                Overflow::Disconnect if source == PublisherId::KEPT => Overflow::DropNewest,
                Overflow::Disconnect if self.survives_overflow.load(Relaxed) => {
                    Overflow::DropNewest
                }
                overflow => overflow,
            };
            match overflow {
                // The mailbox is empty, so others have used up the budget. Its session is not
                // cut off for that.
                _ if state.queue.is_empty() => {
                    state.queue.lose(source);
                    wake(state);
                    return PushOutcome::Lost {
                        backpressure: false,
                    };
                }
                Overflow::DropNewest => {
                    state.queue.lose(source);
                    let backpressure = state.backpressure.is_active();
                    return PushOutcome::Lost { backpressure };
                }
                Overflow::DropOldest => {
                    state.lose_oldest();
                    lost += 1;
                }
                Overflow::Disconnect => {
                    let missed = state.queue.len() as u64 + 1;
                    state.closed = Some(RecvError::Overflow { missed });
                    let lost = state.clear() + 1;
                    wake(state);
                    self.room.notify_waiters();
                    return PushOutcome::CutOff(lost);
                }
            }
        }
        self.put(
            state,
            source,
            subscriber,
            std::slice::from_ref(message),
            lost,
        )
    }

    /// Puts messages in if there is room for all and the mailbox is no fuller than `fill_max`.
    /// Otherwise, or if the mailbox is closed, it returns none: nothing has changed then, and no
    /// loss is reported.
    pub(crate) fn offer(
        &self,
        source: PublisherId,
        subscriber: &Arc<Subscriber>,
        messages: &[Arc<Message>],
        fill_max: QueueFill,
        siblings: usize,
    ) -> Option<PushOutcome> {
        let bytes = messages.iter().map(|message| message.size_bytes()).sum();
        let mut state = self.state.lock();
        state.siblings = siblings;
        let takes = state.takes(&self.config, messages.len(), bytes, fill_max);
        takes.then(|| self.put(state, source, subscriber, messages, 0))
    }

    /// Puts in messages for which [`keeps_up`](Self::keeps_up) has just found room. If another
    /// thread has filled the mailbox since, they exceed its bounds, by less than one batch.
    pub(crate) fn push_promised(
        &self,
        source: PublisherId,
        subscriber: &Arc<Subscriber>,
        messages: &[Arc<Message>],
    ) -> PushOutcome {
        let state = self.state.lock();
        match state.closed {
            Some(_) => PushOutcome::Closed,
            None => self.put(state, source, subscriber, messages, 0),
        }
    }

    /// Returns how many bytes a publisher may add at once, with the fixed cost of each message. The
    /// batch goes to this many `queues` in all.
    pub(crate) fn batch_bytes_max(&self, queues: usize) -> usize {
        self.state.lock().batch_bytes_max(&self.config, queues)
    }

    /// Promises room for a batch, if the mailbox is less than half full and that is at least
    /// `bytes_min`. The caller must [`redeem`](Self::redeem) the promise soon.
    pub(crate) fn promise(&self, bytes_min: usize, queues: usize) -> Option<usize> {
        let mut state = self.state.lock();
        let bytes = state.batch_bytes_max(&self.config, queues);
        let takes = bytes >= bytes_min && state.takes(&self.config, 1, bytes, QueueFill::Middle);
        state.promises += usize::from(takes);
        takes.then_some(bytes)
    }

    /// Puts in the messages for which room was promised. Returns how many are lost, because nothing
    /// can be taken any more.
    pub(crate) fn redeem(
        &self,
        source: PublisherId,
        messages: Vec<(Addressee, Arc<Message>)>,
    ) -> u64 {
        let mut state = self.state.lock();
        state.promises -= 1;
        if state.is_cleared {
            return messages.len() as u64;
        }
        let was_empty = state.queue.is_empty();
        state
            .charge
            .add(messages.iter().map(|(_, message)| &**message));
        state.queue.append(source, messages);
        state.update_backpressure(&self.config);
        if was_empty {
            wake(state);
        }
        0
    }

    /// Returns whether the mailbox is at most a quarter full, and takes this many messages with
    /// these bytes in all.
    pub(crate) fn keeps_up(&self, count: usize, bytes: usize) -> bool {
        self.state
            .lock()
            .takes(&self.config, count, bytes, QueueFill::Low)
    }

    /// Puts in messages for which there is room, after `lost` older ones were dropped for them.
    fn put(
        &self,
        mut state: MutexGuard<'_, State>,
        source: PublisherId,
        subscriber: &Arc<Subscriber>,
        messages: &[Arc<Message>],
        lost: u64,
    ) -> PushOutcome {
        let was_empty = state.queue.is_empty();
        state.queue.extend(source, subscriber.addressee(), messages);
        state.charge.add(messages.iter().map(Arc::as_ref));
        let backpressure = state.update_backpressure(&self.config);
        if was_empty {
            wake(state);
        } else {
            drop(state);
        }
        match lost {
            0 if backpressure => PushOutcome::KeptWithBackpressure,
            0 => PushOutcome::Kept,
            lost => PushOutcome::KeptLosing(lost),
        }
    }

    /// Drops a message whose publisher prefers that to waiting.
    pub(crate) fn refuse(&self, source: PublisherId) -> PushOutcome {
        let mut state = self.state.lock();
        if state.closed.is_some() {
            return PushOutcome::Closed;
        }
        state.queue.lose(source);
        // The mailbox may have become empty since it asked publishers to wait.
        wake(state);
        PushOutcome::Lost {
            backpressure: false,
        }
    }

    /// Takes the next deliveries, with at most `max` messages. Takes fewer if they are long, and
    /// none if the queue is empty. `into` is empty. Returns whether more deliveries wait.
    pub(crate) fn take(&self, into: &mut Taken, max: usize) -> Result<bool, RecvError> {
        let mut state = self.state.lock();
        if !state.queue.has_next() {
            return state.end().map_or(Ok(false), Err);
        }
        // A message counts as read when it is taken. Small batches keep that accurate while
        // publishers wait for it.
        let max = if state.backpressure.is_active() {
            max.min(TAKEN_MAX_UNDER_BACKPRESSURE)
        } else {
            max
        };
        state.queue.take(into, max, TAKEN_BYTES_MAX);
        state.queue.shrink();
        state.charge.remove(into.messages.items().map(Arc::as_ref));
        let last = into.messages.items().next_back().map(Arc::as_ref);
        if let Some(last) = last.and_then(LastTaken::of) {
            state.last_taken = Some(last);
        }
        let fill = state.fill(&self.config);
        if state.backpressure.took(fill, Instant::now) {
            self.room.notify_waiters();
        }
        Ok(state.queue.has_next())
    }

    /// Ready when there is something to take, or nothing more will come. Wakes only the
    /// task that asked last.
    pub(crate) fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.is_nudged) || state.queue.has_next() || state.end().is_some() {
            return Poll::Ready(());
        }
        state.receiver = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Makes the mailbox [ready](Self::poll_ready) once, because its inbox has deliveries from elsewhere.
    pub(crate) fn nudge(&self) {
        let mut state = self.state.lock();
        state.is_nudged = true;
        wake(state);
    }

    /// Ready when the mailbox is closed. Wakes only the task that asked last.
    pub(crate) fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<RecvError> {
        let mut state = self.state.lock();
        if state.closed.is_none() {
            state.receiver = Some(cx.waker().clone());
        }
        state.closed.map_or(Poll::Pending, Poll::Ready)
    }

    /// Accepts no more messages. The inbox can still take those that wait.
    pub(crate) fn close(&self, reason: RecvError) {
        let mut state = self.state.lock();
        state.closed.get_or_insert(reason);
        wake(state);
        self.room.notify_waiters();
    }

    /// Ends the mailbox: nothing more can be taken. Returns the number of lost messages. Those that
    /// other members of queue groups can get are kept for
    /// [`take_undelivered`](Self::take_undelivered).
    pub(crate) fn end(&self, reason: RecvError) -> u64 {
        let mut state = self.state.lock();
        state.closed.get_or_insert(reason);
        let lost = state.clear();
        wake(state);
        self.room.notify_waiters();
        lost
    }

    /// Returns the undelivered messages for queue groups, in order. Each message is returned once.
    pub(crate) fn take_undelivered(&self) -> Undelivered {
        std::mem::take(&mut self.state.lock().undelivered)
    }

    /// Returns whether there are undelivered messages for queue groups.
    pub(crate) fn has_undelivered(&self) -> bool {
        !self.state.lock().undelivered.is_empty()
    }

    pub(crate) fn last_taken(&self) -> Option<LastTaken> {
        self.state.lock().last_taken.clone()
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.state.lock().queue.bytes()
    }

    pub(crate) fn mark(&self) {
        self.state.lock().queue.mark();
    }

    /// Returns whether all messages that waited at the last mark have been taken.
    pub(crate) fn is_past_mark(&self) -> bool {
        self.state.lock().queue.is_past_mark()
    }

    /// Returns why the mailbox is closed; none if it is open.
    pub(crate) fn closed(&self) -> Option<RecvError> {
        self.state.lock().closed
    }
}

impl BlockingQueue for Mailbox {
    fn wait(&self, now: Instant, wait_max: Duration) -> Option<Instant> {
        let mut state = self.state.lock();
        match state.closed {
            Some(_) => None,
            None => state.backpressure.wait(now, STALL_MAX, wait_max),
        }
    }

    fn room(&self) -> &Notify {
        &self.room
    }
}

/// How long nothing may be taken from a mailbox before publishers stop waiting for it.
const STALL_MAX: Duration = Duration::from_millis(500);
/// The number of messages to take at a time while publishers wait.
const TAKEN_MAX_UNDER_BACKPRESSURE: usize = 32;
/// The bytes after which a batch ends. The messages in a batch no longer take turns with others.
const TAKEN_BYTES_MAX: usize = 64 << 10;

/// Releases the lock, and then wakes the waiting task.
fn wake(mut state: MutexGuard<'_, State>) {
    let receiver = state.receiver.take();
    drop(state);
    if let Some(receiver) = receiver {
        wake_ups::wake_soon(receiver);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::task::Wake;

    use super::runs::Next;
    use super::*;
    use proptest::prelude::*;
    use tidings_membership::Topic;

    fn subscriber(messages_max: usize, bytes_max: usize, overflow: Overflow) -> Arc<Subscriber> {
        let config = MailboxConfig {
            messages_max: messages_max.try_into().unwrap(),
            bytes_max: bytes_max.try_into().unwrap(),
            overflow,
        };
        let mailbox = Arc::new(Mailbox::new(config, &Arc::new(Budget::new(usize::MAX))));
        let member = MemberId::from_bytes([0; 16]);
        Arc::new(Subscriber {
            member,
            tag: 1,
            session: SessionId::new(1),
            is_private: false,
            queue: None,
            mailbox,
            grant: None,
        })
    }

    fn message(content: &str) -> Arc<Message> {
        Arc::new(Message::new(Topic::parse("t").unwrap(), content.to_owned()))
    }

    fn push(subscriber: &Arc<Subscriber>, content: &str) -> PushOutcome {
        push_from(1, subscriber, content)
    }

    fn push_from(publisher: u64, subscriber: &Arc<Subscriber>, content: &str) -> PushOutcome {
        let source = PublisherId::local(SessionId::new(publisher));
        let message = message(content);
        subscriber.mailbox.push(source, subscriber, &message, 0)
    }

    /// Returns what the subscriber gets: the contents of messages, and losses as `-n`.
    fn take(subscriber: &Subscriber, max: usize) -> Result<Vec<String>, RecvError> {
        let mut taken = Taken::default();
        subscriber.mailbox.take(&mut taken, max)?;
        let show = |next: Next| match next {
            Next::Message(_, message) => String::from_utf8(message.payload.to_vec()).unwrap(),
            Next::Missed(count) => format!("-{count}"),
        };
        Ok(std::iter::from_fn(|| taken.pop()).map(show).collect())
    }

    fn take_all(subscriber: &Subscriber) -> Vec<String> {
        take(subscriber, usize::MAX).unwrap()
    }

    #[test]
    fn a_mailbox_grows_only_while_it_holds_less_than_is_free() {
        let budget = Arc::new(Budget::new(1 << 20));
        let mailbox = |overflow| {
            let config = MailboxConfig {
                overflow,
                ..MailboxConfig::default()
            };
            Arc::new(Subscriber {
                member: MemberId::from_bytes([0; 16]),
                tag: 1,
                session: SessionId::new(1),
                is_private: false,
                queue: None,
                mailbox: Arc::new(Mailbox::new(config, &budget)),
                grant: None,
            })
        };
        let push = |to: &Arc<Subscriber>| {
            let message = Message::new(Topic::parse("t").unwrap(), vec![0; 10_000]);
            let source = PublisherId::local(SessionId::new(2));
            to.mailbox.push(source, to, &Arc::new(message), 0)
        };
        let newest = mailbox(Overflow::DropNewest);
        let mut pushed: Vec<PushOutcome> = Vec::new();
        while !matches!(pushed.last(), Some(PushOutcome::Lost { .. })) {
            pushed.push(push(&newest));
        }
        let kept = pushed.len() - 1;
        assert!(
            (40..50).contains(&kept),
            "{kept} of 90 that there is room for"
        );
        let backpressure = pushed
            .iter()
            .position(|one| *one == PushOutcome::KeptWithBackpressure);
        assert!((kept / 3..kept * 2 / 3).contains(&backpressure.unwrap()));
        // The next mailbox still finds room for about half of the rest. One that drops
        // the oldest goes on.
        let oldest = mailbox(Overflow::DropOldest);
        for _ in 0..100 {
            assert_matches!(
                push(&oldest),
                PushOutcome::Kept | PushOutcome::KeptLosing(1)
            );
        }
        let cut_off = mailbox(Overflow::Disconnect);
        let mut last = push(&cut_off);
        while !matches!(last, PushOutcome::CutOff(_)) {
            last = push(&cut_off);
        }
        // When others have used up the budget, an empty mailbox loses the message and stays open.
        budget.take(1 << 20);
        let innocent = mailbox(Overflow::Disconnect);
        assert_eq!(
            push(&innocent),
            PushOutcome::Lost {
                backpressure: false
            }
        );
        assert_eq!(take_all(&innocent), ["-1"]);
        budget.give_back(1 << 20);
        for subscriber in [newest, oldest, innocent] {
            subscriber.mailbox.end(RecvError::Ended);
        }
        assert!(budget.held() <= 4 * 12_000, "{}", budget.held());
    }

    #[test]
    fn drop_newest_reports_the_gap_after_the_kept_messages() {
        let s = subscriber(2, 100, Overflow::DropNewest);
        let pushed: Vec<_> = ["a", "b", "c", "d"].map(|m| push(&s, m)).to_vec();
        assert_eq!(
            pushed,
            [
                PushOutcome::KeptWithBackpressure,
                PushOutcome::KeptWithBackpressure,
                PushOutcome::Lost { backpressure: true },
                PushOutcome::Lost { backpressure: true }
            ]
        );
        assert_eq!(take_all(&s), ["a", "b", "-2"]);
        push(&s, "e");
        assert_eq!(take_all(&s), ["e"]);
    }

    #[test]
    fn drop_newest_reports_the_gap_before_the_next_message() {
        let s = subscriber(1, 100, Overflow::DropNewest);
        push(&s, "a");
        push(&s, "b");
        assert_eq!(take(&s, 1).unwrap(), ["a", "-1"]);
        push(&s, "c");
        assert_eq!(take_all(&s), ["c"]);
    }

    #[test]
    fn a_subscriber_that_waits_learns_at_once_of_a_dropped_message() {
        struct Woken(AtomicBool);
        impl Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Relaxed);
            }
        }
        let s = subscriber(9, 100, Overflow::DropNewest);
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Arc::clone(&woken).into();
        let mut cx = Context::from_waker(&waker);
        assert!(s.mailbox.poll_ready(&mut cx).is_pending());
        s.mailbox.refuse(PublisherId::local(SessionId::new(1)));
        assert!(woken.0.load(Relaxed));
        assert_eq!(take_all(&s), ["-1"]);
    }

    #[test]
    fn drop_oldest_keeps_the_latest_message() {
        let s = subscriber(2, 100, Overflow::DropOldest);
        for content in ["a", "b", "c"] {
            push(&s, content);
        }
        assert_eq!(push(&s, "d"), PushOutcome::KeptLosing(1));
        assert_eq!(take_all(&s), ["-2", "c", "d"]);
    }

    #[test]
    fn drop_oldest_drops_from_the_publisher_with_most_waiting() {
        let s = subscriber(3, 100, Overflow::DropOldest);
        push_from(1, &s, "quiet");
        for content in ["a", "b", "c"] {
            push_from(2, &s, content);
        }
        assert_eq!(take_all(&s), ["-1", "quiet", "b", "c"]);
    }

    #[test]
    fn a_batch_ends_at_its_byte_limit() {
        let s = subscriber(9, 1 << 20, Overflow::DropNewest);
        let long = "x".repeat(TAKEN_BYTES_MAX);
        for content in ["a", &long, "b"] {
            push(&s, content);
        }
        assert_eq!(take_all(&s).len(), 2);
    }

    #[test]
    fn the_byte_limit_always_admits_one_message() {
        let s = subscriber(10, 4, Overflow::DropNewest);
        assert_eq!(push(&s, "too long"), PushOutcome::KeptWithBackpressure);
        assert_eq!(push(&s, "x"), PushOutcome::Lost { backpressure: true });
        assert_eq!(take_all(&s), ["too long", "-1"]);
    }

    #[test]
    fn disconnect_drops_all_messages_and_counts_them() {
        let s = subscriber(1, 100, Overflow::Disconnect);
        push(&s, "a");
        assert_eq!(push(&s, "b"), PushOutcome::CutOff(2));
        assert_eq!(push(&s, "c"), PushOutcome::Closed);
        let closed = take(&s, 1).unwrap_err();
        assert_eq!(closed, RecvError::Overflow { missed: 2 });
    }

    #[test]
    fn a_stopped_node_lets_its_sessions_drain() {
        let s = subscriber(9, 100, Overflow::DropNewest);
        push(&s, "a");
        s.mailbox.close(RecvError::NodeStopped);
        assert_eq!(take_all(&s), ["a"]);
        assert_eq!(take(&s, 1), Err(RecvError::NodeStopped));
    }

    proptest! {
        #[test]
        fn every_message_is_received_or_reported_missed_in_order(
            steps in proptest::collection::vec((any::<bool>(), 1_usize..4), 1..60),
            oldest in any::<bool>(),
        ) {
            let overflow = if oldest { Overflow::DropOldest } else { Overflow::DropNewest };
            let s = subscriber(3, 100, overflow);
            let (mut sent, mut seen) = (0_u64, 0_u64);
            let mut check = |taken: Vec<String>| {
                for text in taken {
                    if let Some(count) = text.strip_prefix('-') {
                        seen += count.parse::<u64>().unwrap();
                    } else {
                        assert_eq!(text, seen.to_string(), "out of order or not told");
                        seen += 1;
                    }
                }
            };
            for (pushing, count) in steps {
                if pushing {
                    for _ in 0..count {
                        push(&s, &sent.to_string());
                        sent += 1;
                    }
                } else {
                    check(take(&s, count).unwrap());
                }
            }
            check(take_all(&s));
            prop_assert_eq!(seen, sent);
        }
    }
}
