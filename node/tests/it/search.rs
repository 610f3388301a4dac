//! How nodes find their cluster, and what they say while they are alone.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use tidings::config::Seed;
use tidings::identity::Authority;
use tidings::{Config, Node};

use crate::support::{hour, identity, loopback, until};

struct Nodes(Authority);

impl Nodes {
    fn new() -> Self {
        Self(Authority::create(&"c".parse().unwrap(), hour()).unwrap())
    }

    async fn start(&self, name: &str, listen: SocketAddr, seeds: &[SocketAddr]) -> Node {
        let identity = identity(&self.0, name);
        let config = Config {
            listen,
            seeds: seeds.iter().copied().map(Seed::from).collect(),
            ..Config::default()
        };
        Node::start(config, Some(identity)).await.unwrap()
    }
}

/// Returns sockets that never answer, and their addresses.
fn silent<const COUNT: usize>() -> ([UdpSocket; COUNT], [SocketAddr; COUNT]) {
    let sockets = [(); COUNT].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let addrs = sockets
        .each_ref()
        .map(|socket| socket.local_addr().unwrap());
    (sockets, addrs)
}

#[tokio::test]
async fn nodes_that_start_one_after_the_other_become_ready_and_stay_so() {
    let nodes = Nodes::new();
    let ([one, two], addrs) = silent();
    drop(one);
    let first = nodes.start("n1", addrs[0], &addrs).await;
    until("the first node is ready", || first.is_ready()).await;
    let reason = format!("{}: no answer", addrs[1]);
    until("it says why it is alone", || {
        first
            .alone()
            .is_some_and(|problem| problem.starts_with(&reason))
    })
    .await;

    drop(two);
    let second = nodes.start("n2", addrs[1], &addrs).await;
    until("the second node has joined", || {
        second.is_ready() && second.alone().is_none() && first.alone().is_none()
    })
    .await;

    second.leave().await;
    until("the first node is alone again", || first.alone().is_some()).await;
    assert!(first.is_ready());
}

#[tokio::test]
async fn node_whose_only_seed_is_itself_is_ready_at_once() {
    let nodes = Nodes::new();
    let (socket, [addr]) = silent();
    drop(socket);
    let node = nodes.start("n1", addr, &[addr]).await;
    assert!(node.is_ready());
}

#[tokio::test]
async fn only_seed_that_restarts_at_once_is_found_by_probes() {
    let nodes = Nodes::new();
    let (socket, [addr]) = silent();
    drop(socket);
    let seed = nodes.start("n1", addr, &[]).await;
    let mut config = Config {
        listen: loopback(),
        seeds: vec![addr.into()],
        ..Config::default()
    };
    // Otherwise the seed would count as down, or gossip's own rare rounds would reach it.
    config.gossip.silence_min = Duration::from_secs(60).try_into().unwrap();
    config.gossip.dead_node_grace = Duration::from_secs(3_600).try_into().unwrap();
    let other = Node::start(config, Some(identity(&nodes.0, "n2")));
    let other = other.await.unwrap();
    let shows = |node: &Node, peer: &Node| {
        let mut nodes = node.nodes().into_iter();
        nodes.any(|one| {
            one.live && (&one.run.node, one.run.incarnation) == (peer.name(), peer.incarnation())
        })
    };
    until("the nodes have met", || {
        shows(&other, &seed) && shows(&seed, &other)
    })
    .await;

    drop(seed);
    until("the port is free", || {
        UdpSocket::bind(addr).is_ok() && TcpListener::bind(addr).is_ok()
    })
    .await;
    let seed = nodes.start("n1", addr, &[]).await;
    until("the nodes have met again", || {
        shows(&other, &seed) && shows(&seed, &other)
    })
    .await;
}
