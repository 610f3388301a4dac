//! Connects assured messages with the broker: sends them, receives them, and passes their control
//! messages to the side that they concern.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tidings_bounds::accounts::Charge;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Member, MemberId, View};
use tidings_transport::{Budget, Peer, Violation};

use super::control::AssuredControl;
use super::ended_members::EndedMembers;
use super::node_delivery::Destination;
use super::outcome::AssuredOptions;
use super::pending::AssuredMessage;
use super::receiver::PeerReceiver;
use super::tracker::{Accepted, AssuredTracker};
use crate::core::broker::Broker;
use crate::core::broker::envelope::{CHOSEN_MAX, Recipients};
use crate::core::broker::incoming::Incoming;
use crate::core::broker::mailboxes::{Arrival, ignore};
use crate::core::broker::publisher::Publisher;
use crate::core::broker::receipt::Dispatch;
use crate::core::mailbox::Subscriber;
use crate::core::mailbox::publisher_id::PublisherId;
use crate::core::message::Message;
use crate::core::message::batch::Batch;
use crate::core::routing::peer_handle::PeerHandle;
use crate::core::routing::queue_groups::{ChosenPeers, one_of_each};
use crate::core::routing::routes::{Matching, Routes};
use crate::features::broadcast_error::BroadcastError;

/// The assured messages that this node has published or received.
#[derive(Debug)]
pub(crate) struct AssuredMessages {
    broker: Arc<Broker>,
    /// The open messages of this node's sessions.
    pub(crate) tracker: Arc<AssuredTracker>,
    /// The messages that this node's sessions have published to members on this node.
    from_here: Arc<PeerReceiver>,
    from_peers: Mutex<HashMap<NodeId, FromPeer>>,
    pub(crate) ended_members: Arc<EndedMembers>,
}

/// A peer, and the messages that it has sent. It stays until the peer has departed.
type FromPeer = (Arc<Peer>, Arc<PeerReceiver>);

impl AssuredMessages {
    pub(crate) fn new(broker: &Arc<Broker>) -> Self {
        let counters = &broker.counters;
        let ended_members = Arc::<EndedMembers>::default();
        let tracker = Arc::new(AssuredTracker::new(Arc::clone(broker)));
        let weak_tracker = Arc::downgrade(&tracker);
        let node = broker.node.clone();
        let report = move |report: &AssuredControl| {
            if let Some(tracker) = weak_tracker.upgrade() {
                tracker.handle((&node, Incarnation::default()), report);
            }
        };
        let from_here = PeerReceiver::new(Arc::clone(&ended_members), Arc::clone(counters), report);
        Self {
            broker: Arc::clone(broker),
            tracker,
            from_here: Arc::new(from_here),
            from_peers: Mutex::default(),
            ended_members,
        }
    }

    /// Sends a message to these members of the view, but to only one of each queue group, and
    /// tracks the outcome with each. The `held` members are reported as lost with their nodes.
    pub(crate) fn publish(
        &self,
        routes: &Routes,
        (publisher, charge, budget): (Publisher, Charge, Arc<Budget>),
        message: &Arc<Message>,
        options: AssuredOptions,
        (members, mut held): (Vec<Member>, Vec<Member>),
        view: &View,
    ) -> Result<(Accepted, Dispatch), BroadcastError> {
        let broker = &*self.broker;
        let started = broker.counters.traffic().start(1);
        let reader = routes.read();
        let matching = reader.matching(&message.topic);
        let (mut members, chosen) = self.choose(members, &matching)?;
        let nodes: HashSet<NodeId> = members.iter().map(|member| member.node.clone()).collect();
        let chosen_ids: HashSet<MemberId> = chosen.iter().map(|(_, member)| *member).collect();

        let mut groups: HashSet<_> = members
            .iter()
            .filter_map(|member| member.queue.clone())
            .collect();
        let mut new_groups = matching.groups();
        new_groups.retain(|group| !groups.contains(group.name));
        // A held member stands for its queue group only if no other member does.
        held.retain(|member| {
            member
                .queue
                .clone()
                .is_none_or(|queue| groups.insert(queue))
        });
        members.extend(held);

        let mut dispatch = Dispatch::default();
        let batch = Batch::single(message);
        let mut outgoing = broker.outgoing(routes, publisher, Recipients::Topic, &batch);
        let assured = AssuredMessage {
            publisher,
            scope: routes.scope.clone(),
            inbox_location: outgoing.inbox_location.clone(),
            message: Arc::clone(message),
            chosen,
            _charge: charge,
            budget,
        };
        let destination = |node: &NodeId| self.destination(node, view);
        let send = |remote: &PeerHandle, recipients: Recipients| {
            outgoing.send_as(remote, Some(&recipients), &mut dispatch)
        };
        let tracker = &self.tracker;
        let accepted = tracker.begin(assured, options, members, destination, send)?;
        // Held peers get the message too, and so do peers with members that the view does not show
        // yet. Nobody waits for their outcomes.
        let is_new = |remote: &PeerHandle| !nodes.contains(&remote.node);
        let none = ChosenPeers::default();
        broker.send(&matching, is_new, none, &mut outgoing, &mut dispatch);
        for group in new_groups {
            if let Some(remote) = group.peer(0, |_| true) {
                let queue = group.name.clone();
                dispatch.peers += 1;
                outgoing.send_as(
                    remote,
                    Some(&Recipients::Passed { queue, times: 0 }),
                    &mut dispatch,
                );
            }
        }

        let here = recipients(&matching, |member| chosen_ids.contains(member));
        let here = here.filter(|subscriber| !publisher.skips(subscriber.session));
        let mailboxes = &broker.mailboxes;
        match &accepted.here {
            Some((from, header)) => {
                from.receive(Incarnation::default(), header, |ticket, pushed| {
                    let messages = [Message::clone(message).with_ticket(ticket)];
                    let arrival = Arrival::local(publisher, &messages).for_all(&matching);
                    mailboxes.push(&arrival, here, pushed, &mut dispatch);
                })
            }
            None => {
                let arrival = Arrival::local(publisher, batch.messages()).for_all(&matching);
                mailboxes.push(&arrival, here, ignore, &mut dispatch);
            }
        }
        broker.finish(publisher, 1, &mut dispatch, started);
        Ok((accepted, dispatch))
    }

    /// Puts a peer's assured message into the mailboxes unless it has arrived before, and reports
    /// its outcomes to the peer.
    pub(crate) fn receive(
        &self,
        Incoming { from, envelope, .. }: Incoming<'_>,
        incarnation: Incarnation,
        matching: &Matching<'_>,
        dispatch: &mut Dispatch,
    ) {
        let Recipients::Assured { header, chosen } = &envelope.recipients else {
            return;
        };
        let source = PublisherId::remote(from, envelope.origin.publisher);
        let here = recipients(matching, |member| chosen.contains(member));
        let received = self.receiver_of(from);
        received.receive(incarnation, header, |ticket, pushed| {
            let messages = [envelope.message.with_ticket(ticket)];
            let arrival = Arrival::remote(source, &messages).for_all(matching);
            self.broker.mailboxes.push(&arrival, here, pushed, dispatch);
        });
    }

    pub(crate) fn control(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        message: &[u8],
    ) -> Result<(), Violation> {
        let received = || self.receiver_of(from);
        match AssuredControl::decode(message).map_err(Violation::new)? {
            AssuredControl::Ask { number, members } => {
                received().answer(incarnation, number, members);
            }
            AssuredControl::Settled { number } => received().settled(incarnation, number),
            report => self.tracker.handle((from.name(), incarnation), &report),
        }
        Ok(())
    }

    fn receiver_of(&self, peer: &Arc<Peer>) -> Arc<PeerReceiver> {
        let mut peers = self.from_peers.lock();
        if !peers.contains_key(peer.name()) {
            peers.retain(|_, (peer, _)| !peer.has_departed());
        }
        let (_, receiver) = peers.entry(peer.name().clone()).or_insert_with(|| {
            let ended_members = Arc::clone(&self.ended_members);
            let counters = Arc::clone(&self.broker.counters);
            let to = Arc::clone(peer);
            let send_report = move |report: &AssuredControl| to.assure(report.encode());
            let receiver = PeerReceiver::new(ended_members, counters, send_report);
            (Arc::clone(peer), Arc::new(receiver))
        });
        Arc::clone(receiver)
    }

    /// Chooses one member of each queue group, on a reachable node if possible. Returns all members
    /// that get the message, and the chosen ones among them.
    fn choose(
        &self,
        members: Vec<Member>,
        matching: &Matching<'_>,
    ) -> Result<Choice, BroadcastError> {
        let broker = &*self.broker;
        let is_linked = |remote: Arc<PeerHandle>| remote.peer.is_linked();
        let is_reachable =
            |node: &NodeId| *node == broker.node || broker.remote(node).is_some_and(is_linked);
        let (members, chosen) = one_of_each(members, &matching.groups(), is_reachable);
        let mut groups_by_peer = HashMap::<_, usize>::new();
        for (node, _) in chosen.iter().filter(|(node, _)| *node != broker.node) {
            *groups_by_peer.entry(node).or_default() += 1;
        }
        let groups = groups_by_peer.into_values().max().unwrap_or(0);
        if groups > CHOSEN_MAX {
            let max = CHOSEN_MAX;
            return Err(BroadcastError::TooManyGroups { groups, max });
        }
        Ok((members, chosen))
    }

    /// Returns where to send the message for the members that the view shows on this node. Another
    /// incarnation of the node does not have these members.
    fn destination(&self, node: &NodeId, view: &View) -> Option<Destination> {
        if *node == self.broker.node {
            return Some(Destination::Local(Arc::clone(&self.from_here)));
        }
        let remote = self.broker.remote(node)?;
        (view.run(node) == Some((remote.incarnation, true))).then_some(Destination::Peer(remote))
    }
}

type Choice = (Vec<Member>, Vec<(NodeId, MemberId)>);

/// Returns the subscribers on this node that are in no queue group, or were chosen for theirs.
fn recipients<'a>(
    matching: &'a Matching<'_>,
    is_chosen: impl Fn(&MemberId) -> bool,
) -> impl Iterator<Item = &'a Arc<Subscriber>> {
    let subscribers = matching.all_local();
    subscribers
        .filter(move |subscriber| subscriber.queue.is_none() || is_chosen(&subscriber.member))
}
