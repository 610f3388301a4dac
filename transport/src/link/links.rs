mod departures;
mod dormancy;
mod wants;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{Connection, Endpoint};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tidings_identity::{Incarnation, NodeId, NodeRun};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;
use tracing::warn;

use crate::auth::credentials::Credentials;
use crate::control::gossip_inbox::GossipInbox;
use crate::dialling::Dialling;
use crate::link::Link;
use crate::link::busy_peers::BusyPeers;
use crate::link::failures::DialFailures;
use crate::link::refusal::RefusalLog;
use crate::link::suspensions::Suspensions;
use crate::link::tasks::Tasks;
use crate::mesh::{DIALS_MAX, Effect, Mesh, Target};
use crate::peer::gap::Gaps;
use crate::seed_names::SeedNames;
use crate::socket::Socket;
use crate::stats::Counters;
use crate::wire::control::KIND_BYTES;
use crate::{CloseCode, Config, Gossiped, LinkPath, Local, Peer};

/// The peers and links of a node, and the state that their tasks share. Performs the effects of
/// the [`Mesh`].
///
/// One lock covers each decision together with its effects, so the effects happen in the order of
/// the inputs. Nothing under the lock waits.
pub(crate) struct Links {
    /// The lowest limit for frames that any peer has had so far.
    pub(crate) lowest_frame_limit: AtomicUsize,
    pub(crate) run: NodeRun,
    pub(crate) started_at: Instant,
    pub(crate) config: Config,
    /// `listen` is the address to which the socket is bound.
    pub(crate) local: Local,
    pub(crate) endpoint: Endpoint,
    pub(crate) socket: Arc<Socket>,
    pub(crate) credentials: Credentials,
    pub(crate) seed_names: SeedNames,
    pub(crate) tasks: Tasks,
    pub(crate) counters: Arc<Counters>,
    pub(crate) gaps: Arc<Gaps>,
    /// The gossip that arrives.
    pub(crate) gossip_inbox: Arc<GossipInbox>,
    pub(crate) refusals: RefusalLog,
    pub(crate) busy: BusyPeers,
    /// Notifies all waiters when [`Dialling`] has had an input.
    pub(crate) dialling_changed: Notify,
    /// Limits how many peers this node dials at a time to test their ports. Others get no answer.
    pub(crate) dial_backs: Arc<Semaphore>,
    pub(crate) failures: DialFailures,
    /// A later incarnation of this node, if a peer has reported one.
    pub(crate) outdated_by: watch::Sender<Option<Incarnation>>,
    state: Mutex<State>,
}

/// Identifies a connection in the mesh, which does not know QUIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionId(u64);

struct State {
    mesh: Mesh<ConnectionId>,
    suspensions: Suspensions,
    peers: BTreeMap<NodeId, Arc<Peer>>,
    /// The `peers` whose records are to be dropped.
    departed: BTreeMap<NodeId, Departure>,
    connections: BTreeMap<ConnectionId, Connection>,
    connections_registered: u64,
    /// The links that are up, by connection, including those that are just ending.
    links: BTreeMap<ConnectionId, Arc<Link>>,
    dialling: Dialling,
    /// At most one entry for each of the `peers`.
    lost: BTreeMap<NodeId, LostLink>,
    /// The peers whose link was closed in favour of a new connection, and until when that is awaited.
    moving: BTreeMap<NodeId, Instant>,
}

/// The end of a peer that will not return as the same incarnation.
struct Departure {
    /// `None` if no incarnation of the peer was kept or linked.
    run: Option<Incarnation>,
    at: Instant,
}

/// The last link of a peer that has ended or fallen dormant.
struct LostLink {
    at: Instant,
    path: LinkPath,
    was_at_advertised: bool,
}

impl Links {
    /// Creates the links of `run`.
    pub(crate) fn new(
        run: NodeRun,
        config: Config,
        local: Local,
        (endpoint, socket): (Endpoint, Arc<Socket>),
        credentials: Credentials,
        tasks: Tasks,
    ) -> Self {
        let state = State {
            mesh: Mesh::new(&run, local.listen),
            suspensions: Suspensions::default(),
            peers: BTreeMap::new(),
            departed: BTreeMap::new(),
            connections: BTreeMap::new(),
            connections_registered: 0,
            links: BTreeMap::new(),
            dialling: Dialling::new(&config, StdRng::from_rng(&mut rand::rng()), Instant::now()),
            lost: BTreeMap::new(),
            moving: BTreeMap::new(),
        };
        Self {
            run,
            started_at: Instant::now(),
            config,
            local,
            endpoint,
            credentials,
            seed_names: SeedNames::default(),
            tasks,
            counters: Arc::clone(&socket.counters),
            socket,
            dialling_changed: Notify::new(),
            dial_backs: Arc::new(Semaphore::new(DIAL_BACKS_MAX)),
            gaps: Arc::default(),
            gossip_inbox: Arc::default(),
            refusals: RefusalLog::default(),
            busy: BusyPeers::default(),
            failures: DialFailures::default(),
            outdated_by: watch::Sender::new(None),
            lowest_frame_limit: AtomicUsize::new(usize::MAX),
            state: Mutex::new(state),
        }
    }

    /// Sends gossip to a `peer`, or without one to whichever node is reached at `addr`.
    pub(crate) fn gossip(
        &self,
        peer: Option<&NodeRun>,
        addr: SocketAddr,
        message: Bytes,
    ) -> Gossiped {
        if message.len() + KIND_BYTES > self.config.control_bytes_max.get() {
            return Gossiped::Dropped;
        }
        self.update(|state| {
            state.vacate(addr, peer);
            let at_addr = state.mesh.link_to(addr);
            if let Some(connection) = peer.map_or(at_addr, |run| state.mesh.link(&run.node)) {
                return match self.push_gossip(state, connection, message) {
                    true => Gossiped::Sent,
                    false => Gossiped::Dropped,
                };
            }
            state.mesh.wait_for_dial(peer, addr, message)
        })
    }

    /// Queues a message on a link. Returns false if there is no room, or no link.
    fn push_gossip(&self, state: &State, id: ConnectionId, message: Bytes) -> bool {
        state.awake_link(id).is_some_and(|link| {
            self.await_answer(link);
            link.gossip.push(message)
        })
    }

    /// Records that a peer owes a sign of life. Call it before sending the packet that asks for one.
    pub(crate) fn await_answer(&self, link: &Link) {
        let path = link.peer.path();
        path.await_answer(link.measure(), Instant::now());
        self.busy.add(&link.peer);
    }

    /// Returns the link to a peer, whatever its incarnation, unless it lies dormant.
    pub(crate) fn link(&self, peer: &NodeId) -> Option<Arc<Link>> {
        let state = self.state.lock();
        state.awake_link(state.mesh.link(peer)?).cloned()
    }

    /// Returns the link to this incarnation of a peer.
    pub(crate) fn link_to(&self, peer: &NodeId, incarnation: Incarnation) -> Option<Arc<Link>> {
        self.link(peer)
            .filter(|link| link.run.incarnation == incarnation)
    }

    pub(crate) fn peer(&self, name: &NodeId) -> Arc<Peer> {
        self.peer_in(&mut self.state.lock(), name).clone()
    }

    /// Returns the peers that are kept or have a link, by name, each with its link.
    pub(crate) fn peers(&self) -> Vec<(Arc<Peer>, Option<Arc<Link>>)> {
        let state = self.state.lock();
        let known = |(name, connection): (&NodeId, Option<ConnectionId>)| {
            let link = connection.and_then(|id| state.links.get(&id).cloned());
            Some((Arc::clone(state.peers.get(name)?), link))
        };
        state.mesh.peers().filter_map(known).collect()
    }

    /// Returns the [`peers`](Self::peers) that have recent traffic or owe an answer.
    pub(crate) fn busy_peers(&self) -> Vec<(Arc<Peer>, Option<Arc<Link>>)> {
        let state = self.state.lock();
        let with_link = |peer: Arc<Peer>| {
            if !state.mesh.has(peer.name()) {
                self.busy.remove(&peer);
                return None;
            }
            let connection = state.mesh.link(peer.name());
            Some((
                peer,
                connection.and_then(|id| state.links.get(&id).cloned()),
            ))
        };
        self.busy.list().into_iter().filter_map(with_link).collect()
    }

    /// Returns the number of links that are up.
    pub(crate) fn count(&self) -> usize {
        self.state.lock().links.len()
    }

    /// Returns the links that are up, including those that are just ending.
    pub(crate) fn links_up(&self) -> Vec<Arc<Link>> {
        self.state.lock().links.values().cloned().collect()
    }

    /// See [`Mesh::up`].
    pub(crate) fn up(
        &self,
        id: ConnectionId,
        link: &Arc<Link>,
        dialled: Option<SocketAddr>,
    ) -> bool {
        self.update(|state| {
            let NodeRun { node, addr, .. } = &link.run;
            let up = state.mesh.up(node, id, *addr, dialled);
            if up {
                state.links.insert(id, link.clone());
                state.moving.remove(node);
                link.hop
                    .inspect(|hop| self.socket.hops.lock().add(node, *hop));
                link.peer.record_link_up(link.run.incarnation, link.lanes);
                link.peer.path().record_link_up(link.connection.rtt());
                self.counters.links_opened.fetch_add(1, Relaxed);
                self.tell_linked(state, false);
                self.busy.add(&link.peer);
            }
            up
        })
    }

    /// See [`Mesh::ended`].
    fn ended(&self, peer: &NodeId, id: ConnectionId) {
        self.update(|state| {
            state.mesh.ended(peer, id);
            let connection = state.connections.remove(&id);
            let reason = connection.and_then(|connection| connection.close_reason());
            let run = state.links.get(&id).map(|link| link.run.incarnation);
            let has_shut_down = run.is_some_and(|run| state.mesh.last_run(peer) == Some(run))
                && reason.as_ref().and_then(CloseCode::from_error) == Some(CloseCode::Shutdown);
            if has_shut_down || state.mesh.last_run(peer).is_none() {
                state.record_departure(peer);
            }
            if let Some(link) = state.links.remove(&id) {
                self.counters.links_closed.fetch_add(1, Relaxed);
                link.hop.inspect(|hop| self.socket.hops.lock().remove(hop));
                state.record_loss(&link);
                link.peer.record_link_down();
                self.busy.add(&link.peer);
                self.count_lost_gossip(link.gossip.clear());
                link.questions.close();
            }
        });
    }

    /// Handles the refusal of a peer that knows a later incarnation of this node. The node believes
    /// the peer only until its first link comes up. Incarnations are milliseconds of a clock, so it
    /// also ignores one that is more than a year ahead.
    pub(crate) fn handle_stale_refusal(&self, reason: &[u8]) {
        let number = str::from_utf8(reason).ok();
        let number = number.and_then(|reason| reason.rsplit(' ').next()?.parse::<u64>().ok());
        let present = self.run.incarnation.get();
        let is_later = |later: &u64| *later > present && *later - present <= CLOCK_OFF_MAX_MS;
        if let Some(later) = number.filter(is_later)
            && self.counters.links_opened.load(Relaxed) == 0
        {
            self.outdated_by.send_replace(Some(later.into()));
        }
    }

    /// Records the size of the largest frame that a peer accepts.
    pub(crate) fn record_frame_limit(&self, peer: &Peer, bytes: usize) {
        peer.record_frame_limit(bytes);
        self.lowest_frame_limit.fetch_min(bytes, Relaxed);
    }

    /// Closes a link on which the peer broke the protocol, and suspends the peer. Links to other
    /// peers, and to a later incarnation of this one, stay.
    pub(crate) fn handle_violation(&self, link: &Link, error: &dyn Display) {
        if !link.is_violated.swap(true, Relaxed) {
            self.counters.violations.fetch_add(1, Relaxed);
            CloseCode::Violation.close_because(&link.connection, error);
            self.suspend(&link.run, error);
        }
    }

    /// See [`Transport::blame`](crate::Transport::blame).
    pub(crate) fn blame(&self, run: &NodeRun, reason: &str) {
        match self.link_to(&run.node, run.incarnation) {
            Some(link) => self.handle_violation(&link, &reason),
            // The link has already ended, which must not spare the peer its suspension.
            None => self.suspend(run, &reason),
        }
    }

    /// Returns how much longer a peer is suspended for a violation.
    pub(crate) fn suspended_for(&self, peer: &NodeId) -> Option<Duration> {
        self.state
            .lock()
            .suspensions
            .suspended_for(peer, Instant::now())
    }

    fn suspend(&self, run: &NodeRun, error: &dyn Display) {
        let suspension = self.update(|state| {
            state.mesh.violated(&run.node, run.incarnation);
            let suspension = state.suspensions.record(&run.node, Instant::now());
            self.review_in(state, &Target::Peer(run.node.clone()));
            suspension
        });
        self.count_lost_gossip(self.gossip_inbox.discard(run));
        if let Some(suspension) = suspension
            && let Some(unlogged) = suspension.log
        {
            let pause = suspension.duration;
            warn!(
                peer = %run.node, incarnation = %run.incarnation, addr = %run.addr,
                %error, ?pause, unlogged,
                "a peer broke the protocol: it gets no link for a while"
            );
        }
    }

    /// Gives the mesh an input, and performs the effects.
    pub(crate) fn decide<T>(&self, input: impl FnOnce(&mut Mesh<ConnectionId>) -> T) -> T {
        self.update(|state| input(&mut state.mesh))
    }

    fn update<T>(&self, input: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        if self.tasks.draining().is_cancelled() {
            state.mesh.drain();
        }
        let answer = input(&mut state);
        for effect in state.mesh.effects() {
            self.perform(&mut state, effect);
        }
        answer
    }

    fn perform(&self, state: &mut State, effect: Effect<ConnectionId>) {
        match effect {
            Effect::Close(connection, code) => {
                if let Some(connection) = state.connections.get(&connection) {
                    code.close(connection);
                }
            }
            Effect::Review(target) => self.review_in(state, &target),
            Effect::TooManyDials(addr) => {
                warn!(%addr, "not dialling: {DIALS_MAX} other addresses are being dialled");
            }
            Effect::Gossip(connection, message) => {
                if !self.push_gossip(state, connection, message) {
                    self.count_lost_gossip(1);
                }
            }
            Effect::GossipLost(messages) => self.count_lost_gossip(messages),
            Effect::ReviveLanes(peer) => self.peer_in(state, &peer).revive(),
            Effect::RestartLanes(peer) => self.peer_in(state, &peer).restart(),
            Effect::CheckEnd { peer, left } => self.peer_in(state, &peer).check_end(left),
            Effect::DropFrames(peer) => self.peer_in(state, &peer).drop_frames(),
            Effect::RenumberLinks(peer) => self.peer_in(state, &peer).renumber_links(),
            Effect::ShutLanes { peer, left } => {
                if let Some(peer) = state.peers.get(&peer) {
                    peer.shut(left);
                }
                if left.is_some() {
                    state.record_departure(&peer);
                }
            }
        }
    }

    fn peer_in<'a>(&self, state: &'a mut State, name: &NodeId) -> &'a Arc<Peer> {
        state.peers.entry(name.clone()).or_insert_with(|| {
            let (gaps, counters) = (self.gaps.clone(), self.counters.clone());
            let peer = Peer::new(name.clone(), &self.config, &self.local, gaps, counters);
            Arc::new(peer)
        })
    }

    fn count_lost_gossip(&self, messages: u64) {
        self.counters.gossip_dropped.fetch_add(messages, Relaxed);
    }
}

/// A connection to a peer that may become the link, or already is. [`Links`] holds the
/// connection until the guard is dropped, which tells the mesh that the connection has ended.
pub(crate) struct ConnectionGuard {
    links: Arc<Links>,
    pub(crate) peer: NodeId,
    pub(crate) id: ConnectionId,
}

impl ConnectionGuard {
    pub(crate) fn new(links: Arc<Links>, peer: NodeId, connection: &Connection) -> Self {
        let mut state = links.state.lock();
        let id = ConnectionId(state.connections_registered);
        state.connections_registered += 1;
        state.connections.insert(id, connection.clone());
        drop(state);
        Self { links, peer, id }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.links.ended(&self.peer, self.id);
    }
}

const DIAL_BACKS_MAX: usize = 2;
/// How far the clock may have been ahead in an earlier incarnation: a year.
const CLOCK_OFF_MAX_MS: u64 = 366 * 86_400_000;
