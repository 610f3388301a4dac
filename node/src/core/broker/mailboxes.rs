use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_membership::Topic;
use tokio::sync::mpsc;

use super::parcels;
use super::publisher::Publisher;
use super::receipt::Dispatch;
use crate::core::flow::backpressure::QueueFill;
use crate::core::mailbox::publisher_id::PublisherId;
use crate::core::mailbox::{Mailbox, PushOutcome, Subscriber};
use crate::core::message::Message;
use crate::core::registry::SessionId;
use crate::core::routing::routes::Matching;
use crate::core::stats::Counters;

/// Puts messages into the mailboxes of this node, and counts the outcomes.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    pub(crate) counters: Arc<Counters>,
    /// The sessions for which a task of the node has something to do.
    tasks: mpsc::UnboundedSender<SessionTask>,
}

/// Work for a session that the broker leaves to a task of the node.
#[derive(Debug)]
pub(crate) enum SessionTask {
    /// End the session, because its mailbox has overflowed, or its agent has moved to another node.
    CutOff(SessionId),
    /// Hand over the undelivered messages of the session, because its inbox was dropped.
    InboxDropped(SessionId),
}

/// One or more messages on one topic, to put into mailboxes.
#[derive(Clone, Copy)]
pub(crate) struct Arrival<'a> {
    source: PublisherId,
    /// The publisher, if it is on this node.
    publisher: Option<Publisher>,
    pub(crate) messages: &'a [Arc<Message>],
    /// Whether a single message may wait in a [parcel](parcels).
    pub(super) may_gather: bool,
    /// For each mailbox that gets the messages, the number of other mailboxes that get them too.
    siblings: usize,
}

impl Mailboxes {
    /// Also returns the queue of the work that is left to a task.
    pub(crate) fn new(counters: Arc<Counters>) -> (Self, mpsc::UnboundedReceiver<SessionTask>) {
        #[expect(
            clippy::disallowed_methods,
            reason = "each kind of work occurs once for a session, or for each of its attempts"
        )]
        let (tasks, to_do) = mpsc::unbounded_channel();
        (Self { counters, tasks }, to_do)
    }

    pub(crate) fn cut_off(&self, session: SessionId) {
        // Fails only when the node has stopped, and its sessions with it.
        let _ = self.tasks.send(SessionTask::CutOff(session));
    }

    /// Tells the task that a session's inbox was dropped with messages that other members of queue
    /// groups can receive.
    pub(crate) fn inbox_dropped(&self, session: SessionId) {
        // Fails only when the node has stopped, and its sessions with it.
        let _ = self.tasks.send(SessionTask::InboxDropped(session));
    }

    /// Puts messages into the mailboxes of these subscribers, and passes the outcomes to `pushed`.
    #[inline]
    pub(crate) fn push<'s>(
        &self,
        arrival: &Arrival<'_>,
        subscribers: impl Iterator<Item = &'s Arc<Subscriber>>,
        mut pushed: impl FnMut(&Arc<Subscriber>, PushOutcome),
        dispatch: &mut Dispatch,
    ) {
        let (source, messages) = (arrival.source, arrival.messages);
        let gathers = arrival.may_gather && messages.len() == 1 && parcels::count_message();
        if !arrival.may_gather || messages.len() > 1 {
            parcels::deliver_all();
        }
        let siblings = arrival.siblings;
        let mut sent = 0;
        for subscriber in subscribers {
            let mailbox = &subscriber.mailbox;
            let mut settle = |outcome, count| {
                pushed(subscriber, outcome);
                if !matches!(outcome, PushOutcome::Closed | PushOutcome::Denied) {
                    sent += count;
                }
                self.settle(subscriber, outcome, count, dispatch);
            };
            if !subscriber.may_receive(arrival.topic()) {
                settle(PushOutcome::Denied, messages.len());
            } else if gathers && parcels::add(source, subscriber, &messages[0], &self.counters) {
                settle(PushOutcome::Kept, 1);
            } else if arrival.drops_for(mailbox) {
                messages
                    .iter()
                    .for_each(|_| settle(mailbox.refuse(source), 1));
            } else if messages.len() > 1
                && let Some(outcome) =
                    mailbox.offer(source, subscriber, messages, QueueFill::High, siblings)
            {
                settle(outcome, messages.len());
            } else {
                for message in messages {
                    settle(mailbox.push(source, subscriber, message, siblings), 1);
                }
            }
        }
        self.counters.traffic().sent_local.add(sent as u64);
    }

    /// Puts messages into the mailbox of the first of these subscribers that has room for all.
    /// Mailboxes over a quarter full come last. Returns false if none has room; nothing has
    /// changed then.
    pub(crate) fn push_to_one<'s>(
        &self,
        arrival: &Arrival<'_>,
        subscribers: impl Iterator<Item = &'s Arc<Subscriber>> + Clone,
        dispatch: &mut Dispatch,
    ) -> bool {
        let (source, messages) = (arrival.source, arrival.messages);
        parcels::deliver_all();
        let first = subscribers.clone().take(SPARED_MAX);
        let first = first.map(|subscriber| (subscriber, QueueFill::Low));
        let all = subscribers.map(|subscriber| (subscriber, QueueFill::High));
        for (subscriber, fill_max) in first.chain(all) {
            let mailbox = &subscriber.mailbox;
            if !subscriber.may_receive(arrival.topic()) || arrival.drops_for(mailbox) {
                continue;
            }
            if let Some(outcome) = mailbox.offer(source, subscriber, messages, fill_max, 0) {
                self.settle(subscriber, outcome, messages.len(), dispatch);
                let sent = &self.counters.traffic().sent_local;
                sent.add(messages.len() as u64);
                return true;
            }
        }
        false
    }

    /// Puts messages into a mailbox that has [promised](Mailbox::push_promised) room. Returns false
    /// if it is closed.
    pub(crate) fn push_promised(
        &self,
        arrival: &Arrival<'_>,
        subscriber: &Arc<Subscriber>,
        dispatch: &mut Dispatch,
    ) -> bool {
        let (source, messages) = (arrival.source, arrival.messages);
        parcels::deliver_all();
        let outcome = subscriber
            .mailbox
            .push_promised(source, subscriber, messages);
        if outcome == PushOutcome::Closed {
            return false;
        }
        self.settle(subscriber, outcome, messages.len(), dispatch);
        let sent = &self.counters.traffic().sent_local;
        sent.add(messages.len() as u64);
        true
    }

    /// Counts the outcome of `count` messages, and leaves a session that was cut off to the task.
    /// Only single messages cause losses.
    fn settle(
        &self,
        subscriber: &Subscriber,
        outcome: PushOutcome,
        count: usize,
        dispatch: &mut Dispatch,
    ) {
        let (receipt, counters) = (&mut dispatch.receipt, &self.counters);
        match outcome {
            PushOutcome::Kept | PushOutcome::KeptWithBackpressure => receipt.local += count,
            PushOutcome::KeptLosing(lost) => {
                receipt.local += 1;
                counters.dropped_mailbox_full.fetch_add(lost, Relaxed);
            }
            PushOutcome::Lost { .. } => {
                receipt.dropped += 1;
                counters.dropped_mailbox_full.fetch_add(1, Relaxed);
            }
            PushOutcome::CutOff(lost) => {
                receipt.dropped += 1;
                counters.dropped_slow_subscriber.fetch_add(lost, Relaxed);
                self.cut_off(subscriber.session);
            }
            PushOutcome::Closed | PushOutcome::Denied => {}
        }
        if let PushOutcome::KeptWithBackpressure | PushOutcome::Lost { backpressure: true } =
            outcome
        {
            dispatch.full_queues.push(subscriber.mailbox.clone());
        }
    }
}

impl<'a> Arrival<'a> {
    pub(crate) fn topic(&self) -> &'a Topic {
        &self.messages[0].topic
    }

    /// Returns the arrival of some of the messages.
    pub(crate) fn of<'m>(&self, messages: &'m [Arc<Message>]) -> Arrival<'m> {
        Arrival { messages, ..*self }
    }

    /// Notes that the messages go to all matching subscribers, which draw on the budget together.
    pub(crate) fn for_all(self, matching: &Matching<'_>) -> Self {
        let siblings = matching.local().count().saturating_sub(1);
        Self { siblings, ..self }
    }

    /// Whether the publisher drops the message because this mailbox applies backpressure.
    fn drops_for(&self, mailbox: &Mailbox) -> bool {
        self.publisher
            .is_some_and(|publisher| publisher.drops_for(mailbox))
    }

    pub(crate) fn local(publisher: Publisher, messages: &'a [Arc<Message>]) -> Self {
        Self {
            source: PublisherId::local(publisher.session),
            publisher: Some(publisher),
            messages,
            may_gather: publisher.may_gather,
            siblings: 0,
        }
    }

    pub(crate) fn remote(source: PublisherId, messages: &'a [Arc<Message>]) -> Self {
        Self {
            source,
            publisher: None,
            messages,
            may_gather: false,
            siblings: 0,
        }
    }
}

/// The most members of a queue group that are skipped because their mailboxes are over a quarter
/// full.
const SPARED_MAX: usize = 8;

pub(crate) fn ignore(_: &Arc<Subscriber>, _: PushOutcome) {}
