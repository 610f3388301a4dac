//! States that take several messages reach a node through a peer, and hold up no other state.

use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;

use crate::credentials::Keyring;
use crate::exchange::test_node::{TestNode, credentials, credentials_of, issue, revoke, run};
use crate::wire::keys::bucket_key;

#[tokio::test(start_paused = true)]
async fn state_arrives_although_its_heartbeat_anchors_come_last() {
    let (mut origin, mut seed) = (TestNode::start(1, 1).await, TestNode::start(2, 1).await);
    fill(&mut origin);
    origin.renew().await;
    fetch(&mut origin, &mut seed, ENOUGH).await;

    let mut joiner = TestNode::start(3, 1).await;
    fetch(&mut seed, &mut joiner, ENOUGH).await;
    assert!(joiner.state_of(&run(1, 1)) == origin.state_of(&run(1, 1)));
}

#[tokio::test(start_paused = true)]
async fn peer_forwards_a_valid_state_while_it_receives_a_renewed_one() {
    let keyring = Keyring::new(Some(credentials(1)));
    let mut origin = TestNode::start_with(1, 1, keyring.clone()).await;
    let mut seed = TestNode::start(2, 1).await;
    fill(&mut origin);
    fetch(&mut origin, &mut seed, ENOUGH).await;
    keyring.renew(credentials_of(&issue(1)));
    origin.renew().await;

    for _ in 0..ENOUGH {
        fetch(&mut origin, &mut seed, 1).await;
        let mut joiner = TestNode::start(3, 1).await;
        fetch(&mut seed, &mut joiner, ENOUGH).await;
        assert_eq!(joiner.faults().total(), 0, "{:?}", joiner.faults());
        assert!(joiner.state_of(&run(1, 1)) == seed.state_of(&run(1, 1)));
        // A seed ignores a Syn that it has just answered.
        tokio::time::advance(std::time::Duration::from_secs(3)).await;
    }
    assert!(seed.state_of(&run(1, 1)) == origin.state_of(&run(1, 1)));
}

#[tokio::test(start_paused = true)]
async fn state_of_a_revoked_node_holds_up_no_other() {
    for messages_before_revocation in [0, 1] {
        let (mut origin, mut seed) = (TestNode::start(1, 1).await, TestNode::start(2, 1).await);
        fill(&mut origin);
        fetch(&mut origin, &mut seed, ENOUGH).await;
        let credentials = credentials(3);
        let revocations = credentials.revocations.clone();
        let mut joiner = TestNode::start_with(3, 1, Keyring::new(Some(credentials))).await;
        fetch(&mut seed, &mut joiner, messages_before_revocation).await;
        revocations.learn(&revoke(1)).unwrap();
        fetch(&mut seed, &mut joiner, 1).await;

        seed.set("b/0", "news");
        fetch(&mut seed, &mut joiner, 1).await;
        assert!(joiner.state_of(&run(2, 1)) == seed.state_of(&run(2, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_incarnation_is_not_forwarded() {
    let mut seed = TestNode::start(2, 1).await;
    for incarnation in [1, 2] {
        fetch(&mut TestNode::start(1, incarnation).await, &mut seed, 1).await;
    }

    let mut joiner = TestNode::start(3, 1).await;
    fetch(&mut seed, &mut joiner, 1).await;
    assert_eq!(joiner.state_of(&run(1, 1)), None);
    assert!(joiner.state_of(&run(1, 2)).is_some());
}

#[tokio::test(start_paused = true)]
async fn incarnation_that_only_the_receiver_knows_as_replaced_holds_up_no_other() {
    let (mut old, mut seed) = (TestNode::start(1, 1).await, TestNode::start(2, 1).await);
    fill(&mut old);
    fetch(&mut old, &mut seed, ENOUGH).await;
    let mut joiner = TestNode::start(3, 1).await;
    fetch(&mut TestNode::start(1, 2).await, &mut joiner, 1).await;
    fetch(&mut seed, &mut joiner, 1).await;

    seed.set("b/0", "news");
    fetch(&mut seed, &mut joiner, 1).await;
    assert!(joiner.state_of(&run(2, 1)) == seed.state_of(&run(2, 1)));
}

#[tokio::test(start_paused = true)]
async fn state_stays_whole_if_an_older_version_arrives_between_its_parts() {
    let [mut origin, mut lagging, mut joiner] = TestNode::several().await;
    fetch(&mut origin, &mut lagging, 1).await;
    fill(&mut origin);
    // Once buckets have been rewritten, a state is complete only with its last part.
    (0..30).for_each(|index| origin.set(&bucket_key(index), "x"));
    fill(&mut origin);

    fetch(&mut origin, &mut joiner, 1).await;
    let older = lagging.exchange.engine.get(&origin.run).unwrap().update(0);
    joiner.receive(&lagging.run, older.unwrap()).await;
    fetch(&mut origin, &mut joiner, ENOUGH).await;
    assert!(joiner.state_of(&origin.run) == origin.state_of(&origin.run));
}

#[tokio::test(start_paused = true)]
async fn forgotten_state_is_fetched_again_unless_its_node_has_ended() {
    for has_ended in [false, true] {
        let [mut origin, mut seed, mut joiner] = TestNode::several().await;
        fill(&mut origin);
        fetch(&mut origin, &mut seed, ENOUGH).await;
        fetch(&mut seed, &mut joiner, ENOUGH).await;

        joiner.exchange.forget(&origin.run, has_ended);
        // A seed ignores a Syn that it has just answered.
        tokio::time::advance(std::time::Duration::from_secs(3)).await;
        fetch(&mut seed, &mut joiner, ENOUGH).await;
        assert_eq!(joiner.state_of(&origin.run).is_none(), has_ended);
    }
}

/// Gives a node a state of about four messages.
fn fill(node: &mut TestNode) {
    let mut rng = StdRng::seed_from_u64(1);
    for index in 0..30 {
        let text = Alphanumeric.sample_string(&mut rng, 8_000);
        node.set(&bucket_key(index), &text);
    }
}

/// Lets node `to` ask node `of` for news this many times.
async fn fetch(of: &mut TestNode, to: &mut TestNode, times: usize) {
    for _ in 0..times {
        to.fetch(of).await;
    }
}

const ENOUGH: usize = 6;
