//! Runs real chitchat behind its guard, as a node does, and feeds it messages from peers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use chitchat::{ChitchatHandle, ChitchatId, spawn_chitchat};
use parking_lot::Mutex;
use tidings_identity::{
    Authority, AuthorityError, ClusterName, Identity, NodeCertificate, NodeId, NodeRun,
    Revocations, Validity,
};
use tokio::sync::{SetOnce, mpsc};
use tokio::task::yield_now;

use crate::config::Config;
use crate::credentials::{Credentials, Keyring};
use crate::fault::Faults;
use crate::gossip::chitchat_starter::gossip_config;
use crate::gossip::record_signer::RecordSigner;
use crate::gossip::shared::GossipShared;
use crate::gossip::socket::PipeTransport;
use crate::guard::Guard;
use crate::pipe::{Handover, Pipe};
#[cfg(test)]
use crate::wire::signed_record::text;

/// The gossip of one node. It sends only when a test asks for it.
pub(crate) struct TestNode {
    pub(crate) handle: ChitchatHandle,
    pub(crate) run: NodeRun,
    pub(crate) record_signer: RecordSigner,
    pub(crate) shared: Arc<GossipShared>,
    inbound: mpsc::Sender<(NodeRun, Bytes)>,
    outbound: mpsc::UnboundedReceiver<(SocketAddr, Bytes)>,
}

impl TestNode {
    /// Starts incarnation `incarnation` of node `n`.
    pub(crate) async fn start(n: u8, incarnation: u64) -> Self {
        Self::start_with(n, incarnation, keyring(n)).await
    }

    /// Starts incarnation `incarnation` of node `n` with these credentials.
    pub(crate) async fn start_with(n: u8, incarnation: u64, keyring: Keyring) -> Self {
        let config = Config {
            interval: "10s".parse().expect("it is within bounds"),
            ..Config::default()
        };
        let (inbound, messages) = mpsc::channel(16);
        let (sent, outbound) = mpsc::unbounded_channel();
        let hand_over = move |to, message| match sent.send((to, message)) {
            Ok(()) => Handover::Sent,
            Err(_) => Handover::Dropped,
        };
        let pipe = Pipe {
            outbound: Arc::new(hand_over),
            inbound: Box::new(messages),
            blame: Box::new(|_, _| ()),
        };
        let (shared, state) = (Arc::<GossipShared>::default(), Arc::new(SetOnce::new()));
        let gossip = gossip_config(&config, &run(n, incarnation), &cluster());
        let record_signer =
            RecordSigner::new(cluster(), node(n, incarnation), keyring.clone(), TICK);
        let record_signer = record_signer.expect("the key signs");
        let heartbeat = record_signer.heartbeat.clone();
        let guard = Guard::new(cluster(), node(n, incarnation), heartbeat, keyring);
        let transport = PipeTransport::new(
            pipe,
            mpsc::channel(1).0,
            shared.clone(),
            guard,
            state.clone(),
        );
        let handle = spawn_chitchat(gossip, Vec::new(), &transport).await;
        let handle = handle.expect("the pipe is not in use");
        let begin = |c: &mut chitchat::Chitchat| record_signer.begin(c.self_node_state(), 64);
        let begun = handle.with_chitchat(begin).await;
        begun.expect("the key signs");
        let _ = state.set(handle.chitchat());
        Self {
            handle,
            run: run(n, incarnation),
            record_signer,
            shared,
            inbound,
            outbound,
        }
    }

    /// Delivers a message and returns the answers, each with its destination.
    ///
    /// # Panics
    /// When gossip has ended.
    pub(crate) async fn receive(
        &mut self,
        from: &NodeRun,
        bytes: impl Into<Bytes>,
    ) -> Vec<(SocketAddr, Bytes)> {
        let _ = self.inbound.send((from.clone(), bytes.into())).await;
        self.settle().await
    }

    /// Starts a gossip round with the node at this address and returns the messages sent.
    pub(crate) async fn gossip(&mut self, to: SocketAddr) -> Vec<(SocketAddr, Bytes)> {
        let _ = self.handle.gossip(to);
        self.settle().await
    }

    /// Writes a record of this node.
    pub(crate) async fn set(&mut self, key: &str, value: &str) {
        let record_signer = &self.record_signer;
        let write =
            |c: &mut chitchat::Chitchat| record_signer.write(c.self_node_state(), key, value);
        let written = self.handle.with_chitchat(write).await;
        written.expect("the key signs");
    }

    /// The faults found in messages so far.
    pub(crate) fn faults(&self) -> Faults {
        self.shared.counters.faults()
    }

    /// Returns the known state of an incarnation: its version, and each key with its text.
    #[cfg(test)]
    pub(crate) async fn state_of(&self, node: &ChitchatId) -> Option<(u64, Vec<(String, String)>)> {
        let read = |c: &mut chitchat::Chitchat| {
            let state = c.node_state(node)?;
            let values = state.key_values().map(|(k, v)| (k.into(), text(v).into()));
            Some((state.max_version(), values.collect()))
        };
        self.handle.with_chitchat(read).await
    }

    /// Returns the heartbeat of an incarnation, if it is known.
    #[cfg(test)]
    pub(crate) async fn heartbeat_of(&self, node: &ChitchatId) -> Option<u64> {
        let read = |c: &mut chitchat::Chitchat| c.node_state(node).map(|s| s.heartbeat().into());
        self.handle.with_chitchat(read).await
    }

    async fn settle(&mut self) -> Vec<(SocketAddr, Bytes)> {
        // Gossip runs on the test's thread and waits only for messages.
        while self.inbound.capacity() < self.inbound.max_capacity() && !self.inbound.is_closed() {
            yield_now().await;
        }
        for _ in 0..SETTLED_YIELDS {
            yield_now().await;
        }
        let mut ended = pin!(self.handle.termination_watcher());
        tokio::select! {
            biased;
            end = &mut ended => panic!("gossip has ended: {end:?}"),
            () = std::future::ready(()) => {}
        }
        let mut sent = Vec::new();
        while let Ok(message) = self.outbound.try_recv() {
            sent.push(message);
        }
        sent
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// Makes the node write something and send its whole state to a second node. Panics if the second
/// one rejects any of it, or if either panics. No state that passed the guard may stop a node or
/// get its messages rejected.
pub(crate) async fn prove_sound(tested: &mut TestNode) {
    tested.set("b/0", "after").await;
    let mut other = TestNode::start(OTHER, 1).await;
    let (a, b) = (tested.run.clone(), other.run.clone());
    let mut messages = tested.gossip(b.addr).await;
    messages.extend(other.gossip(a.addr).await);
    for _ in 0..6 {
        let mut answers = Vec::new();
        for (to, bytes) in messages {
            if to == b.addr {
                answers.extend(other.receive(&a, bytes).await);
            } else if to == a.addr {
                answers.extend(tested.receive(&b, bytes).await);
            }
        }
        messages = answers;
    }
    let faults = other.faults();
    let room = faults.of(crate::fault::Fault::Room);
    assert_eq!(
        faults.total(),
        room,
        "refused what another took: {faults:?}"
    );
}

/// The cluster of all test nodes.
pub(crate) fn cluster() -> ClusterName {
    ClusterName::parse("bench").expect("it is a label")
}

/// Creates the guard of node `n`, whose records this signer writes.
#[cfg(test)]
pub(crate) fn guard(n: u8, incarnation: u64, record_signer: &RecordSigner) -> Guard {
    let run = node(n, incarnation);
    Guard::new(cluster(), run, record_signer.heartbeat.clone(), keyring(n))
}

/// Creates a guard of node `n` without a heartbeat, which is much faster.
pub(crate) fn guard_without_heartbeat(n: u8) -> Guard {
    Guard::new(cluster(), node(n, 1), None, keyring(n))
}

pub(crate) fn credentials(n: u8) -> Credentials {
    credentials_of(&identity(n))
}

pub(crate) fn credentials_of(identity: &Identity) -> Credentials {
    Credentials {
        signer: identity.signer(),
        trust: identity.trust().expect("there is an authority"),
        revocations: Revocations::new(identity),
        unix_time: Arc::new(|| NOW),
    }
}

#[cfg(test)]
pub(crate) fn record_signer(n: u8, incarnation: u64) -> RecordSigner {
    RecordSigner::new(cluster(), node(n, incarnation), keyring(n), TICK).expect("the key signs")
}

fn keyring(n: u8) -> Keyring {
    Keyring::new(Some(credentials(n)))
}

/// Returns the identity of node `n`, which is the same at each call.
pub(crate) fn identity(n: u8) -> Arc<Identity> {
    static ISSUED: Mutex<BTreeMap<u8, Arc<Identity>>> = Mutex::new(BTreeMap::new());
    let mut issued = ISSUED.lock();
    Arc::clone(issued.entry(n).or_insert_with(|| Arc::new(issue(n))))
}

/// Issues a new certificate for node `n`.
pub(crate) fn issue(n: u8) -> Identity {
    issue_by(|authority, validity| authority.issue(&run(n, 1).node, validity))
}

/// Issues a new certificate for node `n`, with a key that signs slowly.
#[cfg(test)]
pub(crate) fn issue_slow(n: u8) -> Identity {
    let key = include_str!("../../../identity/tests/files/p384-key.pem");
    issue_by(|authority, validity| authority.issue_for_key(&run(n, 1).node, key, validity))
}

/// Revokes all certificates of node `n`.
#[cfg(test)]
pub(crate) fn revoke(n: u8) -> tidings_identity::RevocationList {
    let list = authority().revoke(None, &run(n, 1).node, NOW);
    list.expect("the list has room")
}

/// Returns the authority of all test nodes.
fn authority() -> &'static Authority {
    static AUTHORITY: OnceLock<Authority> = OnceLock::new();
    AUTHORITY.get_or_init(|| Authority::create(&cluster(), validity()).expect("it can be made"))
}

fn validity() -> Validity {
    Validity::starting(NOW, Duration::from_secs(3_600)).expect("it is not far")
}

/// Issues a certificate from the authority of all test nodes.
fn issue_by(
    issue: impl FnOnce(&Authority, Validity) -> Result<NodeCertificate, AuthorityError>,
) -> Identity {
    let authority = authority();
    let node = issue(authority, validity()).expect("it can be issued");
    let ca = authority.certificate_pem();
    let identity = Identity::from_pem(ca, &node.certificate_pem, &node.key_pem);
    identity.expect("it was just issued")
}

/// Incarnation `incarnation` of node `n`, as a chitchat id.
pub(crate) fn node(n: u8, incarnation: u64) -> ChitchatId {
    let run = run(n, incarnation);
    ChitchatId::new(run.node.as_str(), run.incarnation.get(), run.addr)
}

/// Incarnation `incarnation` of node `n`.
pub(crate) fn run(n: u8, incarnation: u64) -> NodeRun {
    let node = NodeId::parse(&format!("n{n}")).expect("it is a label");
    NodeRun::new(node, incarnation.into(), ([10, 0, 0, n], 4_000).into())
}

/// The yields after which gossip has done all that it can do.
const SETTLED_YIELDS: usize = 8;

/// The number of a node that no test uses.
const OTHER: u8 = 200;

/// The wall-clock time of all tests.
const NOW: Duration = Duration::from_secs(1_800_000_000);

/// The interval between heartbeats.
const TICK: Duration = Duration::from_millis(25);
