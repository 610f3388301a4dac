//! When a node may assume that it has been told of all other nodes.

use crate::exchange::test_node::TestNode;

/// Sends a node's own state to a peer, and nothing else.
fn greet(node: &TestNode, peer: &mut TestNode) {
    let greeting = node.exchange.states.local.update(0).unwrap();
    peer.receive(&node.run, greeting);
}

#[tokio::test(start_paused = true)]
async fn a_node_catches_up_with_its_seeds_answer_and_not_with_its_greeting() {
    let (mut seed, mut node) = (TestNode::start(0, 1), TestNode::start(1, 1));
    greet(&seed, &mut node);
    assert!(!node.exchange.has_caught_up);
    node.fetch(&mut seed);
    assert!(node.exchange.has_caught_up);
}

#[tokio::test(start_paused = true)]
async fn a_seed_catches_up_with_a_digest_that_names_only_known_nodes() {
    let (mut seed, mut node) = (TestNode::start(0, 1), TestNode::start(1, 1));
    greet(&node, &mut seed);
    node.fetch(&mut seed);
    assert!(seed.exchange.has_caught_up);
}

#[tokio::test(start_paused = true)]
async fn a_seed_does_not_catch_up_with_a_digest_that_names_an_unknown_node() {
    let (mut seed, mut node) = (TestNode::start(0, 1), TestNode::start(1, 1));
    node.fetch(&mut TestNode::start(2, 1));
    greet(&node, &mut seed);
    node.fetch(&mut seed);
    assert!(!seed.exchange.has_caught_up);
}
