//! Nodes that have ended are not contacted, do not return, and leave nothing behind that grows.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;

use crate::switchboard::{Node, Switchboard, cluster, contents, routine_pause, setup, until};

#[tokio::test(start_paused = true)]
async fn node_that_has_left_or_is_revoked_gets_no_gossip() {
    let board = Switchboard::default();
    let mut nodes = cluster(&board, 5).await;
    nodes.pop().unwrap().membership.depart(SOON).await;
    drop(nodes.pop());
    nodes.iter().for_each(|node| node.revoke(3));
    sleep(SOON).await;

    let sent = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&sent);
    board.accept(move |_, to| {
        counter.fetch_add(usize::from(to >= 3), Relaxed);
        true
    });
    sleep(Duration::from_secs(30)).await;
    assert_eq!(sent.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn node_that_left_during_a_partition_is_no_ghost_afterwards() {
    let board = Switchboard::default();
    let mut nodes = cluster(&board, 4).await;
    nodes[3].join("a");
    until("all have its topic", SOON, || {
        nodes.iter().all(|node| node.view().topics().len() == 1)
    })
    .await;
    board.cut(|from, to| (from == 0) == (to == 0));
    nodes.pop().unwrap().membership.depart(SOON).await;
    sleep(SOON).await;

    board.heal();
    nodes.push(Node::start(&board, 4, &[0]).await);
    let has_left = |node: &Node| {
        let mut known = node.view().nodes().into_iter();
        known.find(|it| it.run == setup(3).run).map(|it| it.left)
    };
    // The first node learns of the departure in a routine exchange, whose partner is random.
    for _ in 0..9 {
        sleep(routine_pause()).await;
        if has_left(&nodes[0]) == Some(true) {
            break;
        }
    }
    let verdicts: Vec<_> = nodes.iter().map(has_left).collect();
    assert_eq!(verdicts, [Some(true), Some(true), Some(true), None]);
    assert!(nodes.iter().all(|node| node.view().topics().is_empty()));
}

#[tokio::test(start_paused = true)]
async fn dead_node_is_not_handed_from_one_short_lived_node_to_the_next() {
    let board = Switchboard::default();
    let mut nodes = cluster(&board, 2).await;
    drop(nodes.pop());
    sleep(SOON).await;
    assert_eq!(nodes[0].view().nodes().len(), 2);

    let joiner = Node::start(&board, 2, &[0]).await;
    sleep(SOON).await;
    assert_eq!(joiner.view().nodes().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn empty_buckets_cost_a_later_peer_nothing() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 2).await;
    let topics: Vec<_> = (0..500).map(|n| format!("request.{n}")).collect();
    let members: Vec<_> = topics.iter().map(|topic| nodes[0].join(topic)).collect();
    sleep(SOON).await;
    // This peer misses the step at which the buckets are empty.
    board.cut(|_, _| false);
    for (topic, member) in topics.iter().zip(members).skip(1) {
        nodes[0].leave(topic, member);
    }
    sleep(Duration::from_secs(61)).await;
    board.heal();

    let joiner = Node::start(&board, 2, &[0]).await;
    let expected = contents(&nodes[0].view());
    let agree = || {
        [&nodes[1], &joiner]
            .iter()
            .all(|node| contents(&node.view()) == expected)
    };
    until("all have the last topic alone", SOON, agree).await;
    let received = joiner.membership.stats().bytes_in;
    assert!(received < 20_000, "{received} bytes");
}

const SOON: Duration = Duration::from_secs(5);
