//! Helpers that most tests use.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tidings::config::SystemNet;
use tidings::identity::{Authority, Validity};
use tidings::{
    Config, Delivery, Identity, Inbox, LocalCluster, Message, Node, Session, SessionOptions,
};
use tidings_identity::Incarnation;
use tidings_transport::{Budget, GossipReceiver, Local, Net, Receive, Transport};
use tokio::time::{sleep, timeout};

use crate::DEADLINE;

/// Starts this many nodes, and waits until they see each other.
pub(crate) async fn cluster(nodes: usize) -> LocalCluster {
    let cluster = LocalCluster::start(nodes).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    cluster
}

/// Opens a session with default options.
pub(crate) fn open_session(node: &Node) -> (Session, Inbox) {
    node.session(SessionOptions::default()).unwrap()
}

/// Waits for the next message.
pub(crate) async fn next(inbox: &mut Inbox) -> Arc<Message> {
    match timeout(DEADLINE, inbox.recv()).await.unwrap().unwrap() {
        Delivery::Message { message, .. } => message,
        Delivery::Missed(count) => panic!("{count} messages were lost"),
    }
}

/// Waits until the condition is true.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    let waited = timeout(DEADLINE, wait).await;
    assert!(waited.is_ok(), "not in time: {what}");
}

/// Any free port of loopback.
pub(crate) fn loopback() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

pub(crate) fn hour() -> Validity {
    Validity::starting(SystemNet.unix_time(), Duration::from_secs(3600)).unwrap()
}

/// Issues an identity that is valid for an hour.
pub(crate) fn identity(authority: &Authority, name: &str) -> Identity {
    let issued = authority.issue(&name.parse().unwrap(), hour()).unwrap();
    let ca = authority.certificate_pem();
    Identity::from_pem(ca, &issued.certificate_pem, &issued.key_pem).unwrap()
}

/// Starts a node of this authority, which looks for the others at `seed`.
pub(crate) async fn start_node(
    authority: &Authority,
    name: &str,
    seed: Option<&Node>,
    config: Config,
) -> Node {
    let config = Config {
        listen: loopback(),
        seeds: seed
            .and_then(Node::addr)
            .map(Into::into)
            .into_iter()
            .collect(),
        ..config
    };
    Node::start(config, Some(identity(authority, name)))
        .await
        .unwrap()
}

pub(crate) fn authority() -> Authority {
    Authority::create(&"c".parse().unwrap(), hour()).unwrap()
}

/// Starts the links of a node without membership. Gossip is read only by the test.
pub(crate) fn start_transport(
    identity: Identity,
    receiver: Arc<dyn Receive>,
) -> (Transport, GossipReceiver) {
    let local = Local {
        listen: loopback(),
        advertise: None,
        incarnation: Incarnation::new(1),
        frame_bytes_max: 1 << 20,
        budget: Arc::new(Budget::new(usize::MAX)),
    };
    Transport::start(
        Default::default(),
        local,
        identity,
        Arc::new(SystemNet),
        receiver,
        Default::default(),
        Default::default(),
    )
    .unwrap()
}
