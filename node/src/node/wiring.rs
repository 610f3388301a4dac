//! Connects membership, transport and broker. Gossip travels over links, links follow
//! the membership, and the broker learns which peers have members.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidings_identity::{NodeId, NodeRun, Signer, Trust};
use tidings_membership::{Credentials, Event, EventSink, Links, Membership, Pattern, Scope};
use tidings_transport::{Direction, Gossiped, Net, Transport};
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::core::broker::Broker;
use crate::core::routing::peer_handle::PeerHandle;
use crate::core::routing::route::RouteChange;
use crate::features::assured::tracker::AssuredTracker;
use crate::features::claims::ticket::Ticket;
use crate::session::Sessions;

/// The credentials with which a node signs its records and checks those of others.
pub(crate) fn credentials(
    signer: Signer,
    trust: Trust,
    transport: &Transport,
    net: &Arc<dyn Net>,
) -> Credentials {
    let net = Arc::clone(net);
    Credentials {
        signer,
        trust,
        revocations: transport.revocations().clone(),
        unix_time: Arc::new(move || net.unix_time()),
    }
}

/// The links of a node, as membership uses them.
pub(crate) struct PeerLinks {
    pub(crate) transport: Transport,
    pub(crate) assured: Arc<AssuredTracker>,
    pub(crate) hold: Duration,
    pub(crate) has_change_streams: bool,
}

impl Links for PeerLinks {
    fn hold(&self) -> Duration {
        self.hold
    }

    fn gossip(&self, to: SocketAddr, message: Bytes) -> bool {
        self.transport.gossip(to, message) != Gossiped::Dropped
    }

    fn gossip_to(&self, peer: &NodeRun, message: Bytes) -> bool {
        self.transport.gossip_to(peer, message) != Gossiped::Dropped
    }

    fn blame(&self, sender: &NodeRun, reason: &str) {
        self.transport.blame(sender, reason);
    }

    fn gossip_delivery(&self, to: &NodeRun) -> Option<BoxFuture<'static, ()>> {
        let (transport, to) = (self.transport.clone(), to.clone());
        let delivery = async move { transport.gossip_delivered(&to).await };
        Some(Box::pin(delivery))
    }

    fn carry_changes(&self) -> bool {
        self.has_change_streams
    }

    fn probe(&self, run: &NodeRun, message: Bytes) {
        self.transport.probe(run, message);
    }

    fn unanswered(&self) -> Vec<(NodeId, Instant)> {
        self.transport.unanswered()
    }

    fn round_trip(&self, peer: &NodeId) -> Duration {
        self.transport.peer(peer).path().shortest_round_trip()
    }

    fn is_linked(&self, run: &NodeRun) -> bool {
        self.transport.is_linked(run)
    }

    fn timer_origin(&self) -> Option<Instant> {
        Some(self.transport.started_at())
    }

    fn held(&self, run: &NodeRun) {
        let (node, incarnation) = (&run.node, run.incarnation);
        info!(%node, %incarnation, hold = ?self.hold, "node is down");
        self.transport.hold(run);
        self.assured.node_lost(node, incarnation);
    }

    fn returned(&self, run: &NodeRun) {
        info!(node = %run.node, incarnation = %run.incarnation, addr = %run.addr, "node is up");
        self.transport.keep(run);
    }
}

/// Returns the event sink through which links and routes follow the membership.
pub(crate) fn events(
    broker: Arc<Broker>,
    assured: Arc<AssuredTracker>,
    transport: Transport,
) -> EventSink {
    Box::new(move |events| {
        let mut pending = PendingRouteChanges::default();
        for event in events {
            match event {
                Event::NodeUp { run } => {
                    let node = &run.node;
                    info!(%node, incarnation = %run.incarnation, addr = %run.addr, "node is up");
                    transport.keep(&run);
                    // Removes the members of an earlier run of the peer first.
                    pending.apply(&broker);
                    broker.add_peer(transport.peer(node), run.incarnation);
                }
                Event::NodeDown { run, left } => {
                    let (node, incarnation) = (&run.node, run.incarnation);
                    pending.apply(&broker);
                    let was_held = broker.remote(node).is_none();
                    broker.forget_peer(node);
                    assured.node_lost(node, incarnation);
                    if left {
                        info!(%node, %incarnation, "node has left");
                        assured.node_left(node, incarnation);
                        transport.departed(&run);
                    } else {
                        match was_held {
                            true => info!(%node, %incarnation, "node is gone, its hold has ended"),
                            false => info!(%node, %incarnation, "node is down"),
                        }
                        transport.forget(&run);
                    }
                }
                // Tickets and the labels of streams receive no messages.
                Event::Joined { member, .. } | Event::Left { member, .. }
                    if Ticket::has_id(member) => {}
                Event::Joined {
                    scope,
                    pattern,
                    node,
                    queue,
                    ..
                } => {
                    if let Some(remote) = pending.peer(&broker, &node) {
                        pending.add(scope, pattern, RouteChange::AddRemote(remote, queue));
                    }
                }
                Event::Left {
                    scope,
                    pattern,
                    node,
                    queue,
                    ..
                } => {
                    pending.add(scope, pattern, RouteChange::RemoveRemote(node, queue));
                }
                // Other events concern neither links nor routes.
                _ => {}
            }
        }
        pending.apply(&broker);
    })
}

/// Reports messages lost between this node and its peers to those who watch the view.
pub(crate) async fn report_gaps(transport: Transport, membership: Membership) {
    let this_node = transport.name().clone();
    loop {
        let gaps = transport.gaps().await;
        membership.tell_gaps(gaps.into_iter().map(|gap| {
            let (peer, this_node) = (gap.peer, this_node.clone());
            let between = match gap.direction {
                Direction::Inbound => (peer, this_node),
                Direction::Outbound => (this_node, peer),
            };
            (between, gap.frames)
        }));
        // Limits how often watchers wake, however many gaps there are.
        sleep(GAPS_PACE).await;
    }
}

/// Tells the transport when the view shows a peer again. Routes are complete before the
/// view shows them, so every message that is published from then on is sent to that peer.
pub(crate) async fn watch_live_peers(transport: Transport, membership: Membership) {
    let (view, mut watch) = membership.watch_nodes();
    for peer in view.nodes().into_iter().filter(|node| node.live) {
        transport.peer(&peer.run.node).know();
    }
    while let Some(events) = watch.next().await {
        for event in events {
            if let Event::NodeUp { run } = event {
                transport.peer(&run.node).know();
            }
        }
    }
}

pub(crate) async fn watch_draining(sessions: Arc<Sessions>) {
    let mut announced = sessions.membership.watch_listeners();
    loop {
        for (node, listeners) in announced.next().await {
            if let Some(remote) = sessions.broker.remote(&node) {
                remote.is_draining.store(listeners.is_draining(), Relaxed);
            }
        }
    }
}

/// Changes of the peers' members that the routes do not have yet, by scope, so that
/// each scope changes in one step.
#[derive(Default)]
struct PendingRouteChanges {
    by_scope: BTreeMap<Scope, Vec<(Pattern, RouteChange)>>,
    /// The peer of the latest change.
    peer: Option<Arc<PeerHandle>>,
}

impl PendingRouteChanges {
    fn peer(&mut self, broker: &Broker, node: &NodeId) -> Option<Arc<PeerHandle>> {
        if self.peer.as_ref().is_none_or(|peer| peer.node != *node) {
            self.peer = broker.routed_peer(node);
        }
        self.peer.clone()
    }

    fn add(&mut self, scope: Scope, pattern: Pattern, change: RouteChange) {
        self.by_scope
            .entry(scope)
            .or_default()
            .push((pattern, change));
    }

    fn apply(&mut self, broker: &Broker) {
        self.peer = None;
        for (scope, changes) in std::mem::take(&mut self.by_scope) {
            broker.routes(&scope).change_all(changes);
        }
    }
}

/// Gaps within this time are reported together.
const GAPS_PACE: Duration = Duration::from_millis(20);
