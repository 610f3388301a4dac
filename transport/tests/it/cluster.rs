//! Nodes for the tests, with real certificates on loopback.

pub(crate) mod change_log;
pub(crate) mod firewall;
pub(crate) mod log;
pub(crate) mod raw;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_identity::{
    Authority, Identity, Incarnation, NodeCertificate, NodeId, NodeRun, Validity,
};
use tidings_transport::{
    Answering, Budget, ChangeSink, ChangeSource, Config, Credit, GossipReceiver, LinkInfo, LinkUp,
    Local, Net, Peer, Pending, Receive, SystemNet, Transport, Violation,
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use change_log::{ChangeLog, Sink, Source};

pub(crate) struct Cluster {
    pub(crate) authority: Authority,
}

pub(crate) struct Node {
    pub(crate) transport: Transport,
    pub(crate) gossip: GossipReceiver,
    pub(crate) received: Arc<Received>,
    pub(crate) tasks: TaskTracker,
    pub(crate) token: CancellationToken,
}

/// Everything that a node has received. The frames are grouped by sender and incarnation.
#[derive(Default)]
pub(crate) struct Received {
    frames: Mutex<BTreeMap<(String, Incarnation), Vec<Bytes>>>,
    credits: Mutex<Vec<Credit>>,
    /// Questions that are not answered yet.
    unanswered: Mutex<Vec<Answering>>,
    pub(crate) changes: Arc<ChangeLog>,
}

impl Cluster {
    pub(crate) fn new(name: &str) -> Self {
        let authority = Authority::create(&name.parse().unwrap(), hour()).unwrap();
        Self { authority }
    }

    pub(crate) fn certificate(&self, node: &str) -> NodeCertificate {
        self.authority.issue(&name(node), hour()).unwrap()
    }

    pub(crate) fn identity(&self, node: &str) -> Identity {
        self.identity_of(&self.certificate(node))
    }

    pub(crate) fn identity_of(&self, node: &NodeCertificate) -> Identity {
        let ca = self.authority.certificate_pem();
        Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap()
    }

    pub(crate) fn start(&self, node: &str) -> Node {
        self.start_at(node, local())
    }

    pub(crate) fn start_at(&self, node: &str, local: Local) -> Node {
        Node::start(self.identity(node), Config::default(), local)
    }

    pub(crate) fn start_with(&self, node: &str, config: Config) -> Node {
        Node::start(self.identity(node), config, local())
    }
}

impl Node {
    pub(crate) fn start(identity: Identity, config: Config, local: Local) -> Self {
        Self::start_on(Arc::new(SystemNet), identity, config, local)
    }

    pub(crate) fn start_on(
        net: Arc<dyn Net>,
        identity: Identity,
        config: Config,
        local: Local,
    ) -> Self {
        let received = Arc::new(Received::default());
        let (tasks, token) = (TaskTracker::new(), CancellationToken::new());
        let (transport, gossip) = Transport::start(
            config,
            local,
            identity,
            net,
            received.clone(),
            tasks.clone(),
            token.clone(),
        )
        .unwrap();
        Self {
            transport,
            gossip,
            received,
            tasks,
            token,
        }
    }

    /// Returns the node's name and address, with the usual incarnation.
    pub(crate) fn run(&self) -> NodeRun {
        let (name, addr) = (self.transport.name().clone(), self.transport.advertise());
        NodeRun::new(name, INCARNATION, addr)
    }

    pub(crate) fn keep(&self, peer: &Node) {
        self.transport.keep(&peer.run());
    }

    pub(crate) fn keep_run(&self, peer: &Node, incarnation: Incarnation) {
        let run = NodeRun {
            incarnation,
            ..peer.run()
        };
        self.transport.keep(&run);
    }

    /// Sends a frame on the lane of `key`.
    pub(crate) fn send(&self, to: &Node, key: u64, payload: impl Into<Bytes>) {
        self.transport
            .peer(to.transport.name())
            .send(key, &[], &payload.into())
            .unwrap();
    }

    pub(crate) fn linked(&self, peer: &Node) -> bool {
        self.link_to(peer).is_some_and(|link| link.up.is_some())
    }

    pub(crate) fn link_to(&self, peer: &Node) -> Option<LinkInfo> {
        let mut links = self.transport.links().into_iter();
        links.find(|link| link.peer == *peer.transport.name())
    }

    /// Returns the links that are up.
    pub(crate) fn links_up(&self) -> Vec<LinkUp> {
        let links = self.transport.links().into_iter();
        links.filter_map(|link| link.up).collect()
    }

    /// Returns the frames from the usual incarnation of `peer`.
    pub(crate) fn frames_from(&self, peer: &Node) -> Vec<Bytes> {
        self.received
            .from(peer.transport.name().as_str(), INCARNATION)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.token.cancel();
    }
}

impl Received {
    pub(crate) fn credits(&self) -> Vec<Credit> {
        self.credits.lock().clone()
    }

    /// Returns the number of questions that are not answered yet.
    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered.lock().len()
    }

    pub(crate) fn answer_all(&self, answer: &[u8]) {
        let unanswered = std::mem::take(&mut *self.unanswered.lock());
        let answer = Bytes::copy_from_slice(answer);
        unanswered
            .into_iter()
            .for_each(|one| one.answer(answer.clone()));
    }

    pub(crate) fn forget_all(&self) {
        self.unanswered.lock().clear();
    }

    pub(crate) fn from(&self, peer: &str, incarnation: Incarnation) -> Vec<Bytes> {
        let frames = self.frames.lock();
        let key = (peer.to_owned(), incarnation);
        frames.get(&key).cloned().unwrap_or_default()
    }
}

impl Receive for Received {
    fn frames(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frames: &mut std::slice::Iter<'_, Bytes>,
    ) -> Result<(), Violation> {
        for frame in frames {
            if frame == UNFIT {
                return Err(Violation::new("this is unfit"));
            }
            let key = (from.name().to_string(), incarnation);
            self.frames
                .lock()
                .entry(key)
                .or_default()
                .push(frame.clone());
        }
        Ok(())
    }

    fn credit(&self, _: &Arc<Peer>, _: Incarnation, credit: Credit) {
        self.credits.lock().push(credit);
    }

    fn question(&self, from: &Arc<Peer>, _: Incarnation, question: Bytes, answering: Answering) {
        if question == HOLD {
            return self.unanswered.lock().push(answering);
        }
        let answer = [from.name().as_str().as_bytes(), b" asks ", &question].concat();
        answering.answer(answer.into());
    }

    fn change_sink<'a>(&'a self, _: &'a NodeRun) -> Pending<'a, Option<Box<dyn ChangeSink>>> {
        Box::pin(async { Some(Box::new(Sink(self.changes.clone())) as _) })
    }

    fn change_source(&self, after: u64) -> Pending<'_, Option<Box<dyn ChangeSource>>> {
        let source = Source(self.changes.clone(), after as usize);
        Box::pin(async { Some(Box::new(source) as _) })
    }
}

/// A question that is not answered at once.
pub(crate) const HOLD: &[u8] = b"hold";

/// A frame that every receiver in these tests refuses.
pub(crate) const UNFIT: &[u8] = b"unfit";

pub(crate) const INCARNATION: Incarnation = Incarnation::new(1);

/// How long a test waits for an outcome. Only a failing test waits this long.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

pub(crate) fn name(text: &str) -> NodeId {
    text.parse().unwrap()
}

/// Returns the settings of a node on any free port of loopback.
pub(crate) fn local() -> Local {
    Local {
        listen: ([127, 0, 0, 1], 0).into(),
        advertise: None,
        incarnation: INCARNATION,
        frame_bytes_max: (1 << 20) + (64 << 10),
        budget: Arc::new(Budget::new(usize::MAX)),
    }
}

/// Returns the settings of a second incarnation of a node.
pub(crate) fn later() -> Local {
    Local {
        incarnation: INCARNATION.next(),
        ..local()
    }
}

/// Returns the settings of a node that listens on all addresses. So all of 127.0.0.0/8 lead to it.
pub(crate) fn everywhere(port: u16) -> Local {
    Local {
        listen: ([0, 0, 0, 0], port).into(),
        advertise: Some(([127, 0, 0, 1], port).into()),
        ..local()
    }
}

pub(crate) fn free_port() -> u16 {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.local_addr().unwrap().port()
}

pub(crate) fn hour() -> Validity {
    Validity::starting(SystemNet.unix_time(), Duration::from_secs(3600)).unwrap()
}

/// Returns a frame of `bytes` bytes that begins with its number.
pub(crate) fn numbered(number: u32, bytes: usize) -> Bytes {
    let mut frame = number.to_be_bytes().to_vec();
    frame.resize(bytes.max(4), 0);
    frame.into()
}

pub(crate) fn number(frame: &Bytes) -> u32 {
    u32::from_be_bytes(frame[..4].try_into().unwrap())
}

pub(crate) async fn linked(a: &Node, b: &Node) {
    eventually("the two nodes have a link", || a.linked(b) && b.linked(a)).await;
}

/// Waits until `condition` holds.
pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "never: {what}");
        sleep(Duration::from_millis(2)).await;
    }
}
