use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use quinn::AsyncUdpSocket;
use tidings_bounds::{Count, CountError};
use tidings_identity::{Identity, Incarnation, NodeId, NodeRun, Policies, Revocations, Validity};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::auth::credentials::{Credentials, RenewError};
use crate::auth::tls::TlsError;
use crate::checkup::diagnosis::{self, Diagnosis};
use crate::checkup::{self, Checkup};
use crate::dialler;
use crate::handshake::Handshake;
use crate::handshake::acceptor::accept_connections;
use crate::handshake::tcp_port::{Guest, TcpPort};
use crate::link::links::Links;
use crate::link::monitor::{monitor_certificates, monitor_paths};
use crate::link::tasks::Tasks;
use crate::socket::Socket;
use crate::wire::control::KIND_BYTES;
use crate::wire::frame::FRAME_BYTES_MAX;
use crate::wire::inquiry::Inquiry;
use crate::{
    AskError, CloseCode, Config, ConfigError, Gap, GossipReceiver, Gossiped, LinkInfo, LinkPath,
    Local, Net, Peer, Receive, Stats, StreamListener, quic,
};

/// A node's end of all its links.
///
/// A link comes up because the node has gossip for an address, because it keeps a peer, or because
/// a peer dials. There is at most one link to a peer at any time. Only `async` methods wait.
///
/// Clones share the transport. Dropping the last clone, or cancelling the token that it was started
/// with, ends all its tasks and links without a graceful shutdown. A receiver that owns a clone
/// keeps the transport alive until the token is cancelled.
#[derive(derive_more::Debug, Clone)]
#[debug("Transport({:?} at {:?})", links.run, links.local.listen)]
pub struct Transport {
    links: Arc<Links>,
    tcp_port: Arc<TcpPort>,
    /// Ends all tasks when the last clone is dropped.
    _running: Arc<DropGuard>,
}

/// Why a transport could not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings do not fit together.
    #[error("invalid transport config")]
    Config(#[from] ConfigError),
    /// [`Local::frame_bytes_max`](crate::Local::frame_bytes_max) is out of its bounds.
    #[error("the largest frame size is out of bounds")]
    Frame(#[source] CountError),
    /// The identity cannot be used.
    #[error("the node's identity cannot be used")]
    Tls(#[from] TlsError),
    /// The socket cannot be opened.
    #[error("cannot listen on {listen}")]
    Listen {
        /// The address to listen on.
        listen: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// Peers cannot dial the address.
    #[error("{0} cannot be dialled by peers: set the address to advertise")]
    Advertise(SocketAddr),
}

impl Transport {
    /// Opens the socket and begins to accept links. Returns the transport and the
    /// [`GossipReceiver`] for the gossip that arrives.
    ///
    /// All tasks run on `net`, are tracked by `tasks` and end when `token` is cancelled. Only
    /// quinn's own tasks end a little later. Call it within a tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(
        config: Config,
        local: Local,
        identity: Identity,
        net: Arc<dyn Net>,
        receiver: Arc<dyn Receive>,
        tasks: TaskTracker,
        token: CancellationToken,
    ) -> Result<(Self, GossipReceiver), StartError> {
        Count::<1, FRAME_BYTES_MAX>::try_from(local.frame_bytes_max).map_err(StartError::Frame)?;
        config.check(local.frame_bytes_max)?;
        let credentials = Credentials::new(&config, &identity, net.clone())?;
        let listen = local.listen;
        let failed = |source| StartError::Listen { listen, source };
        let (socket, listener) = open_ports(&*net, listen, config.tcp).map_err(failed)?;
        let socket = Arc::new(Socket::new(
            socket,
            config.relay_bytes_per_second_max.get() as u64,
        ));
        let listen = socket.local_addr().map_err(failed)?;
        let mut advertise = local.advertise.unwrap_or(listen);
        if advertise.ip().is_unspecified() {
            return Err(StartError::Advertise(advertise));
        }
        if advertise.port() == 0 {
            advertise.set_port(listen.port());
        }
        let endpoint =
            quic::endpoint(&*net, Some(credentials.server()), socket.clone()).map_err(failed)?;

        let run = NodeRun::new(identity.name().clone(), local.incarnation, advertise);
        let local = Local { listen, ..local };
        let token = token.child_token();
        let tasks = Tasks::new(net, tasks, token.clone());
        let links = Links::new(run, config, local, (endpoint, socket), credentials, tasks);
        let links = Arc::new(links);
        let gossip = GossipReceiver::new(links.gossip_inbox.clone(), token.clone());
        let handshake = Arc::new(Handshake {
            links: links.clone(),
            receiver,
            unfinished: Default::default(),
        });
        let tasks = &links.tasks;
        tasks.spawn(monitor_certificates(links.clone()));
        tasks.spawn(monitor_paths(links.clone()));
        tasks.spawn(accept_connections(handshake.clone()));
        tasks.spawn_dial(dialler::run(handshake));
        let tcp_port = Arc::<TcpPort>::default();
        if let Some(listener) = listener {
            tcp_port.serve(&links, listener);
        }
        let transport = Self {
            links,
            tcp_port,
            _running: Arc::new(token.drop_guard()),
        };
        Ok((transport, gossip))
    }

    /// Returns the address of the socket.
    pub fn local_addr(&self) -> SocketAddr {
        self.links.local.listen
    }

    /// Returns the address that the node advertises to its peers.
    pub fn advertise(&self) -> SocketAddr {
        self.links.run.addr
    }

    /// Returns the node's own name.
    pub fn name(&self) -> &NodeId {
        &self.links.run.node
    }

    /// Returns when the transport started. Its timers fire every 250 ms from then on.
    pub fn started_at(&self) -> Instant {
        self.links.started_at
    }

    /// Sends a gossip message to the node that is reached at `to`. It goes over the link to that
    /// node, or over one that is dialled for it. Never waits.
    ///
    /// Up to 64 messages wait for a link that is up. If there are more, the new one is dropped. Up
    /// to 64 messages wait for a dial. If there are more, the oldest is lost, and if the dial
    /// fails, all are. The transport counts messages that are lost after they were
    /// [`Sent`](Gossiped::Sent) or [`Waiting`](Gossiped::Waiting), but not those that are
    /// [`Dropped`](Gossiped::Dropped).
    pub fn gossip(&self, to: SocketAddr, message: Bytes) -> Gossiped {
        self.links.gossip(None, to, message)
    }

    /// Sends a gossip message to a peer by its name, like [`gossip`](Self::gossip). No other node that
    /// is linked at the same address gets it. Without a link, the node dials the peer's address, and
    /// asks other peers for a path.
    pub fn gossip_to(&self, peer: &NodeRun, message: Bytes) -> Gossiped {
        self.links.gossip(Some(peer), peer.addr, message)
    }

    /// Keeps a link to a peer that membership calls live, and dials its address as
    /// often as necessary.
    ///
    /// A higher incarnation replaces a lower one, whose link is closed. A lower incarnation than
    /// before is ignored. Repeated calls do no harm.
    pub fn keep(&self, peer: &NodeRun) {
        self.links.decide(|mesh| mesh.keep(peer));
        let peer = self.peer(&peer.node);
        peer.path().record_live();
        self.links.busy.add(&peer);
    }

    /// Holds the frames for a kept peer that membership calls down. They go out as soon as this
    /// incarnation has a link again. The hold ends when the peer is [kept](Self::keep) or
    /// [forgotten](Self::forget).
    ///
    /// The present link counts as missing. Among more than eight links, an idle one may lie dormant
    /// for up to five minutes, and carries on if the peer answers. Any other one is replaced.
    pub fn hold(&self, run: &NodeRun) {
        self.peer(&run.node).path().record_down();
        self.links.hold(run);
    }

    /// Returns the peers that have a link, each with the time from which on it counts as silent: two
    /// round trips after its last packet, or now. A peer whose congestion window is full sends
    /// nothing until an acknowledgement comes. The times may be a quarter of a second too late.
    pub fn heard(&self) -> Vec<(NodeRun, Instant)> {
        let now = Instant::now();
        let links = self.links.links_up().into_iter();
        let heard = links.filter_map(|link| {
            let path = link.peer.path();
            let silent_from = path.heard_at()? + 2 * path.round_trip();
            Some((link.run.clone(), silent_from.min(now)))
        });
        heard.collect()
    }

    /// Waits until this incarnation of a peer has received all gossip that is queued on its link, or
    /// until that link has ended.
    pub async fn gossip_delivered(&self, peer: &NodeRun) {
        // A question follows the queued gossip on the same stream.
        let question = Inquiry::Reflect.encode();
        let _ = self.ask(&peer.node, peer.incarnation, question).await;
    }

    /// Returns the lowest [limit for frames](Peer::frame_bytes_max) that any peer has had so far. A frame within
    /// it needs no check against each peer.
    #[inline]
    pub fn lowest_frame_limit(&self) -> usize {
        self.links.lowest_frame_limit.load(Relaxed)
    }

    /// Asks this incarnation of a peer for a sign of life, if there is a link to it. The message
    /// arrives as gossip. A link to a later incarnation carries it too, because a peer that has restarted
    /// without seeds hears of the cluster in no other way.
    pub fn probe(&self, run: &NodeRun, message: Bytes) {
        let link = self.links.link(&run.node);
        let Some(link) = link.filter(|link| link.run.incarnation >= run.incarnation) else {
            return;
        };
        self.links.await_answer(&link);
        let fits = message.len() + KIND_BYTES <= self.links.config.control_bytes_max.get();
        if !(fits && link.gossip.push(message)) {
            link.peer.ping();
        }
    }

    /// Returns the peers that have sent nothing since this node last asked them for a sign of life, and
    /// the kept ones without a link. Each comes with the time from which on it counts as silent,
    /// which allows for its round trip. Idle peers add nothing to the cost of this call.
    pub fn unanswered(&self) -> Vec<(NodeId, Instant)> {
        let peers = self.links.busy_peers().into_iter();
        let silent = peers.filter_map(|(peer, link)| {
            let silent_from = peer.path().silent_from(link.map(|link| link.measure()))?;
            Some((peer.name().clone(), silent_from))
        });
        silent.collect()
    }

    /// Returns whether there is a link to this incarnation of a peer.
    pub fn is_linked(&self, run: &NodeRun) -> bool {
        self.links.link_to(&run.node, run.incarnation).is_some()
    }

    /// Closes the link to an incarnation of a peer that membership calls dead. Queued frames are dropped and
    /// counted. Further ones are refused until the peer is kept again or comes back by itself.
    ///
    /// The link to a later incarnation stays: a node may be back before its death is known. A
    /// [dormant](Self::hold) link stays too.
    pub fn forget(&self, run: &NodeRun) {
        self.links.forget(run);
    }

    /// Stops sending to an incarnation of a peer that has announced that it leaves, and to earlier ones. Works
    /// like [`forget`](Self::forget), but the link stays until the peer closes it. So everything that
    /// the peer has sent still arrives.
    pub fn departed(&self, run: &NodeRun) {
        self.links
            .decide(|mesh| mesh.departed(&run.node, run.incarnation));
    }

    /// Reports that this incarnation of a peer has broken the protocol. Closes its link, and gives
    /// the peer none for a while. The peer and the log get the `reason`. A link to a later
    /// incarnation stays.
    pub fn blame(&self, run: &NodeRun, reason: &str) {
        self.links.blame(run, reason);
    }

    /// Waits until a peer refuses this incarnation of the node because it knows a later one,
    /// and returns the later one. The node must start again with a greater incarnation,
    /// which peers accept.
    ///
    /// This happens if the clock was ahead in an earlier incarnation. Refusals count only until the
    /// first link is up. A peer can lie about it, which costs the node a restart.
    pub async fn outdated(&self) -> Incarnation {
        let mut outdated_by = self.links.outdated_by.subscribe();
        let later = outdated_by.wait_for(Option::is_some).await;
        match later.map(|later| *later) {
            Ok(Some(later)) => later,
            // Unreachable: `self` holds the sender.
            _ => std::future::pending().await,
        }
    }

    /// Returns the handle for sending frames to a peer, whether there is a link to it or not.
    pub fn peer(&self, name: &NodeId) -> Arc<Peer> {
        self.links.peer(name)
    }

    /// Asks this incarnation of a peer a question over its link, and waits for the answer. A
    /// question has up to 16 KiB, an answer up to 64 KiB. Neither gossip nor frames wait for it.
    ///
    /// Up to 32 questions to a peer may be unanswered at a time, and further calls wait. The caller
    /// decides how long to wait: if the call is cancelled, the answer is ignored.
    ///
    /// # Errors
    /// See [`AskError`]. A question that is lost with the link is not asked again over another one.
    pub async fn ask(
        &self,
        peer: &NodeId,
        incarnation: Incarnation,
        question: Bytes,
    ) -> Result<Bytes, AskError> {
        let link = self.links.link_to(peer, incarnation);
        let questions = link.map(|link| Arc::clone(&link.questions));
        questions.ok_or(AskError::NoLink)?.ask(question).await
    }

    /// Returns the state of each peer that is kept or has a link, by name.
    pub fn links(&self) -> Vec<LinkInfo> {
        let peers = self.links.peers().into_iter();
        let infos = peers.filter_map(|(peer, link)| match link {
            Some(link) if link.is_dormant() => (!peer.is_forgotten()).then(|| peer.info(None)),
            link => Some(peer.info(link.map(|link| link.info()))),
        });
        infos.collect()
    }

    /// Returns the reason for the last failed dial of an address.
    pub fn dial_failure(&self, addr: SocketAddr) -> Option<String> {
        self.links.failures.of(addr)
    }

    /// Returns the path of the last link to a peer that was lost.
    pub fn last_path(&self, peer: &NodeId) -> Option<LinkPath> {
        self.links.last_path(peer)
    }

    /// Tests the node's ports, paths and clock against its peers. It takes a few seconds at most.
    pub async fn check_up(&self) -> Checkup {
        checkup::check(&self.links, self.tcp_port.is_open()).await
    }

    /// Tries UDP, TCP and the proxy to find out which node answers at an address, or why none does.
    /// It takes a few seconds, and changes no link.
    pub async fn diagnose(&self, addr: SocketAddr) -> Diagnosis {
        diagnosis::diagnose(&self.links, addr).await
    }

    /// Records the addresses of a seed's `host:port`, so that the proxy is asked for the name. If the
    /// proxy may resolve the name, returns a stand-in address under which to [`gossip`](Self::gossip) to it.
    pub fn name_seed(&self, name: &str, addrs: &[SocketAddr]) -> Option<SocketAddr> {
        let Config { proxy, tcp, .. } = &self.links.config;
        let is_served = proxy.as_ref()?.serves(name) && *tcp;
        self.links
            .seed_names
            .record(name, addrs)
            .filter(|_| is_served)
    }

    /// Shares the node's TCP port with another TLS service, and opens the port if necessary. The
    /// receiver gets the clients that ask for another protocol than a tunnel, in place of any earlier
    /// receiver. Up to 64 wait there, and further ones are closed.
    ///
    /// # Errors
    /// Returns the system's error if the port cannot be opened.
    pub fn guests(&self) -> io::Result<mpsc::Receiver<Guest>> {
        self.tcp_port.guests(&self.links)
    }

    /// Returns the revocations that this node knows. If they learn a new list, the node sends it to
    /// its peers at once, and closes its links to revoked nodes.
    pub fn revocations(&self) -> &Revocations {
        &self.links.credentials.revocations
    }

    /// Returns the policies that this node knows. It sends a new one to its peers at once.
    pub fn policies(&self) -> &Policies {
        &self.links.credentials.policies
    }

    /// Returns the period in which this node's certificate is valid.
    pub fn validity(&self) -> Validity {
        self.links.credentials.validity()
    }

    /// Replaces the node's certificate, key and authorities. New handshakes use them at once. Links
    /// that are up stay, unless the node would no longer accept the peer. Those close within a
    /// second. The revocation lists in the identity are [learnt](Revocations::learn).
    ///
    /// # Errors
    /// See [`RenewError`]. The transport then continues as before.
    pub fn renew(&self, identity: &Identity) -> Result<(), RenewError> {
        let links = &self.links;
        links.credentials.renew(identity)?;
        // A node that is leaving accepts no connections, and must not begin to again.
        if !links.tasks.draining().is_cancelled() {
            let server = links.credentials.server();
            links.endpoint.set_server_config(Some(server));
        }
        links.dialling(|dialling, now| dialling.renewed(now));
        links.dialling_changed.notify_waiters();
        Ok(())
    }

    /// Waits until frames are known to be missing, from a peer or to one, and returns how many.
    /// Cancelling the call loses nothing.
    ///
    /// Every frame that is counted as dropped is reported on the node that counts it. It is also
    /// reported on the peer, if that is alive and is reached again. The missing frames of one peer
    /// and direction are added up until a call returns the sum.
    ///
    /// `frames` is `None` if the number is unknown, and may be zero. There are three causes:
    /// - A peer is [forgotten](Self::forget), and may be dead.
    /// - A peer that was forgotten is [known](Peer::know) again. Both ends report this.
    /// - An incarnation of a peer ended, or was replaced, before it had sent everything.
    pub async fn gaps(&self) -> Vec<Gap> {
        self.links.gaps.take().await
    }

    /// Returns the counters of the transport.
    pub fn stats(&self) -> Stats {
        let mut stats = self.links.counters.snapshot();
        stats.links = stats.links.saturating_sub(self.links.dormant() as u64);
        stats
    }

    /// Shuts down gracefully. The node stops dialling and accepting, sends what is queued, waits
    /// until the peers have acknowledged it, and closes all links.
    ///
    /// This takes no longer than `deadline`. Messages that are not acknowledged by then may be
    /// lost. The transport cannot be used afterwards.
    pub async fn close(&self, deadline: Duration) {
        let (links, endpoint) = (&self.links, &self.links.endpoint);
        let start = Instant::now();
        let reserve = (deadline / 4).min(CLOSE_RESERVE);
        links.decide(|mesh| mesh.drain());
        endpoint.set_server_config(None);
        // After the deadline the links are closed regardless.
        let _ = timeout_at(start + deadline - reserve, links.tasks.drain()).await;
        let code = CloseCode::Shutdown;
        // A link over another port is not closed with the endpoint.
        for link in links.links_up() {
            code.close(&link.connection);
        }
        endpoint.close(code.number(), code.to_string().as_bytes());
        // QUIC keeps a closed connection for three probe time-outs, which is longer than necessary.
        let end = (Instant::now() + CLOSE_RESERVE).min(start + deadline);
        let _ = timeout_at(end, endpoint.wait_idle()).await;
        links.tasks.end();
    }
}

type Ports = (Arc<dyn AsyncUdpSocket>, Option<Box<dyn StreamListener>>);

/// Opens the UDP port, and if possible the TCP port with the same number.
fn open_ports(net: &dyn Net, listen: SocketAddr, with_tcp: bool) -> io::Result<Ports> {
    let mut retries = if listen.port() == 0 { PORT_RETRIES } else { 0 };
    loop {
        let socket = net.open(listen)?;
        let addr = socket.local_addr()?;
        match with_tcp.then(|| net.listen_streams(addr)).transpose() {
            Ok(listener) => return Ok((socket, listener)),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok((socket, None)),
            Err(_) if retries > 0 => retries -= 1,
            Err(error) => {
                warn!(%addr, %error, "cannot listen on TCP, so peers without UDP cannot dial this node");
                return Ok((socket, None));
            }
        }
    }
}

/// How often a node that may choose its port tries another one, because TCP has the number.
const PORT_RETRIES: u32 = 8;
/// The time to tell the peers that their links are closed, even if sending takes too long.
const CLOSE_RESERVE: Duration = Duration::from_millis(200);
