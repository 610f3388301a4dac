//! Kept messages follow the wall clock, also when it steps.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quinn::{AsyncUdpSocket, Runtime};
use tidings::config::{Net, SystemNet};
use tidings::{Config, Identity, Message, Node};

use crate::support::{authority, identity, loopback, next, open_session, until};

const MINUTE: Duration = Duration::from_secs(60);

/// A machine whose wall clock stands still between the steps of the test.
#[derive(Debug)]
struct Machine(Mutex<Duration>);

impl Machine {
    fn at(unix_time: Duration) -> Arc<Self> {
        Arc::new(Self(Mutex::new(unix_time)))
    }

    fn set(&self, unix_time: Duration) {
        *self.0.lock().unwrap() = unix_time;
    }

    async fn start(self: &Arc<Self>, identity: Option<Identity>, seed: Option<&Node>) -> Node {
        let config = Config {
            listen: loopback(),
            seeds: Vec::from_iter(seed.and_then(Node::addr).map(Into::into)),
            ..Config::default()
        };
        let node = Node::start_on(config, identity, self.clone()).await;
        node.unwrap()
    }
}

impl Net for Machine {
    fn open(&self, listen: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        SystemNet.open(listen)
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        SystemNet.runtime()
    }

    fn unix_time(&self) -> Duration {
        *self.0.lock().unwrap()
    }
}

fn keep_for_a_minute(node: &Node, topic: &str) {
    let message = Message::new(topic.parse().unwrap(), "").kept_for(MINUTE);
    open_session(node).0.broadcast(message).unwrap();
}

#[tokio::test]
async fn kept_message_shows_its_age_and_expires() {
    let start = SystemNet.unix_time();
    let machine = Machine::at(start);
    let node = machine.start(None, None).await;
    keep_for_a_minute(&node, "a");
    machine.set(start + MINUTE / 2);
    let (session, mut inbox) = open_session(&node);
    session.subscribe(&"a".parse().unwrap()).unwrap();
    assert_eq!(next(&mut inbox).await.age(), Some(MINUTE / 2));
    machine.set(start + MINUTE);
    assert_eq!(node.stats().kept, 0);
}

#[tokio::test]
async fn peer_counts_what_a_late_clock_costs_and_keeps_messages_once_it_is_right() {
    let (authority, start) = (authority(), SystemNet.unix_time());
    let (server, laptop) = (Machine::at(start + 30 * MINUTE), Machine::at(start));
    let first = server.start(Some(identity(&authority, "n1")), None).await;
    let second = laptop.start(Some(identity(&authority, "n2")), Some(&first));
    let second = second.await;
    until("they have met", || second.is_ready()).await;

    keep_for_a_minute(&second, "before");
    until("it is counted", || first.stats().kept_refused > 0).await;
    laptop.set(server.unix_time());
    keep_for_a_minute(&second, "after");
    until("it is kept", || first.stats().kept == 1).await;
}

#[tokio::test]
async fn kept_message_stays_until_it_is_cleared_and_then_never_returns() {
    let (authority, start) = (authority(), SystemNet.unix_time());
    let years = 1_000_000 * MINUTE;
    let machine = Machine::at(start - years);
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let run = async |number: usize, seed: Option<&Node>| {
        let config = Config {
            listen: loopback(),
            seeds: Vec::from_iter(seed.and_then(Node::addr).map(Into::into)),
            data_dir: Some(dirs[number].path().into()),
            ..Config::default()
        };
        let is_now = machine.unix_time() == start;
        let identity = is_now.then(|| identity(&authority, &format!("n{number}")));
        Node::start_on(config, identity, machine.clone())
            .await
            .unwrap()
    };
    let keep = |node: &Node, topic: &str| {
        let message = Message::new(topic.parse().unwrap(), "").kept();
        open_session(node).0.broadcast(message).unwrap();
    };
    let away = run(0, None).await;
    keep(&away, "stays");
    keep(&away, "cleared");
    away.leave().await;
    machine.set(start - years + MINUTE);
    let other = run(1, None).await;
    let cleared = "cleared".parse().unwrap();
    open_session(&other).0.clear_kept(&cleared).unwrap();
    other.leave().await;

    machine.set(start);
    let other = run(1, None).await;
    let away = run(0, Some(&other)).await;
    let has = |node: &Node, topic: &str| {
        let kept = open_session(node).0.kept(&topic.parse().unwrap());
        kept.unwrap().is_some()
    };
    assert!(has(&away, "stays"));
    until("both agree", || {
        has(&other, "stays") && !has(&away, "cleared")
    })
    .await;
    assert!(!has(&other, "cleared"));
}
