//! Tests of what both ends of a link report about frames that did not arrive.

use std::time::Duration;

use tidings_identity::Incarnation;
use tidings_transport::{Config, Direction, Gap, Local};
use tokio::time::timeout;

use crate::cluster::{
    Cluster, DEADLINE, INCARNATION, Node, eventually, later, linked, local, name, number, numbered,
};

/// The sum of the gaps that a node reports about its only peer. Each direction has the number of
/// known frames, and whether an unknown number is missing as well.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReportedGaps {
    inbound: (u64, bool),
    outbound: (u64, bool),
}

impl ReportedGaps {
    fn add(&mut self, gap: &Gap) {
        let (frames, unknown) = match gap.direction {
            Direction::Inbound => &mut self.inbound,
            Direction::Outbound => &mut self.outbound,
        };
        *frames += gap.frames.unwrap_or_default();
        *unknown |= gap.frames.is_none();
    }

    /// Adds gaps until `is_all` holds.
    async fn follow(&mut self, node: &Node, is_all: impl Fn(&Self) -> bool) {
        let all = async {
            while !is_all(self) {
                node.transport
                    .gaps()
                    .await
                    .iter()
                    .for_each(|gap| self.add(gap));
            }
        };
        let reported = timeout(DEADLINE, all).await;
        assert!(reported.is_ok(), "told only {self:?}");
    }
}

/// Sends a frame on every lane of a `run`, and waits until the receiver is reading all of them.
async fn use_all_lanes(from: &Node, run: Incarnation, to: &Node) {
    linked(from, to).await;
    for publisher in 0..64 {
        from.send(to, publisher, numbered(0, 8));
    }
    let received = || to.received.from(from.transport.name().as_str(), run);
    eventually("all lanes are open", || received().len() == 64).await;
}

#[tokio::test]
async fn refused_frames_are_reported_at_both_ends_of_an_idle_link() {
    let cluster = Cluster::new("c");
    let (a, b) = (cluster.start("a"), cluster.start("b"));
    let peer = a.transport.peer(&name("b"));
    let too_large = vec![0; 64 << 20].into();
    for publisher in 0..3 {
        peer.send(publisher, &[], &too_large).unwrap_err();
    }
    a.keep(&b);
    linked(&a, &b).await;
    let (mut at_a, mut at_b) = (ReportedGaps::default(), ReportedGaps::default());
    at_a.follow(&a, |reported| reported.outbound == (3, false))
        .await;
    at_b.follow(&b, |reported| reported.inbound == (3, false))
        .await;
    peer.send(0, &[], &too_large).unwrap_err();
    at_b.follow(&b, |reported| reported.inbound == (4, false))
        .await;
    let there = b.link_to(&a).unwrap().dropped_frames_there;
    assert_eq!(there, a.link_to(&b).unwrap().dropped_frames);
    assert_eq!(at_b.outbound, (0, false));
}

#[tokio::test]
async fn frames_given_up_with_a_link_are_reported_at_both_ends() {
    let cluster = Cluster::new("c");
    let (a, b) = (cluster.start("a"), cluster.start("b"));
    a.keep(&b);
    linked(&a, &b).await;
    let mut sent = 0;
    while b.transport.stats().dropped_link_lost < 100 {
        for n in 0..200 {
            a.send(&b, 0, numbered(n, 5_000));
            sent += 1;
        }
        tokio::task::yield_now().await;
        let closed = b.transport.stats().links_closed;
        a.transport.forget(&b.run());
        eventually("the link is lost", || {
            b.transport.stats().links_closed > closed
        })
        .await;
        a.keep(&b);
        linked(&a, &b).await;
        eventually("each frame is received or counted as lost", || {
            let stats = b.transport.stats();
            let unsent = a.transport.stats().dropped_peer_forgotten;
            stats.frames_received + stats.dropped_link_lost + unsent == sent
        })
        .await;
    }
    let lost = b.transport.stats().dropped_link_lost;
    let mut at_a = ReportedGaps::default();
    let missing = lost + a.transport.stats().dropped_peer_forgotten;
    at_a.follow(&a, |reported| reported.outbound.0 == missing)
        .await;
    assert_eq!(a.link_to(&b).unwrap().lost_frames_there, lost);
    assert!(!at_a.outbound.1, "how many is known");
    let mut at_b = ReportedGaps::default();
    at_b.follow(&b, |reported| reported.inbound == (missing, false))
        .await;
}

#[tokio::test]
async fn frames_of_a_broken_link_are_sent_again() {
    let cluster = Cluster::new("c");
    let (a, b) = (cluster.start("a"), cluster.start("b"));
    a.keep(&b);
    let mut sent = 0;
    while a.transport.stats().frames_resent < 100 {
        linked(&a, &b).await;
        for _ in 0..200 {
            a.send(&b, 0, numbered(sent, 5_000));
            sent += 1;
        }
        tokio::task::yield_now().await;
        b.transport.hold(&a.run());
        let received = || b.transport.stats().frames_received;
        eventually("all frames arrive", || received() >= sent.into()).await;
    }
    assert!(b.frames_from(&a).iter().map(number).eq(0..sent));
    assert_eq!(b.transport.stats().dropped_link_lost, 0);
    assert!(a.transport.stats().redials > 0);
}

#[tokio::test]
async fn frame_that_was_queued_before_the_peer_told_its_limit_is_lost_alone() {
    let cluster = Cluster::new("c");
    let strict = Local {
        frame_bytes_max: 1_000,
        ..local()
    };
    let (a, b) = (cluster.start("a"), cluster.start_at("b", strict));
    a.keep(&b);
    for (number, bytes) in [(0, 8), (1, 200_000), (2, 8)] {
        a.send(&b, 0, numbered(number, bytes));
    }
    let stats = || b.transport.stats();
    eventually("the others arrive", || {
        b.frames_from(&a).len() == 2 || stats().violations > 0
    })
    .await;
    assert_eq!((stats().violations, stats().dropped_link_lost), (0, 1));
    assert!(b.frames_from(&a).iter().map(number).eq([0, 2]));
    ReportedGaps::default()
        .follow(&a, |reported| reported.outbound.0 == 1)
        .await;
}

#[tokio::test]
async fn peer_declared_dead_learns_of_the_gap_when_it_returns() {
    let cluster = Cluster::new("c");
    let (a, b) = (cluster.start("a"), cluster.start("b"));
    a.keep(&b);
    linked(&a, &b).await;
    a.transport.forget(&b.run());
    eventually("the link is gone", || b.links_up().is_empty()).await;
    let unknown = |reported: &ReportedGaps| reported.inbound.1;
    let (mut at_a, mut at_b) = (ReportedGaps::default(), ReportedGaps::default());
    at_a.follow(&a, unknown).await;
    a.keep(&b);
    linked(&a, &b).await;
    let early = timeout(Duration::from_millis(200), b.transport.gaps()).await;
    assert!(
        early.is_err(),
        "it is not known yet what is meant for it: {early:?}"
    );
    a.transport.peer(&name("b")).know();
    at_a.follow(&a, |reported| reported.outbound.1).await;
    at_b.follow(&b, unknown).await;
    assert_eq!(at_b.outbound, (0, false), "it was always ready to send");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_unclean_end_of_a_run_leaves_a_gap() {
    let cluster = Cluster::new("c");
    for in_order in [true, false] {
        let (a, b) = (cluster.start("a"), cluster.start("b"));
        a.keep(&b);
        linked(&a, &b).await;
        for n in 0..500 {
            b.send(&a, u64::from(n), numbered(n, 20_000));
        }
        if in_order {
            a.transport.departed(&b.run());
            b.transport.close(DEADLINE).await;
            eventually("everything arrives", || a.frames_from(&b).len() == 500).await;
        }
        drop(b);
        eventually("its link ends", || a.links_up().is_empty()).await;
        let b = cluster.start_at("b", later());
        a.keep_run(&b, INCARNATION.next());
        linked(&a, &b).await;
        let peer = b.transport.peer(&name("a"));
        peer.send(0, &[], &vec![0; 64 << 20].into()).unwrap_err();
        let mut reported = ReportedGaps::default();
        let is_all = |reported: &ReportedGaps| reported.inbound.1 || reported.inbound.0 == 1;
        reported.follow(&a, is_all).await;
        assert_eq!(reported.inbound.1, !in_order);
    }
}

#[tokio::test]
async fn run_that_left_unheard_is_a_gap_even_if_the_next_run_links_first() {
    let cluster = Cluster::new("c");
    for was_heard in [true, false] {
        let (a, b) = (cluster.start("a"), cluster.start("b"));
        let first = b.run();
        if was_heard {
            a.keep(&b);
            use_all_lanes(&b, INCARNATION, &a).await;
        }
        b.transport.close(DEADLINE).await;
        drop(b);
        eventually("its link ends", || a.links_up().is_empty()).await;
        // The additional lanes of the next run say nothing about the first.
        let config = Config {
            lanes: 8_usize.try_into().unwrap(),
            ..Config::default()
        };
        let b = Node::start(cluster.identity("b"), config, later());
        b.keep(&a);
        use_all_lanes(&b, INCARNATION.next(), &a).await;
        a.transport.departed(&first);
        let gaps = a.link_to(&b).unwrap().unknown_gaps;
        assert_eq!(gaps, u64::from(!was_heard));
    }
}

#[tokio::test]
async fn record_of_a_departed_peer_is_dropped_and_its_next_run_loses_nothing() {
    let cluster = Cluster::new("c");
    for (stays, leaves) in [("a", "b"), ("b", "a")] {
        let (a, b) = (cluster.start(stays), cluster.start(leaves));
        a.keep(&b);
        use_all_lanes(&a, INCARNATION, &b).await;
        use_all_lanes(&b, INCARNATION, &a).await;
        let record = std::sync::Arc::downgrade(&a.transport.peer(&name(leaves)));
        a.transport.departed(&b.run());
        b.transport.close(DEADLINE).await;
        drop(b);
        eventually("the record is dropped", || record.strong_count() == 0).await;

        let b = cluster.start_at(leaves, later());
        a.keep_run(&b, INCARNATION.next());
        use_all_lanes(&a, INCARNATION, &b).await;
        use_all_lanes(&b, INCARNATION.next(), &a).await;
        assert_eq!(a.link_to(&b).unwrap().unknown_gaps, 0);
    }
}

#[tokio::test]
async fn leaving_node_reports_the_gap_to_a_peer_it_declared_dead() {
    let cluster = Cluster::new("c");
    let (a, b) = (cluster.start("a"), cluster.start("b"));
    b.keep(&a);
    linked(&a, &b).await;
    a.transport.forget(&b.run());
    // `b` comes back by itself, and `a` does not declare it known again.
    let redialled = || b.transport.stats().redials > 0 && a.linked(&b) && b.linked(&a);
    eventually("it is there again", redialled).await;
    use_all_lanes(&a, INCARNATION, &b).await;
    b.transport.departed(&a.run());
    a.transport.close(DEADLINE).await;
    let mut reported = ReportedGaps::default();
    reported.follow(&b, |reported| reported.inbound.1).await;
}
