//! A network in memory that carries gossip between memberships, with faults on demand.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidings_identity::{Authority, ClusterName, Identity, NodeId, NodeRun, Revocations, Validity};
use tidings_membership::{
    AgentName, Config, Credentials, Event, Links, Member, MemberId, MemberIds, Membership, Network,
    Pattern, Scope, View, Watch,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

type Sides = Box<dyn Fn(usize, usize) -> bool + Send>;

/// The network of one test.
#[derive(Clone, Default)]
pub(crate) struct Switchboard(Arc<Mutex<Wires>>);

#[derive(Default)]
struct Wires {
    /// The newest incarnation at each address, and its inbox. A crash closes the inbox.
    ports: BTreeMap<SocketAddr, (NodeRun, mpsc::Sender<(NodeRun, Bytes)>)>,
    /// Whether a message from one node to another arrives. All do by default.
    passes: Option<Sides>,
    /// Whether the links of one node accept a message for another. They accept all by default.
    accepts: Option<Sides>,
    /// The blamed incarnations and the reasons.
    blamed: Vec<(NodeRun, String)>,
}

/// The links of one node, without change streams. It has one to each running node that it reaches in both
/// directions.
pub(crate) struct BoardLinks {
    board: Switchboard,
    local: NodeRun,
    /// The nodes without a link, and since when this node knows that.
    silent: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Switchboard {
    /// Returns the messages for this incarnation of a node. It replaces an earlier one with the same address.
    fn connect(&self, run: NodeRun) -> BoxStream<'static, (NodeRun, Bytes)> {
        let (port, mut inbound) = mpsc::channel(INBOX_MESSAGES);
        self.0.lock().ports.insert(run.addr, (run, port));
        Box::pin(stream::poll_fn(move |cx| inbound.poll_recv(cx)))
    }

    pub(crate) fn links(&self, local: NodeRun) -> BoardLinks {
        BoardLinks {
            board: self.clone(),
            local,
            silent: Mutex::default(),
        }
    }

    /// Delivers bytes to a node, as if `from` had sent them.
    pub(crate) fn deliver(&self, from: NodeRun, to: SocketAddr, bytes: Bytes) {
        let wires = self.0.lock();
        let passes = wires.passes.as_ref();
        if passes.is_none_or(|passes| passes(number(from.addr), number(to)))
            && let Some((_, port)) = wires.ports.get(&to)
        {
            let _ = port.try_send((from, bytes));
        }
    }

    /// Lets only messages arrive for which `passes(from, to)` holds.
    pub(crate) fn cut(&self, passes: impl Fn(usize, usize) -> bool + Send + 'static) {
        self.0.lock().passes = Some(Box::new(passes));
    }

    /// Lets the links accept only the messages for which `accepts(from, to)` holds. The links stay up.
    pub(crate) fn accept(&self, accepts: impl Fn(usize, usize) -> bool + Send + 'static) {
        self.0.lock().accepts = Some(Box::new(accepts));
    }

    /// Returns all blamed incarnations and the reasons.
    pub(crate) fn blamed(&self) -> Vec<(NodeRun, String)> {
        self.0.lock().blamed.clone()
    }

    pub(crate) fn heal(&self) {
        self.0.lock().passes = None;
    }
}

impl Links for BoardLinks {
    fn gossip(&self, to: SocketAddr, message: Bytes) -> bool {
        let (board, from) = (self.board.clone(), self.local.clone());
        let refuses = |accepts: &Sides| !accepts(number(from.addr), number(to));
        if board.0.lock().accepts.as_ref().is_some_and(refuses) {
            return false;
        }
        TaskTracker::new().spawn(async move {
            sleep(LATENCY).await;
            board.deliver(from, to, message);
        });
        true
    }

    fn blame(&self, sender: &NodeRun, reason: &str) {
        let blamed = (sender.clone(), reason.to_owned());
        self.board.0.lock().blamed.push(blamed);
    }

    fn probe(&self, run: &NodeRun, message: Bytes) {
        if self.is_linked(run) {
            self.gossip(run.addr, message);
        }
    }

    fn unanswered(&self) -> Vec<(NodeId, Instant)> {
        let runs: Vec<_> = self
            .board
            .0
            .lock()
            .ports
            .values()
            .map(|(run, _)| run.clone())
            .collect();
        let mut silent = self.silent.lock();
        for run in runs {
            match self.is_linked(&run) {
                true => _ = silent.remove(&run.node),
                false => _ = silent.entry(run.node).or_insert_with(Instant::now),
            }
        }
        silent.clone().into_iter().collect()
    }

    fn is_linked(&self, run: &NodeRun) -> bool {
        let wires = self.board.0.lock();
        let (local, peer) = (number(self.local.addr), number(run.addr));
        let port = wires.ports.get(&run.addr);
        let passes = wires.passes.as_ref();
        port.is_some_and(|(newest, port)| newest == run && !port.is_closed())
            && passes.is_none_or(|passes| passes(local, peer) && passes(peer, local))
    }
}

/// The parameters of a node.
pub(crate) struct Setup {
    pub(crate) config: Config,
    pub(crate) run: NodeRun,
    pub(crate) cluster: ClusterName,
}

/// A node of a test. Dropping it is a crash.
pub(crate) struct Node {
    pub(crate) membership: Membership,
    pub(crate) seeds: watch::Sender<Vec<SocketAddr>>,
    pub(crate) token: CancellationToken,
    pub(crate) tasks: TaskTracker,
    /// All events that its sink received.
    pub(crate) events: Arc<Mutex<Vec<Event>>>,
    /// The most events that its sink received in one call.
    pub(crate) events_at_once: Arc<AtomicUsize>,
    revocations: Revocations,
    ids: Mutex<MemberIds>,
}

impl Node {
    /// Starts node `n` with these seeds.
    pub(crate) async fn start(board: &Switchboard, n: usize, seeds: &[usize]) -> Self {
        Self::start_with(board, setup(n), seeds).await
    }

    pub(crate) async fn start_with(board: &Switchboard, setup: Setup, seeds: &[usize]) -> Self {
        let links = board.links(setup.run.clone());
        Self::start_on(board, setup, seeds, links).await
    }

    pub(crate) async fn start_on(
        board: &Switchboard,
        setup: Setup,
        seeds: &[usize],
        links: impl Links + 'static,
    ) -> Self {
        let Setup {
            config,
            run,
            cluster,
        } = setup;
        let credentials = credentials(&cluster, &run);
        let revocations = credentials.revocations.clone();
        let seeds = watch::Sender::new(seeds.iter().copied().map(addr).collect());
        let (tasks, token) = (TaskTracker::new(), CancellationToken::new());
        let events = Arc::new(Mutex::new(Vec::new()));
        let received = events.clone();
        let events_at_once = Arc::new(AtomicUsize::new(0));
        let at_once = events_at_once.clone();
        let sink = move |events: Vec<Event>| {
            at_once.fetch_max(events.len(), Relaxed);
            received.lock().extend(events);
        };
        let network = Network {
            credentials: Some(credentials),
            links: Arc::new(links),
            inbound: board.connect(run.clone()),
            seeds: seeds.subscribe(),
            events: Box::new(sink),
        };
        let membership = Membership::start(
            config,
            run,
            cluster,
            &[],
            network,
            |task| {
                tasks.spawn(task);
            },
            token.clone(),
        )
        .await
        .unwrap();
        Self {
            membership,
            seeds,
            token,
            tasks,
            events,
            events_at_once,
            revocations,
            ids: Mutex::default(),
        }
    }

    pub(crate) fn join(&self, topic: &str) -> MemberId {
        self.join_in(&Scope::default(), topic)
    }

    /// Joins topics with random names, which compress badly.
    pub(crate) fn join_random(&self, count: usize, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..count {
            self.join(&format!("{:x}", rng.random::<u128>()));
        }
    }

    pub(crate) fn join_in(&self, scope: &Scope, topic: &str) -> MemberId {
        let member = self.ids.lock().next(1_700_000_000_000);
        let agent = AgentName::parse("tester").ok();
        self.membership
            .join(scope, &pattern(topic), member, agent)
            .unwrap();
        member
    }

    pub(crate) fn leave(&self, topic: &str, member: MemberId) {
        self.membership
            .leave(&Scope::default(), &pattern(topic), member)
            .unwrap();
    }

    /// Tells the node that the certificate of node `n` is revoked.
    pub(crate) fn revoke(&self, n: usize) {
        let Setup { run, cluster, .. } = setup(n);
        let list = AUTHORITIES.lock()[&cluster].revoke(None, &run.node, NOW);
        self.revocations.learn(&list.unwrap()).unwrap();
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.membership.view()
    }

    /// Returns the names of the live nodes in its view.
    pub(crate) fn live(&self) -> Vec<String> {
        let nodes = self.view().nodes().into_iter().filter(|node| node.live);
        nodes.map(|node| node.run.node.to_string()).collect()
    }
}

/// Starts the nodes `0..count`, with the first three as seeds, and waits until all see each other.
pub(crate) async fn cluster(board: &Switchboard, count: usize) -> Vec<Node> {
    cluster_with(board, (0..count).map(setup).collect()).await
}

pub(crate) async fn cluster_with(board: &Switchboard, setups: Vec<Setup>) -> Vec<Node> {
    let count = setups.len();
    let seeds: Vec<_> = (0..count.min(3)).collect();
    let mut nodes = Vec::new();
    for setup in setups {
        nodes.push(Node::start_with(board, setup, &seeds).await);
        // Avoids gossip rounds at the same moment.
        sleep(Duration::from_millis(37)).await;
    }
    let all_see_all = || nodes.iter().all(|node| node.live().len() == count);
    until(
        "all nodes see each other",
        Duration::from_secs(5),
        all_see_all,
    )
    .await;
    nodes
}

/// The first incarnation of node `n`, with default settings.
pub(crate) fn setup(n: usize) -> Setup {
    let node = NodeId::parse(&format!("n{n}")).unwrap();
    Setup {
        config: Config::default(),
        run: NodeRun::new(node, 1.into(), addr(n)),
        cluster: ClusterName::default(),
    }
}

/// A little more than the time between two routine exchanges, which repair what the summaries of views do not show.
pub(crate) fn routine_pause() -> Duration {
    Config::default().dead_node_grace.get() / 10
}

pub(crate) fn addr(n: usize) -> SocketAddr {
    ([10, 0, 0, 1], 1000 + n as u16).into()
}

pub(crate) fn number(addr: SocketAddr) -> usize {
    usize::from(addr.port()) - 1000
}

pub(crate) fn pattern(text: &str) -> Pattern {
    Pattern::parse(text).unwrap()
}

/// Returns the members of a topic in the default scope, sorted.
pub(crate) fn members(view: &View, topic: &str) -> Vec<MemberId> {
    let found = view.members(&Scope::default(), &pattern(topic));
    let mut ids: Vec<_> = found.into_iter().map(|m: Member| m.member).collect();
    ids.sort();
    ids
}

/// Returns the content on which the views of connected nodes agree.
pub(crate) fn contents(view: &View) -> Vec<(Scope, Pattern, Vec<MemberId>)> {
    let topics = view.topics().into_iter();
    topics
        .map(|topic| {
            let found = view.members(&topic.scope, &topic.pattern);
            let mut ids: Vec<_> = found.into_iter().map(|m| m.member).collect();
            ids.sort();
            (topic.scope, topic.pattern, ids)
        })
        .collect()
}

/// Waits for a condition and returns how long it took.
pub(crate) async fn until(
    what: &str,
    deadline: Duration,
    mut holds: impl FnMut() -> bool,
) -> Duration {
    let start = Instant::now();
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    match timeout(deadline, wait).await {
        Ok(()) => start.elapsed(),
        Err(_) => panic!("not within {deadline:?}: {what}"),
    }
}

/// Returns the next events of a watch, with a deadline.
pub(crate) async fn next(watch: &mut Watch) -> Vec<Event> {
    let next = timeout(Duration::from_secs(10), watch.next()).await;
    next.expect("it is told something")
        .expect("membership goes on")
}

/// The delivery time of a message.
const LATENCY: Duration = Duration::from_millis(1);
/// The messages that may wait for a node.
const INBOX_MESSAGES: usize = 4096;

static AUTHORITIES: Mutex<BTreeMap<ClusterName, Authority>> = Mutex::new(BTreeMap::new());

/// Issues credentials from the authority of this cluster.
fn credentials(cluster: &ClusterName, run: &NodeRun) -> Credentials {
    let validity = Validity::starting(NOW, Duration::from_secs(86_400)).unwrap();
    let mut authorities = AUTHORITIES.lock();
    let authority = authorities
        .entry(cluster.clone())
        .or_insert_with(|| Authority::create(cluster, validity).unwrap());
    let node = authority.issue(&run.node, validity).unwrap();
    let ca = authority.certificate_pem();
    let identity = Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap();
    Credentials {
        signer: identity.signer(),
        trust: identity.trust().unwrap(),
        revocations: Revocations::new(&identity),
        unix_time: Arc::new(|| NOW),
    }
}

/// The wall-clock time of all tests.
const NOW: Duration = Duration::from_secs(1_800_000_000);
