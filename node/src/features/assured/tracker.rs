//! The assured messages of this node that are open: their outcome is not yet known for
//! every member.
//!
//! The node sends a message to each node that has members, under a sequence number of
//! its own. The other node reports the outcome; a silent one is asked from time to time.
//!
//! If a node has not seen the message and the link that took it is gone, the message is sent again
//! under the same number. So are the publisher's later messages that the node has not seen either.
//! Each message names its predecessor from the same publisher, and a node refuses a message whose
//! predecessor it lacks. This keeps the order without storing messages that arrive early.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Member, MemberId};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::control::{AssuredControl, MEMBERS_MAX as ASKED_MAX};
use super::node_delivery::{Destination, NodeDelivery};
use super::outcome::{AssuredOptions, MemberOutcome, Outcome, Outcomes};
use super::outcome_tracker::OutcomeTracker;
use super::pending::{AssuredMessage, PendingAssured, Predecessor};
use super::receiver::{MEMBERS_MAX, PeerReceiver};
use crate::core::broker::Broker;
use crate::core::broker::envelope::{AssuredHeader, MemberIdBytes, Recipients};
use crate::core::mailbox::publisher_id::PublisherId;
use crate::core::registry::SessionId;
use crate::core::routing::peer_handle::PeerHandle;
use crate::features::broadcast_error::BroadcastError;

/// The open messages of a node: up to [`OPEN_PER_SESSION_MAX`] of a session, and [`MEMBERS_MAX`] members in all.
/// Each is charged to its publisher's account, with its bytes. Any more are refused.
#[derive(Debug)]
pub(crate) struct AssuredTracker {
    state: Mutex<State>,
    broker: Arc<Broker>,
    /// Wakes the task that asks for outcomes and sends messages again.
    added: Notify,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    /// In the order in which they were published.
    open: BTreeMap<u64, PendingAssured>,
    sequences: HashMap<NodeId, PeerSequence>,
}

/// The messages that are sent to one node.
#[derive(Debug, Default)]
struct PeerSequence {
    run: Incarnation,
    /// The next sequence number. It does not restart with a new incarnation of the
    /// node, because a frame that was sent to one incarnation may reach the next.
    next: u64,
    /// For this incarnation: the open message of each sequence number, and the node's
    /// index in its outcomes.
    open: BTreeMap<u64, (u64, usize)>,
}

/// A message that was accepted.
pub(crate) struct Accepted {
    pub(crate) id: u64,
    pub(crate) members: usize,
    pub(crate) done: oneshot::Receiver<Outcomes>,
    /// The receiver and the number with which to deliver it to members on this node, if
    /// there are any.
    pub(crate) here: Option<(Arc<PeerReceiver>, AssuredHeader)>,
}

impl AssuredTracker {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        Self {
            state: Mutex::default(),
            broker,
            added: Notify::new(),
        }
    }

    /// Accepts a message for these members and sends it to the peers that have some.
    /// `to` finds a node by name, and `send` returns whether the lane took the message.
    pub(crate) fn begin(
        &self,
        assured: AssuredMessage,
        options: AssuredOptions,
        members: Vec<Member>,
        to: impl Fn(&NodeId) -> Option<Destination>,
        mut send: impl FnMut(&PeerHandle, Recipients) -> bool,
    ) -> Result<Accepted, BroadcastError> {
        let now = Instant::now();
        let session = assured.publisher.session;
        let members = members.into_iter().map(|member| MemberOutcome {
            node: member.node,
            member: member.member,
            agent: member.agent,
            outcome: Outcome::TimedOut,
        });
        let (sender, done) = oneshot::channel();
        let mut open = PendingAssured {
            assured,
            wait_for: options.wait_for,
            deadline: now + options.timeout.get(),
            outcomes: OutcomeTracker::new(options.wait_for, members.collect()),
            deliveries: Vec::new(),
            done: sender,
        };
        let members = open.outcomes.len();
        let mut state = self.state.lock();
        state.admit(&open)?;
        state.last += 1;
        let id = state.last;
        let nodes: Vec<NodeId> = open.outcomes.nodes().cloned().collect();
        let mut here = None;
        for (at, node) in nodes.iter().enumerate() {
            let Some(to) = to(node) else {
                open.outcomes.record_lost(at);
                open.deliveries.push(None);
                continue;
            };
            let (number, before) = state.number(node, &to, session, (id, at));
            let over = to.carrier(session.number());
            let mut delivery = NodeDelivery::new(to.clone(), number, over, now);
            match (to, before) {
                // The caller delivers it, after the publisher's earlier messages.
                (Destination::Local(from), _) => {
                    here = Some((from, open.header(number, None, now)))
                }
                // It is sent after its predecessor, which is not sent yet.
                (Destination::Peer(_), Some((_, Some(due)))) => delivery.put_off(due),
                (Destination::Peer(remote), _) => {
                    let after = before.map(|(number, _)| number);
                    let recipients = open.recipients(node, open.header(number, after, now));
                    delivery.sent(send(&remote, recipients), over, now);
                    self.broker.counters.traffic().sent_remote.add(1);
                }
            }
            open.deliveries.push(Some(delivery));
        }
        open.assured.budget.take(open.cost());
        let is_settled = open.outcomes.is_settled();
        state.open.insert(id, open);
        if is_settled {
            state.close(id, now);
        }
        drop(state);
        self.added.notify_one();
        Ok(Accepted {
            id,
            members,
            done,
            here,
        })
    }

    /// Handles what this incarnation of a node reports about an assured message from here.
    pub(crate) fn handle(&self, (node, run): (&NodeId, Incarnation), control: &AssuredControl) {
        let (AssuredControl::Report { number, .. } | AssuredControl::Unseen { number }) = control
        else {
            // The other control messages are for the receiving side.
            return;
        };
        let mut state = self.state.lock();
        let sequence = state
            .sequences
            .get(node)
            .filter(|sequence| sequence.run == run);
        let place = sequence
            .and_then(|sequence| sequence.open.get(number))
            .copied();
        if let Some((id, at)) = place
            && let Some(open) = state.open.get_mut(&id)
            && let Some(Some(delivery)) = open.deliveries.get_mut(at)
        {
            let AssuredControl::Report { statuses, .. } = control else {
                let carrier = delivery.to.carrier(open.assured.publisher.session.number());
                return delivery.handle_unseen(carrier, Instant::now());
            };
            delivery.seen = true;
            for (member, status) in statuses {
                let member = MemberId::from_bytes(*member);
                open.outcomes.record(at, member, *status);
            }
            if open.outcomes.is_settled() {
                state.close(id, Instant::now());
            }
        }
    }

    /// Drops the numbering of an incarnation that has left, and whose messages are [given up](Self::node_lost).
    pub(crate) fn node_left(&self, node: &NodeId, run: Incarnation) {
        let sequences = &mut self.state.lock().sequences;
        if sequences
            .get(node)
            .is_some_and(|sequence| sequence.run == run)
        {
            sequences.remove(node);
        }
    }

    /// Gives up the messages to an incarnation of a node that is gone.
    pub(crate) fn node_lost(&self, node: &NodeId, run: Incarnation) {
        let mut state = self.state.lock();
        let sequence = state.sequences.get_mut(node);
        let Some(sequence) = sequence.filter(|sequence| sequence.run == run) else {
            return;
        };
        for (id, at) in std::mem::take(&mut sequence.open).into_values() {
            let Some(open) = state.open.get_mut(&id) else {
                continue;
            };
            open.outcomes.record_lost(at);
            open.deliveries[at] = None;
            if open.outcomes.is_settled() {
                state.close(id, Instant::now());
            }
        }
    }

    /// Closes a message, if it is open, because nobody waits for it. It is not sent
    /// again, and what is known now is its final outcome.
    pub(crate) fn close(&self, id: u64) {
        self.state.lock().close(id, Instant::now());
    }

    /// Asks for the outcomes of open messages and sends lost ones again, for as long as
    /// the node runs.
    pub(crate) async fn retry_loop(self: Arc<Self>) {
        loop {
            if self.state.lock().open.is_empty() {
                self.added.notified().await;
            }
            let questions = self.state.lock().retry(Instant::now(), &self.broker);
            for (from, number, members) in questions {
                from.answer(Incarnation::default(), number, members);
            }
            sleep(PACE).await;
        }
    }
}

impl State {
    /// Checks that there is room for one more message.
    fn admit(&self, new: &PendingAssured) -> Result<(), BroadcastError> {
        let session = new.assured.publisher.session;
        let of_session = self.open.values();
        let of_session = of_session.filter(|open| open.assured.publisher.session == session);
        if of_session.clone().count() >= OPEN_PER_SESSION_MAX {
            return Err(BroadcastError::TooManyAssured {
                max: OPEN_PER_SESSION_MAX,
            });
        }
        let members = new.outcomes.len();
        let others = self.open.values().map(|open| open.outcomes.len());
        if others.sum::<usize>() + members > MEMBERS_MAX {
            let max = MEMBERS_MAX;
            return Err(BroadcastError::TooManyMembers { members, max });
        }
        if !new
            .assured
            .budget
            .admits(of_session.map(PendingAssured::cost).sum(), new.cost())
        {
            return Err(BroadcastError::NoRoom);
        }
        Ok(())
    }

    /// Assigns the next sequence number at a node. Also returns the number of the
    /// publisher's previous message if the node has not confirmed it, and when that one
    /// is due if it is not sent yet.
    fn number(
        &mut self,
        node: &NodeId,
        to: &Destination,
        session: SessionId,
        place: (u64, usize),
    ) -> (u64, Option<(u64, Option<Instant>)>) {
        let run = match to {
            Destination::Local(_) => Incarnation::default(),
            Destination::Peer(remote) => remote.incarnation,
        };
        let sequence = self.sequences.entry(node.clone()).or_default();
        if sequence.run != run {
            sequence.run = run;
            sequence.open = BTreeMap::new();
        }
        let before = sequence.open.iter().rev().find_map(|(number, (id, at))| {
            let open = self.open.get(id)?;
            let delivery = open.deliveries.get(*at)?.as_ref()?;
            let is_awaited = open.assured.publisher.session == session && !delivery.seen;
            is_awaited.then(|| (*number, delivery.due()))
        });
        let number = sequence.next;
        sequence.next += 1;
        sequence.open.insert(number, place);
        (number, before)
    }

    fn close(&mut self, id: u64, now: Instant) {
        let Some(open) = self.open.remove(&id) else {
            return;
        };
        let session = open.assured.publisher.session;
        open.assured.budget.give_back(open.cost());
        for (node, delivery) in open.outcomes.nodes().zip(&open.deliveries) {
            let Some(delivery) = delivery else {
                continue;
            };
            let number = delivery.number;
            match &delivery.to {
                Destination::Local(from) => from.settled(Incarnation::default(), number),
                Destination::Peer(remote) => remote
                    .peer
                    .assure(AssuredControl::Settled { number }.encode()),
            }
            if let Some(sequence) = self.sequences.get_mut(node) {
                sequence.open.remove(&number);
            }
            if !delivery.seen {
                self.release(node, session, number, now);
            }
        }
        // The receiver may be dropped already.
        let _ = open.done.send(open.outcomes.close());
    }

    /// Makes the publisher's later messages to a node due at once. The node may have
    /// refused them because it lacked this one.
    fn release(&mut self, node: &NodeId, session: SessionId, number: u64, now: Instant) {
        let Some(sequence) = self.sequences.get(node) else {
            return;
        };
        for (id, at) in sequence.open.range(number..).map(|(_, place)| place) {
            if let Some(open) = self.open.get_mut(id)
                && open.assured.publisher.session == session
                && let Some(Some(delivery)) = open.deliveries.get_mut(*at)
                && !delivery.seen
            {
                delivery.put_off(now);
            }
        }
    }

    /// Sends what is due and asks the nodes that have not reported. Returns the
    /// questions for this node itself.
    fn retry(
        &mut self,
        now: Instant,
        broker: &Broker,
    ) -> Vec<(Arc<PeerReceiver>, u64, Vec<MemberIdBytes>)> {
        let over = self.open.iter().filter(|(_, open)| open.deadline <= now);
        let over: Vec<u64> = over.map(|(id, _)| *id).collect();
        over.into_iter().for_each(|id| self.close(id, now));
        let mut questions = Vec::new();
        let mut before: HashMap<PublisherId, Predecessor> = HashMap::new();
        for open in self.open.values_mut() {
            let mut deliveries = std::mem::take(&mut open.deliveries);
            for (at, delivery) in deliveries.iter_mut().enumerate() {
                let Some(delivery) = delivery.as_mut().filter(|_| open.outcomes.is_open(at)) else {
                    continue;
                };
                if let Destination::Peer(remote) = delivery.to.clone()
                    && !delivery.seen
                {
                    let publisher = open.assured.publisher.session.number();
                    let source = PublisherId::remote(&remote.peer, publisher);
                    let next = open.send_again(delivery, &remote, before.get(&source), now, broker);
                    before.insert(source, next);
                }
                let carrier = delivery.to.carrier(open.assured.publisher.session.number());
                if delivery.should_ask(carrier, now) {
                    let members = open.outcomes.due(at, ASKED_MAX).into_iter();
                    let members: Vec<MemberIdBytes> = members.map(MemberId::to_bytes).collect();
                    let number = delivery.number;
                    match &delivery.to {
                        Destination::Local(from) => {
                            questions.push((Arc::clone(from), number, members))
                        }
                        Destination::Peer(remote) => {
                            let ask = AssuredControl::Ask { number, members };
                            remote.peer.assure(ask.encode());
                        }
                    }
                }
            }
            open.deliveries = deliveries;
        }
        questions
    }
}

/// The number of messages that one session may have open.
pub(crate) const OPEN_PER_SESSION_MAX: usize = 256;
/// The interval between two passes over the open messages.
const PACE: Duration = Duration::from_millis(50);
