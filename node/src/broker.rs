//! Delivers messages to the mailboxes of this node and to the links of peers that have subscribers.
//!
//! Delivery is a direct call on the publisher's own thread. It takes no lock on the routes and
//! never waits. The broker never forwards a peer's message to another node, except when this node
//! has no member left of the queue group that the message is for.

mod answers;
pub(crate) mod batch_limit;
mod broadcast_assured;
pub(crate) mod envelope;
mod groups;
mod incoming;
mod kept;
pub(crate) mod outgoing;

use std::slice;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{MemberId, Scope};
use tidings_transport::{Budget, Peer};
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::envelope::Recipients;
use self::outgoing::{Outgoing, Publisher};
use crate::assured::control::AssuredControl;
use crate::assured::ended_members::EndedMembers;
use crate::assured::receiver::{AssuredReceiver, PeerReceiver};
use crate::assured::tracker::AssuredTracker;
use crate::batch::Batch;
use crate::changes::Changes;
use crate::flow::congestion::Congestion;
use crate::flow::credit_gate::CreditGate;
use crate::last_values::LastValues;
use crate::mailbox::Subscriber;
use crate::mailbox::local_delivery::{Arrival, LocalDelivery, SessionTask, ignore};
use crate::message::Message;
use crate::node::clock::Clock;
use crate::questions::question_server::PeerQuestion;
use crate::rates::Rates;
use crate::routing::inbox_locations::InboxLocations;
use crate::routing::peer_handle::PeerHandle;
use crate::routing::queue_groups::ChosenPeers;
use crate::routing::routes::{Matching, Routes};
use crate::routing::scopes::{HeldRoutes, Scopes};
use crate::session::receipt::{Dispatch, Receipt};
use crate::session::registry::SessionId;
use crate::spans::Tracer;
use crate::stats::counters::Counters;

/// The broker of a node. It sends a peer one frame of each message, however
/// many members the peer has.
#[derive(Debug)]
pub(crate) struct Broker {
    node: NodeId,
    scopes: Arc<Scopes>,
    /// The peers that are live or held. The members of a peer leave the routes before it leaves this map.
    pub(crate) remotes: papaya::HashMap<NodeId, Arc<PeerHandle>>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) credit_gate: Arc<CreditGate>,
    /// The open assured messages of this node's sessions.
    pub(crate) assured_tracker: Arc<AssuredTracker>,
    /// The assured messages that this node's sessions have published to members on this node.
    local_receiver: Arc<PeerReceiver>,
    /// The assured messages of peers.
    assured_receiver: AssuredReceiver,
    /// Recent members whose sessions have ended.
    pub(crate) ended_members: Arc<EndedMembers>,
    pub(crate) mailboxes: LocalDelivery,
    /// The number of sessions that want to know the senders of messages.
    pub(crate) sender_askers: AtomicUsize,
    /// The changes of MCP servers that were published here.
    pub(crate) changes: Arc<Changes>,
    pub(crate) last_values: Arc<LastValues>,
    pub(crate) rates: Rates,
    /// Set once somebody collects spans.
    pub(crate) tracer: OnceLock<Tracer>,
    /// The nodes on which the reply inboxes of other nodes live.
    inbox_locations: InboxLocations,
    /// The peers that have asked something. An answer finds its way back to them before the view
    /// shows them. Never removed, like the records of peers that the transport keeps.
    askers: papaya::HashMap<NodeId, Arc<Peer>>,
    /// Passes questions of other nodes to the task that answers them. Each peer may have 32 open, and
    /// loses its link if it asks more.
    questions: mpsc::UnboundedSender<PeerQuestion>,
}

/// How far a broadcast goes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reach {
    Everywhere,
    ThisNode,
}

impl Broker {
    /// Creates the broker of this node, and the queues of what it leaves to tasks: work for
    /// sessions, and questions of other nodes.
    pub(crate) fn new(
        node: NodeId,
        changes: Changes,
        credit_gate: CreditGate,
        budget: &Arc<Budget>,
        clock: Clock,
    ) -> (
        Self,
        mpsc::UnboundedReceiver<SessionTask>,
        mpsc::UnboundedReceiver<PeerQuestion>,
    ) {
        let counters = Arc::<Counters>::default();
        let (mailboxes, session_tasks) = LocalDelivery::new(Arc::clone(&counters));
        let (questions, peer_questions) = mpsc::unbounded_channel();
        let ended_members = Arc::<EndedMembers>::default();
        let assured_tracker = Arc::new(AssuredTracker::new(budget, Arc::clone(&counters)));
        let (publisher, own) = (Arc::downgrade(&assured_tracker), node.clone());
        let report_locally = move |report: &AssuredControl| {
            if let Some(publisher) = publisher.upgrade() {
                publisher.handle((&own, Incarnation::default()), report);
            }
        };
        let local_receiver = PeerReceiver::new(
            Arc::clone(&ended_members),
            Arc::clone(&counters),
            report_locally,
        );
        let assured_receiver =
            AssuredReceiver::new(Arc::clone(&ended_members), Arc::clone(&counters));
        let broker = Self {
            node,
            scopes: Arc::default(),
            remotes: papaya::HashMap::new(),
            counters,
            credit_gate: Arc::new(credit_gate),
            assured_tracker,
            local_receiver: Arc::new(local_receiver),
            assured_receiver,
            ended_members,
            mailboxes,
            sender_askers: AtomicUsize::new(0),
            changes: Arc::new(changes),
            last_values: Arc::new(LastValues::new(clock)),
            rates: Rates::default(),
            tracer: OnceLock::new(),
            inbox_locations: InboxLocations::default(),
            askers: papaya::HashMap::new(),
            questions,
        };
        (broker, session_tasks, peer_questions)
    }

    /// Returns the routes of a scope, to change them or to publish to them.
    pub(crate) fn routes(&self, scope: &Scope) -> HeldRoutes {
        self.scopes.hold(scope)
    }

    /// Returns the live peer of this name.
    pub(crate) fn remote(&self, node: &NodeId) -> Option<Arc<PeerHandle>> {
        self.routed_peer(node).filter(|remote| !remote.is_held())
    }

    /// Returns the peer of this name if it is live or held.
    pub(crate) fn routed_peer(&self, node: &NodeId) -> Option<Arc<PeerHandle>> {
        self.remotes.pin().get(node).map(Arc::clone)
    }

    /// Whether messages in mailboxes need their senders. With rates, they name the agents of loops.
    pub(crate) fn shows_senders(&self) -> bool {
        self.sender_askers.load(Relaxed) > 0 || self.rates.any()
    }

    /// Forgets the flow control of a session that has ended.
    pub(crate) fn forget_publisher(&self, session: SessionId) {
        for remote in self.remotes.pin().values() {
            remote.windows.pin().remove(&session);
        }
    }

    /// Delivers a batch to all `matching` subscribers within reach. A batch of several messages must
    /// be within the [limit](batch_limit::BatchLimit).
    pub(crate) fn broadcast(
        &self,
        (routes, matching): (&Routes, &Matching),
        publisher: Publisher,
        reach: Reach,
        batch: &Batch<'_>,
    ) -> Dispatch {
        let started = self.counters.traffic().start(batch.len());
        let mut dispatch = Dispatch::default();
        let (mailboxes, topic) = (&self.mailboxes, &batch.first.topic);
        if matching.has_local() {
            let arrival = Arrival::local(publisher, batch.messages());
            let here = matching.local().filter(|own| !publisher.skips(own.session));
            mailboxes.deliver(&arrival, here, ignore, &mut dispatch);
        }
        let is_everywhere = matches!(reach, Reach::Everywhere);
        let mut chosen = ChosenPeers::default();
        if matching.has_groups() {
            chosen = self.serve_groups(matching, publisher, reach, batch, &mut dispatch);
        }
        let is_elsewhere = || matching.peers().next().is_some() || !chosen.0.is_empty();
        let is_kept = batch.first.life().is_some();
        // A kept message goes to all peers anyway.
        let may_be_answer = !is_kept && self.inbox_locations.may_know(topic);
        if is_everywhere && (is_elsewhere() || may_be_answer || is_kept) {
            let mut outgoing = self.outgoing(routes, publisher, Recipients::Topic, batch);
            if is_kept {
                self.send_to_keepers(matching, &chosen, &mut outgoing, &mut dispatch);
            }
            if may_be_answer {
                let peers = self.inbox_peers(routes, matching, topic);
                // A peer that was chosen for a queue group gets the message in that frame.
                for remote in peers.live.iter().filter(|remote| !chosen.has(remote)) {
                    outgoing.send(remote, &mut dispatch);
                }
                for peer in peers.new {
                    outgoing.send_back(&peer, &mut dispatch);
                }
            }
            self.send(matching, |_| true, chosen, &mut outgoing, &mut dispatch);
        }
        self.finish(publisher, batch.len(), dispatch, started)
    }

    /// Delivers a batch to the queue groups whose turn is on this node. Returns the peers that get
    /// it for the others.
    fn serve_groups(
        &self,
        matching: &Matching,
        publisher: Publisher,
        reach: Reach,
        batch: &Batch<'_>,
        dispatch: &mut Dispatch,
    ) -> ChosenPeers {
        let mailboxes = &self.mailboxes;
        let arrival = || Arrival::local(publisher, batch.messages());
        let wanted = |own: &&Arc<Subscriber>| !publisher.skips(own.session);
        let is_everywhere = matches!(reach, Reach::Everywhere);
        let has_room = |remote: &PeerHandle| is_everywhere && !publisher.drops_for_peer(remote);
        let mut chosen = ChosenPeers::default();
        for group in matching.groups() {
            let here = || group.local().filter(wanted);
            let skipped = publisher.skips_itself.then_some(publisher.session);
            let peer = group.peer(group.local_count(skipped), has_room);
            if batch.len() > 1 && group.is_local() {
                self.deliver_to_group(&group, &arrival(), wanted, dispatch);
                continue;
            }
            if peer.is_none() && mailboxes.deliver_to_one(&arrival(), here(), dispatch) {
                continue;
            }
            match peer.or_else(|| group.peer(0, |_| is_everywhere)) {
                Some(remote) => chosen.add(remote, group.name),
                None => {
                    self.deliver_to_full(&arrival(), here(), dispatch);
                }
            }
        }
        chosen
    }

    /// Delivers a message to one member of its topic on this node.
    pub(crate) fn send_to_member(
        &self,
        routes: &Routes,
        publisher: Publisher,
        member: MemberId,
        message: &Arc<Message>,
    ) -> Dispatch {
        let started = self.counters.traffic().start(1);
        let mut dispatch = Dispatch::default();
        let matching = routes.matching(&message.topic);
        let arrival = Arrival::local(publisher, slice::from_ref(message));
        let here = matching.all_local().filter(|own| own.member == member);
        self.mailboxes
            .deliver(&arrival, here, ignore, &mut dispatch);
        self.finish(publisher, 1, dispatch, started)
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
        self.finish(publisher, 1, dispatch, started)
    }

    /// Prepares a batch for peers.
    fn outgoing<'a>(
        &self,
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
    fn finish(
        &self,
        publisher: Publisher,
        messages: usize,
        mut dispatch: Dispatch,
        started: Option<Instant>,
    ) -> Dispatch {
        if publisher.congestion == Congestion::Drop {
            dispatch.full_queues.clear();
        }
        dispatch.receipt.pressing = !dispatch.full_queues.is_empty();
        let Receipt {
            local, nodes, held, ..
        } = dispatch.receipt;
        let traffic = self.counters.traffic();
        if dispatch.peers > 0 {
            traffic.sent_remote.add(dispatch.peers);
        }
        traffic.finish(started, messages, local + nodes + held);
        dispatch
    }

    /// Sends a message to all `wanted` peers that have subscribers, and to those that were
    /// chosen for queue groups.
    fn send(
        &self,
        matching: &Matching,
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
}
