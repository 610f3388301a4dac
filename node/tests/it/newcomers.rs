//! A node that has just started, before it and its peers show each other.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidings::config::Seed;
use tidings::identity::Authority;
use tidings::requests::RequestError;
use tidings::{Config, Message, Node, Receipt, Topic};
use tidings_identity::{Incarnation, NodeRun};
use tidings_transport::{ChangeSource, Credit, Peer, Pending, Receive, Violation};
use tokio::time::{Instant, timeout};

use crate::DEADLINE;
use crate::clock::SteadyClock;
use crate::support::{
    authority, hour, identity, loopback, open_session, start_node, start_transport, until,
};

/// Collects the frames that arrive at a node without membership.
#[derive(Default)]
struct Frames {
    received: Mutex<Vec<Bytes>>,
    /// The messages of the node's change stream.
    changes: Vec<Bytes>,
}

impl Frames {
    fn has(&self, payload: &[u8]) -> bool {
        self.received
            .lock()
            .iter()
            .any(|frame| frame.ends_with(payload))
    }
}

impl Receive for Frames {
    fn frames(
        &self,
        _: &Arc<Peer>,
        _: Incarnation,
        frames: &mut std::slice::Iter<'_, Bytes>,
    ) -> Result<(), Violation> {
        self.received.lock().extend(frames.cloned());
        Ok(())
    }

    fn credit(&self, _: &Arc<Peer>, _: Incarnation, _: Credit) {}

    fn change_source(&self, _: u64) -> Pending<'_, Option<Box<dyn ChangeSource>>> {
        Box::pin(async { Some(Box::new(Changes(self.changes.clone().into())) as _) })
    }
}

/// Returns the messages of a snapshot at change 1, with a member of the topic `ticks`.
fn snapshot() -> Vec<Bytes> {
    let topic = b"\x01\x01\x07default\0\x05ticks\x01";
    let member = [&topic[..], &[16; 16], b"\x01\0\0\0"].concat();
    vec![member.into(), Bytes::from_static(b"\x02\x01")]
}

struct Changes(VecDeque<Bytes>);

impl ChangeSource for Changes {
    fn changed(&mut self) -> Pending<'_, ()> {
        match self.0.is_empty() {
            true => Box::pin(std::future::pending()),
            false => Box::pin(async {}),
        }
    }

    fn next_message(&mut self) -> Option<Bytes> {
        self.0.pop_front()
    }
}

/// Sends a question on the topic `time`, whose answer goes to the inbox `_INBOX.x.1` on the sending node.
fn ask(peer: &Peer) {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    let (publisher, everybody, inbox_here, no_headers) = ([7], [0], [2], [0]);
    let header = [
        &publisher[..],
        &everybody,
        &text("default"),
        &text("time"),
        &inbox_here,
        &text("_INBOX.x.1"),
        &no_headers,
    ];
    let payload = Bytes::from_static(b"what time is it?");
    peer.send(7, &header.concat(), &payload).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_goes_back_over_the_link_if_the_view_does_not_show_the_asking_node() {
    let authority = Authority::create(&"test".parse().unwrap(), hour()).unwrap();
    let config = Config {
        listen: loopback(),
        ..Config::default()
    };
    let node = Node::start(config, Some(identity(&authority, "a"))).await;
    let node = node.unwrap();
    let (service, mut questions) = open_session(&node);
    service.subscribe(&"time".parse().unwrap()).unwrap();

    // It never gossips, so no view can show it.
    let frames = Arc::<Frames>::default();
    let (newcomer, gossip) = start_transport(identity(&authority, "b"), frames.clone());
    let run = NodeRun::new(
        node.name().clone(),
        node.incarnation(),
        node.addr().unwrap(),
    );
    newcomer.keep(&run);
    ask(&newcomer.peer(node.name()));
    let asked = timeout(DEADLINE, questions.recv()).await.unwrap().unwrap();
    assert_eq!(service.answer(&asked, "noon").unwrap().nodes, 1);
    let is_answered = || frames.has(b"noon");
    until("the answer arrives", is_answered).await;
    assert_eq!(node.nodes().len(), 1, "the view does not show it");

    // Without the link the answer is lost, and counted.
    drop((newcomer, gossip));
    let links = || node.stats().transport.unwrap();
    until("the link is gone", || links().links == 0).await;
    assert_eq!(service.answer(&asked, "one").unwrap().dropped, 1);
    assert_eq!(links().dropped_peer_forgotten, 1);
}

#[tokio::test]
async fn node_whose_seed_has_a_link_says_that_it_waits_for_gossip() {
    let authority = authority();
    let (seed, _gossip) = start_transport(identity(&authority, "seed"), Arc::<Frames>::default());
    let config = Config {
        listen: loopback(),
        seeds: vec![seed.local_addr().into()],
        ..Config::default()
    };
    let node = Node::start(config, Some(identity(&authority, "a"))).await;
    let node = node.unwrap();
    let expected = Some("it has a link to seed, and waits for its gossip");
    until("it names the cause", || node.alone().as_deref() == expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscription_of_a_node_that_the_view_does_not_show_outlasts_its_link_for_the_hold() {
    let (authority, began) = (authority(), Instant::now());
    let mut config = Config::default();
    config.links.hold = "2s".parse().unwrap();
    let node = start_node(&authority, "a", None, config.clone()).await;
    let (service, mut questions) = open_session(&node);
    service.subscribe(&"time".parse().unwrap()).unwrap();

    let frames = Arc::new(Frames {
        changes: snapshot(),
        ..Frames::default()
    });
    let (newcomer, gossip) = start_transport(identity(&authority, "b"), frames.clone());
    newcomer.keep(&NodeRun::new(
        node.name().clone(),
        node.incarnation(),
        node.addr().unwrap(),
    ));
    let peer = newcomer.peer(node.name());
    peer.order_after(7, 1);
    ask(&peer);
    timeout(DEADLINE, questions.recv()).await.unwrap().unwrap();
    let tick = || {
        service
            .broadcast(Message::new("ticks".parse().unwrap(), "tock"))
            .unwrap()
    };
    assert_eq!(tick().nodes, 1);
    let has_arrived = || frames.has(b"tock");
    until("the message arrives", has_arrived).await;
    assert_eq!(node.nodes().len(), 1, "the view does not show it");

    drop((newcomer, gossip));
    until("the route has ended", || tick() == Receipt::default()).await;
    assert!(began.elapsed() >= config.links.hold.get());
}

#[tokio::test]
async fn a_node_that_finds_none_of_its_seeds_says_in_time_that_nobody_listens() {
    let _clock = SteadyClock::start();
    let authority = Authority::create(&"test".parse().unwrap(), hour()).unwrap();
    // Nothing listens on this port once the socket is closed.
    let socket = std::net::UdpSocket::bind(loopback()).unwrap();
    let absent = socket.local_addr().unwrap();
    let config = Config {
        listen: loopback(),
        seeds: vec![Seed::from(absent)],
        ..Config::default()
    };
    let node = Node::start(config, Some(identity(&authority, "a"))).await;
    let (asker, _inbox) = open_session(&node.unwrap());
    let topic = Topic::parse("time").unwrap();
    let question = Message::new(topic.clone(), "?");
    let asked = timeout(DEADLINE / 2, asker.request(question, DEADLINE)).await;
    assert_eq!(asked.unwrap(), Err(RequestError::NoResponders { topic }));
}
