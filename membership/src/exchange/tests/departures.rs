//! Nodes that have ended cost nothing in exchanges, and are introduced to nobody.

use crate::exchange::test_node::TestNode;
use crate::wire::keys::LEFT_KEY;

#[tokio::test(start_paused = true)]
async fn departure_reaches_only_the_peers_that_know_the_node() {
    let [mut leaver, mut seed, mut missed, mut joiner] = TestNode::several().await;
    let lone_digest = seed.syn(&joiner.run).len();
    missed.fetch(&mut leaver).await;
    leaver.set(LEFT_KEY, "1");
    seed.fetch(&mut leaver).await;

    assert_eq!(seed.syn(&joiner.run).len(), lone_digest);
    joiner.fetch(&mut seed).await;
    assert_eq!(joiner.state_of(&leaver.run), None);
    missed.fetch(&mut seed).await;
    assert_eq!(missed.state_of(&leaver.run), leaver.state_of(&leaver.run));
}

#[tokio::test(start_paused = true)]
async fn departure_reaches_a_peer_that_has_had_only_a_link_to_the_node() {
    let [mut leaver, mut seed, mut linked] = TestNode::several().await;
    leaver.set(LEFT_KEY, "1");
    seed.fetch(&mut leaver).await;

    linked.exchange.expect(&leaver.run);
    linked.fetch(&mut seed).await;
    assert_eq!(linked.state_of(&leaver.run), leaver.state_of(&leaver.run));
}

#[tokio::test(start_paused = true)]
async fn node_that_is_down_is_introduced_only_to_its_earlier_incarnation() {
    let mut dead = TestNode::start(1, 5).await;
    let mut seed = TestNode::start(2, 1).await;
    seed.fetch(&mut dead).await;
    seed.down.push(dead.run.clone());

    let mut joiner = TestNode::start(3, 1).await;
    joiner.fetch(&mut seed).await;
    assert_eq!(joiner.state_of(&dead.run), None);
    let mut outdated = TestNode::start(1, 4).await;
    outdated.fetch(&mut seed).await;
    assert_eq!(outdated.state_of(&dead.run), dead.state_of(&dead.run));
}

#[tokio::test(start_paused = true)]
async fn replaced_incarnation_takes_no_memory_and_does_not_return() {
    let [mut old, mut tested, mut cut_off] = TestNode::several().await;
    let mut new = TestNode::start(1, 2).await;
    old.set("b/0", &"x".repeat(9_000));
    tested.fetch(&mut old).await;
    cut_off.fetch(&mut old).await;

    tested.fetch(&mut new).await;
    assert_eq!(
        tested.exchange.engine.bytes(),
        new.exchange.engine.local().bytes()
    );
    let ack = tested.fetch(&mut cut_off).await.unwrap();
    cut_off.receive(&tested.run, ack).await;
    for node in [tested, cut_off] {
        assert_eq!(node.state_of(&old.run), None);
        assert_eq!(node.state_of(&new.run), new.state_of(&new.run));
    }
}
