//! Nodes that have ended cost nothing in exchanges, and are introduced to nobody.

use crate::exchange::test_node::TestNode;
use crate::wire::keys::LEFT_KEY;

#[tokio::test(start_paused = true)]
async fn departure_reaches_only_the_peers_that_know_the_node() {
    let [mut leaver, mut seed, mut missed, mut joiner] =
        [1, 2, 3, 4].map(|n| TestNode::start(n, 1));
    let lone_digest = seed.syn(&joiner.run).len();
    missed.fetch(&mut leaver);
    leaver.set(LEFT_KEY, "1");
    seed.fetch(&mut leaver);

    assert_eq!(seed.syn(&joiner.run).len(), lone_digest);
    joiner.fetch(&mut seed);
    assert_eq!(joiner.state_of(&leaver.run), None);
    missed.fetch(&mut seed);
    assert_eq!(missed.state_of(&leaver.run), leaver.state_of(&leaver.run));
}

#[tokio::test(start_paused = true)]
async fn departure_reaches_a_peer_that_has_had_only_a_link_to_the_node() {
    let [mut leaver, mut seed, mut linked] = [1, 2, 3].map(|n| TestNode::start(n, 1));
    leaver.set(LEFT_KEY, "1");
    seed.fetch(&mut leaver);

    linked.exchange.states.expect(&leaver.run);
    linked.fetch(&mut seed);
    assert_eq!(linked.state_of(&leaver.run), leaver.state_of(&leaver.run));
}

#[tokio::test(start_paused = true)]
async fn node_that_is_down_is_introduced_only_to_its_earlier_incarnation() {
    let mut dead = TestNode::start(1, 5);
    let mut seed = TestNode::start(2, 1);
    seed.fetch(&mut dead);
    seed.down.push(dead.run.clone());

    let mut joiner = TestNode::start(3, 1);
    joiner.fetch(&mut seed);
    assert_eq!(joiner.state_of(&dead.run), None);
    let mut outdated = TestNode::start(1, 4);
    outdated.fetch(&mut seed);
    assert_eq!(outdated.state_of(&dead.run), dead.state_of(&dead.run));
}

#[tokio::test(start_paused = true)]
async fn replaced_incarnation_takes_no_memory_and_does_not_return() {
    let [mut old, mut new] = [1, 2].map(|incarnation| TestNode::start(1, incarnation));
    let [mut tested, mut cut_off] = [2, 3].map(|n| TestNode::start(n, 1));
    old.set("b/0", &"x".repeat(9_000));
    tested.fetch(&mut old);
    cut_off.fetch(&mut old);

    tested.fetch(&mut new);
    assert_eq!(
        tested.exchange.states.bytes(),
        new.exchange.states.local.bytes()
    );
    let ack = tested.fetch(&mut cut_off).unwrap();
    cut_off.receive(&tested.run, ack);
    for node in [tested, cut_off] {
        assert_eq!(node.state_of(&old.run), None);
        assert_eq!(node.state_of(&new.run), new.state_of(&new.run));
    }
}
