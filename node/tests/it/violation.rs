//! How a node treats a peer that breaks the protocol.

use std::sync::Arc;

use bytes::Bytes;
use tidings::config::Seed;
use tidings::identity::Authority;
use tidings::{Config, Node};
use tidings_identity::Incarnation;
use tidings_transport::{Credit, Gossiped, Peer, Receive, Violation};

use crate::support::{hour, identity, loopback, start_transport, until};

/// A Byzantine member of the cluster. It accepts every frame.
struct Rogue;

impl Receive for Rogue {
    fn frames(
        &self,
        _: &Arc<Peer>,
        _: Incarnation,
        frames: &mut std::slice::Iter<'_, Bytes>,
    ) -> Result<(), Violation> {
        frames.for_each(drop);
        Ok(())
    }

    fn credit(&self, _: &Arc<Peer>, _: Incarnation, _: Credit) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_gossip_closes_only_the_link_of_its_sender() {
    let authority = Authority::create(&"test".parse().unwrap(), hour()).unwrap();
    let start = |name: &str, seeds: Vec<Seed>| {
        let config = Config {
            listen: loopback(),
            seeds,
            ..Config::default()
        };
        Node::start(config, Some(identity(&authority, name)))
    };
    let a = start("a", Vec::new()).await.unwrap();
    let addr = a.addr().unwrap();
    let b = start("b", vec![Seed::from(addr)]).await.unwrap();
    let sees_peer = |node: &Node| node.nodes().iter().filter(|node| node.live).count() == 2;
    until("the two see each other", || sees_peer(&a) && sees_peer(&b)).await;

    let (rogue, _gossip) = start_transport(identity(&authority, "rogue"), Arc::new(Rogue));
    let junk = Bytes::from_static(b"junk");
    assert_eq!(rogue.gossip(addr, junk), Gossiped::Waiting);
    let links = || a.stats().transport.unwrap();
    until("its link is closed", || links().violations == 1).await;
    until("it has none", || {
        rogue.stats().links_opened == 1 && rogue.stats().links == 0
    })
    .await;
    assert_eq!(a.stats().membership.faults.total(), 1);

    // It dials again at once.
    let again = Bytes::from_static(b"more junk");
    assert_eq!(rogue.gossip(addr, again), Gossiped::Waiting);
    until("it is refused", || rogue.stats().dials_failed >= 1).await;
    assert_eq!((links().violations, rogue.stats().links_opened), (1, 1));
    assert!(sees_peer(&a) && sees_peer(&b));
    assert_eq!(a.links().iter().filter(|link| link.up.is_some()).count(), 1);
}
