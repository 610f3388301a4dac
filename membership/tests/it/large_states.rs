//! Views converge although states that a peer refuses or is forgetting could fill every message.

use std::time::Duration;

use tokio::time::sleep;

use crate::switchboard::{Node, Switchboard, cluster, members, setup, until};

#[tokio::test(start_paused = true)]
async fn node_with_a_large_state_rejoins_after_a_crash() {
    let board = Switchboard::default();
    let seed = Node::start(&board, 0, &[]).await;
    let crashed = Node::start(&board, 1, &[0]).await;
    join_many(&crashed, &seed, 5_000).await;
    for _ in 0..3 {
        join_many(&seed, &crashed, 1_000).await;
    }
    drop(crashed);

    let restarted = restart(&board, 1, 2).await;
    until("it has the seed's topics", SOON, || {
        restarted.view().topics().len() == 3_000
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn node_rejoins_after_each_of_many_crashes() {
    let board = Switchboard::default();
    let seed = Node::start(&board, 0, &[]).await;
    join_many(&seed, &seed, 1_000).await;
    for incarnation in 1..=30 {
        let node = restart(&board, 1, incarnation).await;
        until("it has the seed's topics", SOON, || {
            node.view().topics().len() == 1_000
        })
        .await;
        join_many(&node, &seed, 30).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lost_updates_are_repaired_while_nodes_forget_a_dead_one_at_different_times() {
    let board = Switchboard::default();
    let mut nodes = cluster(&board, 2).await;
    join_many(&nodes[1], &nodes[0], 10_000).await;
    drop(nodes.pop());
    sleep(Duration::from_secs(200)).await;
    let mut patient = setup(2);
    patient.config.dead_node_grace = "30m".parse().unwrap();
    let late = Node::start_with(&board, patient, &[0]).await;

    for count in 1..=20 {
        sleep(Duration::from_secs(30)).await;
        board.cut(|_, _| false);
        late.join("a");
        sleep(Duration::from_millis(100)).await;
        board.heal();
        until("the update is repaired", SOON, || {
            members(&nodes[0].view(), "a").len() == count
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn changes_arrive_soon_after_a_split_in_which_gossip_has_begun_to_forget_the_other_side() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 2).await;
    join_many(&nodes[1], &nodes[0], 5_000).await;
    board.cut(|_, _| false);
    nodes[1].join("a");
    sleep(Duration::from_secs(460)).await;

    board.heal();
    until("the change is there", SOON, || {
        !members(&nodes[0].view(), "a").is_empty()
    })
    .await;
}

async fn restart(board: &Switchboard, n: usize, incarnation: u64) -> Node {
    let mut setup = setup(n);
    setup.run.incarnation = incarnation.into();
    Node::start_with(board, setup, &[0]).await
}

/// Joins random topics, and waits until `peer` shows them.
async fn join_many(node: &Node, peer: &Node, count: usize) {
    let before = node.view().topics().len();
    node.join_random(count, before as u64);
    sleep(SOON).await;
    assert_eq!(peer.view().topics().len(), before + count);
}

const SOON: Duration = Duration::from_secs(5);
