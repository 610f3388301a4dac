//! Tests of change streams, and of the frames that wait for them.

use tidings_bounds::Count;
use tidings_transport::Config;

use crate::cluster::change_log::TOO_LARGE;
use crate::cluster::{Cluster, Node, UNFIT, eventually, later, linked, number, numbered};

async fn pair(cluster: &Cluster) -> (Node, Node) {
    let (a, b) = (cluster.start("a"), cluster.start("b"));
    a.keep(&b);
    linked(&a, &b).await;
    (a, b)
}

/// Makes a change, and then sends a frame on lane 0 that must not overtake it.
fn change_and_send(from: &Node, to: &Node, change: &'static [u8]) {
    let number = from.received.changes.push(change);
    let peer = from.transport.peer(to.transport.name());
    peer.order_after(0, number);
    from.send(to, 0, "ordered");
}

#[tokio::test]
async fn frame_waits_for_the_change_before_it_while_other_lanes_go_on() {
    let (a, b) = pair(&Cluster::new("c")).await;
    b.received.changes.is_paused.send_replace(true);
    change_and_send(&a, &b, b"joined");
    let peer = b.transport.peer(a.transport.name());
    eventually("the frame waits", || peer.has_ordered_frames()).await;
    a.send(&b, 1, "free");
    eventually("a frame arrives", || !b.frames_from(&a).is_empty()).await;
    assert_eq!(b.frames_from(&a), ["free"]);
    b.received.changes.is_paused.send_replace(false);
    eventually("both arrive", || b.frames_from(&a).len() == 2).await;
    assert_eq!(*b.received.changes.applied.lock(), ["joined"]);
}

#[tokio::test]
async fn frames_that_wait_on_all_lanes_leave_room_for_their_change() {
    let cluster = Cluster::new("c");
    let config = Config {
        link_window_bytes: Count::of::<{ 64 << 10 }>(),
        ..Config::default()
    };
    let [a, b] = ["a", "b"].map(|name| cluster.start_with(name, config.clone()));
    for lane in 0..4 {
        a.transport.peer(b.transport.name()).order_after(lane, 1);
        a.send(&b, lane, numbered(0, 1 << 20));
    }
    a.keep(&b);
    let is_sent = || a.transport.stats().frames_sent == 4;
    eventually("all frames have left their lanes", is_sent).await;
    a.received.changes.push("joined");
    eventually("they arrive", || b.frames_from(&a).len() == 4).await;
}

#[tokio::test]
async fn slow_peer_is_sent_only_a_window_of_changes_and_gets_all_in_the_end() {
    let (a, b) = pair(&Cluster::new("c")).await;
    b.received.changes.is_paused.send_replace(true);
    for change in 0..100 {
        a.received.changes.push(numbered(change, 32 << 10));
    }
    let taken = || *a.received.changes.taken.lock();
    eventually("the window is full", || taken() >= 8).await;
    a.send(&b, 0, "free");
    eventually("a frame arrives", || !b.frames_from(&a).is_empty()).await;
    assert_eq!(taken(), 8);
    b.received.changes.is_paused.send_replace(false);
    let applied = || b.received.changes.applied.lock().clone();
    eventually("all arrive", || applied().len() == 100).await;
    assert!(applied().iter().map(number).eq(0..100));
}

#[tokio::test]
async fn new_link_goes_on_after_the_number_that_the_peer_has() {
    let cluster = Cluster::new("c");
    let (a, b) = pair(&cluster).await;
    drop(b);
    let b = cluster.start_at("b", later());
    b.received.changes.applied.lock().push("known".into());
    for change in ["first", "second"] {
        a.received.changes.push(change);
    }
    b.keep(&a);
    let applied = || b.received.changes.applied.lock().clone();
    eventually("a change arrives", || applied().len() > 1).await;
    assert_eq!(applied(), ["known", "second"]);
}

#[tokio::test]
async fn frames_do_not_wait_for_changes_that_have_no_room() {
    let (a, b) = pair(&Cluster::new("c")).await;
    change_and_send(&a, &b, TOO_LARGE);
    eventually("the frame arrives", || b.frames_from(&a) == ["ordered"]).await;
    assert_eq!(b.transport.stats().violations, 0);
}

#[tokio::test]
async fn malformed_change_closes_the_link_and_lets_no_frame_pass() {
    let (a, b) = pair(&Cluster::new("c")).await;
    change_and_send(&a, &b, UNFIT);
    eventually("it is refused", || b.transport.stats().violations > 0).await;
    assert!(b.frames_from(&a).is_empty());
}
