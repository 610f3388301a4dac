//! The links of a node that calls many peers down.

use std::sync::Arc;

use bytes::Bytes;
use tidings_bounds::Time;
use tidings_transport::{AskError, Config, Gossiped, LinkNumber};

use crate::cluster::firewall::Firewall;
use crate::cluster::{Cluster, INCARNATION, Node, eventually, linked, local};

/// A node with so many peers that some of its links lie dormant in all but one of 10^20 runs.
struct Hub {
    node: Node,
    firewall: Firewall,
    peers: Vec<Node>,
}

impl Hub {
    async fn start(cluster: &Cluster) -> Self {
        let config = || Config {
            tcp: false,
            idle_timeout: Time::of_ms::<60_000>(),
            ..Config::default()
        };
        let firewall = Firewall::default();
        let net = Arc::new(firewall.clone());
        let node = Node::start_on(net, cluster.identity("hub"), config(), local());
        let peers = (0..40).map(|n| cluster.start_with(&format!("n{n}"), config()));
        let peers: Vec<_> = peers.collect();
        peers.iter().for_each(|peer| node.keep(peer));
        for peer in &peers {
            linked(&node, peer).await;
        }
        Self {
            node,
            firewall,
            peers,
        }
    }

    fn cut_and_hold(&self) {
        let ports = self.peers.iter().map(|peer| peer.run().addr.port());
        self.firewall.blocked.lock().extend(ports);
        let hold = |peer: &Node| self.node.transport.hold(&peer.run());
        self.peers.iter().for_each(hold);
    }

    fn numbers(&self) -> Vec<LinkNumber> {
        let links = self.node.links_up().into_iter();
        links.map(|link| link.number).collect()
    }

    /// Ends the cut, and returns how many of these links carry on.
    async fn heal(&self, before: Vec<LinkNumber>) -> usize {
        self.firewall.blocked.lock().clear();
        eventually("all are linked", || self.numbers().len() == before.len()).await;
        let pairs = self.numbers().into_iter().zip(before);
        pairs.filter(|(after, before)| after == before).count()
    }
}

#[tokio::test]
async fn idle_links_count_as_missing_during_an_outage_and_carry_on_after_it() {
    let hub = Hub::start(&Cluster::new("c")).await;
    let (before, transport) = (hub.numbers(), &hub.node.transport);
    hub.cut_and_hold();
    assert!(hub.numbers().is_empty());
    for peer in &hub.peers {
        let run = peer.run();
        assert!(!transport.is_linked(&run));
        let answer = transport.ask(&run.node, INCARNATION, Bytes::new()).await;
        assert_eq!(answer, Err(AskError::NoLink));
        eventually("the peer has no link", || {
            !transport.peer(&run.node).is_linked()
        })
        .await;
    }
    assert_eq!(transport.stats().links, 0);
    assert!(hub.heal(before).await > 0);
}

#[tokio::test]
async fn link_that_outlasts_the_hold_carries_frames_and_reports_the_absence() {
    let hub = Hub::start(&Cluster::new("c")).await;
    let (before, transport) = (hub.numbers(), &hub.node.transport);
    hub.cut_and_hold();
    for peer in &hub.peers {
        transport.forget(&peer.run());
        peer.keep(&hub.node);
    }
    assert!(transport.links().is_empty());
    assert!(hub.heal(before).await > 0);
    for peer in &hub.peers {
        hub.node.keep(peer);
        transport.peer(peer.transport.name()).know();
        hub.node.send(peer, 0, "back");
        eventually("the frame arrives", || {
            peer.frames_from(&hub.node) == ["back"]
        })
        .await;
        assert!(peer.link_to(&hub.node).unwrap().unknown_gaps > 0);
    }
}

#[tokio::test]
async fn frames_for_a_peer_that_is_down_wait_for_a_new_link() {
    let hub = Hub::start(&Cluster::new("c")).await;
    let before = hub.numbers();
    hub.cut_and_hold();
    for peer in &hub.peers {
        hub.node.send(peer, 0, "held");
    }
    let closed = || hub.node.transport.stats().links_closed;
    eventually("all links are closed", || closed() >= 40).await;
    assert_eq!(hub.heal(before).await, 0);
    let has_frame = |peer: &Node| peer.frames_from(&hub.node) == ["held"];
    eventually("all frames arrive", || hub.peers.iter().all(has_frame)).await;
}

#[tokio::test]
async fn address_of_a_dormant_link_is_dialled_for_whoever_answers_there() {
    let hub = Hub::start(&Cluster::new("c")).await;
    hub.cut_and_hold();
    for peer in &hub.peers {
        let addr = peer.run().addr;
        let gossiped = hub.node.transport.gossip(addr, Bytes::from_static(b"hi"));
        assert_eq!(gossiped, Gossiped::Waiting);
    }
}
