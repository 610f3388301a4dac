//! When a node may assume that it has been told of all other nodes.

use crate::exchange::test_node::TestNode;

/// Sends a node's own state to a peer, and nothing else.
async fn greet(node: &TestNode, peer: &mut TestNode) {
    let greeting = node.exchange.engine.local().update(0).unwrap();
    peer.receive(&node.run, greeting).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_catches_up_with_its_seeds_answer_and_not_with_its_greeting() {
    let (mut seed, mut node) = (TestNode::start(0, 1).await, TestNode::start(1, 1).await);
    greet(&seed, &mut node).await;
    assert!(!node.exchange.has_caught_up);
    node.fetch(&mut seed).await;
    assert!(node.exchange.has_caught_up);
}

#[tokio::test(start_paused = true)]
async fn a_seed_catches_up_with_a_digest_that_names_only_known_nodes() {
    let (mut seed, mut node) = (TestNode::start(0, 1).await, TestNode::start(1, 1).await);
    greet(&node, &mut seed).await;
    node.fetch(&mut seed).await;
    assert!(seed.exchange.has_caught_up);
}

#[tokio::test(start_paused = true)]
async fn a_seed_does_not_catch_up_with_a_digest_that_names_an_unknown_node() {
    let (mut seed, mut node) = (TestNode::start(0, 1).await, TestNode::start(1, 1).await);
    node.fetch(&mut TestNode::start(2, 1).await).await;
    greet(&node, &mut seed).await;
    node.fetch(&mut seed).await;
    assert!(!seed.exchange.has_caught_up);
}
