//! Delivers messages to the mailboxes of this node and to the links of peers that have subscribers.
//!
//! Delivery is a direct call on the publisher's own thread. It takes no lock on the routes and
//! never waits. The broker never forwards a peer's message to another node, except when this node
//! has no member left of the queue group that the message is for.

mod answers;
pub(crate) mod batch_limit;
pub(crate) mod envelope;
mod groups;
pub(crate) mod incoming;
pub(crate) mod mailboxes;
mod outgoing;
pub(crate) mod parcels;
pub(crate) mod publisher;
pub(crate) mod receipt;

use std::slice;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Scope, Topic};
use tidings_transport::Peer;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::envelope::Recipients;
use self::mailboxes::{Arrival, Mailboxes, SessionTask, ignore};
use self::outgoing::Outgoing;
use self::publisher::Publisher;
use self::receipt::{Dispatch, Receipt};
use crate::core::flow::congestion::Congestion;
use crate::core::flow::credit_gate::CreditGate;
use crate::core::mailbox::Subscriber;
use crate::core::message::Message;
use crate::core::message::batch::Batch;
use crate::core::registry::SessionId;
use crate::core::routing::inbox_locations::InboxLocations;
use crate::core::routing::peer_handle::PeerHandle;
use crate::core::routing::queue_groups::ChosenPeers;
use crate::core::routing::routes::{Matching, Routes};
use crate::core::routing::scopes::{HeldRoutes, Scopes};
use crate::core::stats::Counters;

/// The broker of a node. It sends a peer one frame of each message, however
/// many members the peer has.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) node: NodeId,
    pub(crate) scopes: Arc<Scopes>,
    /// The peers that are live or held. The members of a peer leave the routes before it leaves this map.
    pub(crate) remotes: papaya::HashMap<NodeId, Arc<PeerHandle>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) credit_gate: Arc<CreditGate>,
    pub(crate) mailboxes: Mailboxes,
    /// The number of the last change of a subscription. Frames that are sent for any session follow it.
    last_change: AtomicU64,
    /// The largest window that each publisher gets to each peer.
    window_bytes: usize,
    /// The nodes on which the reply inboxes of other nodes live.
    inbox_locations: InboxLocations,
    /// The peers that have sent a request, so that an answer reaches them before the view shows
    /// them. An entry stays until its peer has departed.
    askers: papaya::HashMap<NodeId, Arc<Peer>>,
}

/// How far a broadcast goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// To the subscribers on this node.
    ThisNode,
    /// To the subscribers on all nodes.
    Everywhere,
    /// To the subscribers on all nodes, and also to the peers that have none.
    EveryNode,
}

impl Broker {
    /// Creates the broker of this node, and the queue of the work that it leaves to a task.
    pub(crate) fn new(
        node: NodeId,
        credit_gate: CreditGate,
        window_bytes: usize,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<SessionTask>) {
        let counters = Arc::<Counters>::default();
        let (mailboxes, session_tasks) = Mailboxes::new(Arc::clone(&counters));
        let broker = Self {
            node,
            last_change: AtomicU64::new(0),
            window_bytes,
            scopes: Arc::default(),
            remotes: papaya::HashMap::new(),
            counters,
            credit_gate: Arc::new(credit_gate),
            mailboxes,
            inbox_locations: InboxLocations::default(),
            askers: papaya::HashMap::new(),
        };
        (Arc::new(broker), session_tasks)
    }

    /// Returns the routes of a scope, to change them or to publish to them.
    pub(crate) fn routes(&self, scope: &Scope) -> HeldRoutes {
        self.scopes.hold(scope)
    }

    pub(crate) fn record_change(&self, number: u64) {
        self.last_change.fetch_max(number, SeqCst);
    }

    /// Keeps the later frames of a publisher that sends for all sessions from overtaking any subscription.
    pub(crate) fn order_after_all_changes(&self, peer: &Peer, publisher: u64) {
        peer.order_after(publisher, self.last_change.load(SeqCst));
    }

    /// Returns the live peer of this name.
    pub(crate) fn remote(&self, node: &NodeId) -> Option<Arc<PeerHandle>> {
        self.routed_peer(node).filter(|remote| !remote.is_held())
    }

    /// Returns the peer of this name if it is live or held.
    pub(crate) fn routed_peer(&self, node: &NodeId) -> Option<Arc<PeerHandle>> {
        self.remotes.pin().get(node).map(Arc::clone)
    }

    pub(crate) fn is_live_or_held(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.routed_peer(node)
            .is_some_and(|peer| peer.incarnation == incarnation)
    }

    pub(crate) fn add_peer(&self, peer: Arc<Peer>, incarnation: Incarnation) {
        let remote = Arc::new(PeerHandle::new(peer, incarnation, self.window_bytes));
        self.remotes.pin().insert(remote.node.clone(), remote);
    }

    pub(crate) fn forget_peer(&self, node: &NodeId) {
        let guard = self.remotes.guard();
        if let Some(remote) = self.remotes.remove(node, &guard) {
            remote.record_gone();
        }
        // Otherwise the map frees its large handles only once this thread has removed 32 of them.
        papaya::Guard::flush(&guard);
        self.askers.pin().retain(|_, peer| !peer.has_departed());
    }

    pub(crate) fn forget_publisher(&self, session: SessionId) {
        for remote in self.remotes.pin().values() {
            remote.forget_publisher(session);
        }
    }

    /// Delivers a batch to all `matching` subscribers within reach. A batch of several messages must
    /// be within the [limit](batch_limit::BatchLimit).
    pub(crate) fn broadcast(
        &self,
        (routes, matching): (&Routes, &Matching<'_>),
        publisher: Publisher,
        reach: Reach,
        batch: &Batch<'_>,
        dispatch: &mut Dispatch,
    ) {
        let started = self.counters.traffic().start(batch.len());
        if matching.has_local() {
            let arrival = Arrival::local(publisher, batch.messages()).for_all(matching);
            let here = matching.local();
            let here = here.filter(|subscriber| !publisher.skips(subscriber.session));
            self.mailboxes.push(&arrival, here, ignore, dispatch);
        }
        let mut chosen = ChosenPeers::default();
        if matching.has_groups() {
            chosen = self.serve_groups(matching, publisher, reach, batch, dispatch);
        }
        let topic = &batch.first.topic;
        let has_peers = || matching.peers().next().is_some() || !chosen.0.is_empty();
        let may_be_answer = reach == Reach::Everywhere && self.inbox_locations.may_know(topic);
        if may_be_answer || reach == Reach::EveryNode || (reach != Reach::ThisNode && has_peers()) {
            let mut outgoing = self.outgoing(routes, publisher, Recipients::Topic, batch);
            if reach == Reach::EveryNode {
                self.send_to_other_peers(matching, &chosen, &mut outgoing, dispatch);
            }
            if may_be_answer {
                self.send_answer(routes, matching, &chosen, &mut outgoing, dispatch);
            }
            self.send(matching, |_| true, chosen, &mut outgoing, dispatch);
        }
        self.finish(publisher, batch.len(), dispatch, started);
    }

    /// Returns the peers that a broadcast on this topic may go to, some of them perhaps twice.
    pub(crate) fn peers_for(&self, routes: &Routes, topic: &Topic) -> Vec<Arc<PeerHandle>> {
        let reader = routes.read();
        let matching = reader.matching(topic);
        let mut peers: Vec<_> = matching.peers().cloned().collect();
        for group in matching.groups() {
            peers.extend(group.peers().cloned());
        }
        if self.inbox_locations.may_know(topic) {
            peers.extend(self.askers_of(routes, &matching, topic).0);
        }
        peers
    }

    /// Delivers a message to the chosen subscribers of its topic on this node.
    pub(crate) fn send_to_chosen(
        &self,
        routes: &Routes,
        publisher: Publisher,
        is_chosen: impl Fn(&Subscriber) -> bool,
        message: &Arc<Message>,
    ) -> Dispatch {
        let started = self.counters.traffic().start(1);
        let mut dispatch = Dispatch::default();
        let reader = routes.read();
        let matching = reader.matching(&message.topic);
        let arrival = Arrival::local(publisher, slice::from_ref(message));
        let here = matching
            .all_local()
            .filter(|subscriber| is_chosen(subscriber));
        self.mailboxes.push(&arrival, here, ignore, &mut dispatch);
        self.finish(publisher, 1, &mut dispatch, started);
        dispatch
    }

    /// Delivers a message to these recipients on one peer, even if this node knows of none there.
    pub(crate) fn send_to_peer(
        &self,
        routes: &Routes,
        publisher: Publisher,
        remote: &PeerHandle,
        recipients: Recipients,
        message: &Arc<Message>,
    ) -> Dispatch {
        let started = self.counters.traffic().start(1);
        let mut dispatch = Dispatch::default();
        let batch = Batch::single(message);
        let mut outgoing = self.outgoing(routes, publisher, recipients, &batch);
        outgoing.send(remote, &mut dispatch);
        self.finish(publisher, 1, &mut dispatch, started);
        dispatch
    }

    /// Prepares a batch for peers.
    pub(crate) fn outgoing<'a>(
        &'a self,
        routes: &'a Routes,
        publisher: Publisher,
        recipients: Recipients,
        batch: &'a Batch<'a>,
    ) -> Outgoing<'a> {
        Outgoing {
            publisher,
            recipients,
            scope: &routes.scope,
            inbox_location: self.inbox_location(routes, batch.first),
            batch,
            header: None,
        }
    }

    /// Counts messages that were handed to their recipients, and decides whether their publisher
    /// should wait before the next one.
    #[inline(always)]
    pub(crate) fn finish(
        &self,
        publisher: Publisher,
        messages: usize,
        dispatch: &mut Dispatch,
        started: Option<Instant>,
    ) {
        if publisher.congestion == Congestion::Drop {
            dispatch.full_queues.clear();
        }
        dispatch.receipt.must_wait = !dispatch.full_queues.is_empty();
        let Receipt {
            local, nodes, held, ..
        } = dispatch.receipt;
        let traffic = self.counters.traffic();
        if dispatch.peers > 0 {
            traffic.sent_remote.add(dispatch.peers);
        }
        traffic.finish(started, messages, local + nodes + held);
    }

    /// Sends a message to all `wanted` peers that have subscribers, and to those that were
    /// chosen for queue groups.
    pub(crate) fn send(
        &self,
        matching: &Matching<'_>,
        wanted: impl Fn(&PeerHandle) -> bool,
        mut chosen: ChosenPeers,
        outgoing: &mut Outgoing<'_>,
        dispatch: &mut Dispatch,
    ) {
        let peers = matching.peers().filter(|peer| wanted(peer));
        let mut send = |remote: &Arc<PeerHandle>| match chosen.take(remote) {
            None => outgoing.send(remote, dispatch),
            Some(queues) => outgoing.send_to_queues(remote, queues, dispatch),
        };
        if matching.is_single() {
            peers.for_each(send);
        } else {
            let mut once: Vec<&Arc<PeerHandle>> = peers.collect();
            once.sort_unstable_by(|a, b| a.node.cmp(&b.node));
            once.dedup_by(|a, b| a.node == b.node);
            once.into_iter().for_each(&mut send);
        }
        for (remote, queues) in chosen.0 {
            outgoing.send_to_queues(&remote, queues, dispatch);
        }
    }

    /// Sends a message to the peers that have no subscriber for it. The receipt leaves them out,
    /// because it tells the publisher whether anybody listens.
    #[cold]
    fn send_to_other_peers(
        &self,
        matching: &Matching<'_>,
        chosen: &ChosenPeers,
        outgoing: &mut Outgoing<'_>,
        dispatch: &mut Dispatch,
    ) {
        let mut subscribed: Vec<_> = matching.peers().map(|remote| &remote.node).collect();
        subscribed.sort_unstable();
        let Receipt { nodes, held, .. } = dispatch.receipt;
        for remote in self.remotes.pin().values() {
            if subscribed.binary_search(&&remote.node).is_err() && !chosen.has(remote) {
                outgoing.send(remote, dispatch);
            }
        }
        dispatch.receipt.nodes = nodes;
        dispatch.receipt.held = held;
    }
}
