//! A node that only exchanges gossip, and does so only when a test asks for it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chitchat::{ChitchatMessage, Deserializable};
use parking_lot::Mutex;
use tidings_identity::{
    Authority, AuthorityError, ClusterName, Identity, NodeCertificate, NodeId, NodeRun,
    Revocations, Validity,
};
use tokio::time::Instant;

use crate::credentials::{Credentials, Keyring};
use crate::exchange::{Exchange, Received};
use crate::fault::{Fault, Faults};
use crate::links::GOSSIP_BYTES_MAX;
use crate::record_signer::RecordSigner;
use crate::wire::name_range::NameRange;
#[cfg(test)]
use crate::wire::signed_record::text;

pub(crate) struct TestNode {
    pub(crate) run: NodeRun,
    pub(crate) record_signer: RecordSigner,
    pub(crate) exchange: Exchange,
    /// The nodes that it takes for down. It takes all others for running, unless they have left.
    pub(crate) down: Vec<NodeRun>,
    faults: Faults,
}

impl TestNode {
    /// Starts incarnation `incarnation` of node `n`.
    pub(crate) async fn start(n: u8, incarnation: u64) -> Self {
        Self::start_with(n, incarnation, keyring(n)).await
    }

    /// Starts the nodes from 1 on.
    #[cfg(test)]
    pub(crate) async fn several<const N: usize>() -> [Self; N] {
        let starting = (1..=N as u8).map(|n| Self::start(n, 1));
        let nodes = futures_util::future::join_all(starting).await;
        nodes.try_into().ok().unwrap()
    }

    /// Starts incarnation `incarnation` of node `n` with these credentials.
    pub(crate) async fn start_with(n: u8, incarnation: u64, keyring: Keyring) -> Self {
        let run = run(n, incarnation);
        let record_signer = RecordSigner::new(cluster(), run.clone(), keyring.clone(), TICK);
        let record_signer = record_signer.expect("the key signs");
        let heartbeat = record_signer.heartbeat.clone();
        let mut exchange = Exchange::start(cluster(), run.clone(), heartbeat, keyring).await;
        let begun = record_signer.begin(&mut exchange.engine, 64);
        begun.expect("the key signs");
        Self {
            run,
            record_signer,
            exchange,
            down: Vec::new(),
            faults: Faults::default(),
        }
    }

    /// Delivers a message, and returns the answer.
    pub(crate) async fn receive(
        &mut self,
        from: &NodeRun,
        bytes: impl AsRef<[u8]>,
    ) -> Option<Vec<u8>> {
        Some(self.take(from, bytes.as_ref()).await.answer?.message)
    }

    /// Returns a Syn about the first page of all names.
    pub(crate) fn syn(&mut self, to: &NodeRun) -> Vec<u8> {
        self.request(to, &NameRange::default())
    }

    pub(crate) fn request(&mut self, to: &NodeRun, range: &NameRange) -> Vec<u8> {
        let syn = self.exchange.request(Some(to), range, Instant::now());
        check_sent(&syn);
        syn
    }

    /// Delivers a message, and returns all its consequences.
    pub(crate) async fn take(&mut self, from: &NodeRun, bytes: &[u8]) -> Received {
        let is_running = |run: &NodeRun| !self.down.contains(run);
        let received = self
            .exchange
            .receive(from, bytes, &is_running, Instant::now())
            .await;
        let received = received.inspect_err(|error| self.faults.add(error.fault(), 1));
        let received = received.unwrap_or_default();
        for (fault, times) in Fault::ALL.into_iter().zip(received.dropped) {
            self.faults.add(fault, times);
        }
        if let Some(answer) = &received.answer {
            check_sent(&answer.message);
        }
        received
    }

    /// Sends a Syn to a peer, and takes its answer. Returns the Ack.
    pub(crate) async fn fetch(&mut self, peer: &mut Self) -> Option<Vec<u8>> {
        let syn = self.syn(&peer.run);
        let syn_ack = peer.receive(&self.run, syn).await?;
        self.receive(&peer.run, syn_ack).await
    }

    /// Writes a record of this node.
    pub(crate) fn set(&mut self, key: &str, value: &str) {
        let engine = &mut self.exchange.engine;
        let written = self.record_signer.write(engine, key, value);
        written.expect("the key signs");
    }

    /// Signs all records again, with the present credentials.
    #[cfg(test)]
    pub(crate) async fn renew(&mut self) {
        let engine = &mut self.exchange.engine;
        self.record_signer.renew(engine).await.unwrap();
    }

    /// The faults found in messages so far.
    pub(crate) fn faults(&self) -> Faults {
        self.faults
    }

    /// Returns the known state of an incarnation: its version, and each key with its text.
    #[cfg(test)]
    pub(crate) fn state_of(&self, run: &NodeRun) -> Option<(u64, Vec<(String, String)>)> {
        let engine = &self.exchange.engine;
        let state = if *run == self.run {
            engine.local()
        } else {
            engine.get(run)?
        };
        let values = state.values();
        let texts = values.map(|value| (value.key.into(), text(value.value).into()));
        Some((state.version(), texts.collect()))
    }
}

/// Panics unless a message is short enough for the links, and chitchat reads its delta if it is an Ack without a range.
fn check_sent(message: &[u8]) {
    assert!(message.len() <= GOSSIP_BYTES_MAX);
    if let Some(mut bytes) = message.strip_prefix(&[0x53, 0xb0, 0, 2]) {
        let delta = Deserializable::deserialize(&mut bytes).expect("chitchat reads it");
        drop(ChitchatMessage::Ack { delta });
    }
}

/// Makes the node write something and send its whole state to a second node. Panics if the second
/// one rejects any of it. No state that passed the guard may stop a node or get its messages rejected.
pub(crate) async fn prove_sound(tested: &mut TestNode) {
    tested.set("b/0", "after");
    let mut other = TestNode::start(OTHER, 1).await;
    for _ in 0..3 {
        other.fetch(tested).await;
        if let Some(ack) = tested.fetch(&mut other).await {
            other.receive(&tested.run, ack).await;
        }
    }
    let faults = other.faults();
    let room = faults.of(Fault::Room);
    assert_eq!(
        faults.total(),
        room,
        "refused what another took: {faults:?}"
    );
}

/// Runs a test with a paused clock.
pub(crate) fn run_paused<T>(test: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    // The fuzz targets are built without tokio's tools for tests.
    #[cfg(test)]
    runtime.start_paused(true);
    let runtime = runtime.enable_time().build();
    runtime.expect("it needs no resources").block_on(test)
}

/// The cluster of all test nodes.
pub(crate) fn cluster() -> ClusterName {
    ClusterName::parse("bench").expect("it is a label")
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
    RecordSigner::new(cluster(), run(n, incarnation), keyring(n), TICK).expect("the key signs")
}

pub(crate) fn keyring(n: u8) -> Keyring {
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

/// Incarnation `incarnation` of node `n`.
pub(crate) fn run(n: u8, incarnation: u64) -> NodeRun {
    let node = NodeId::parse(&format!("n{n}")).expect("it is a label");
    NodeRun::new(node, incarnation.into(), ([10, 0, 0, n], 4_000).into())
}

/// The number of a node that no test uses.
const OTHER: u8 = 200;

/// The wall-clock time of all tests.
const NOW: Duration = Duration::from_secs(1_800_000_000);

/// The interval between heartbeats.
const TICK: Duration = Duration::from_millis(25);
