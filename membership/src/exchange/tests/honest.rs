//! Messages between honest nodes pass the guard in whatever order they arrive.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::Index;
use tidings_identity::NodeRun;
use tokio::time::advance;

use crate::bucket::Bucket;
use crate::bucket::packed::pack;
use crate::exchange::test_node::{TestNode, cluster, prove_sound, run_paused};
use crate::members::entry::MemberEntry;
use crate::members::size::packed_bytes_max;
use crate::names::scope::SCOPE_BYTES_MAX;
use crate::names::topic::TOPIC_BYTES_MAX;
use crate::wire::blocks::{BLOCK_BYTES_MAX, BLOCKS_MAX};
use crate::wire::gossip_message::GossipMessage;
use crate::wire::keys::{LEFT_KEY, bucket_key};
use crate::{MemberId, Pattern, Profile, Scope};

#[derive(Debug, Clone)]
enum Action {
    /// Sets the number of members in a bucket of a node.
    Change(Index, usize, u8),
    Leave(Index),
    Gossip(Index, Index),
    /// Delivers a message in flight. It stays in flight if it is to arrive again.
    Arrive(Index, bool),
    Lose(Index),
    Restart(Index),
    Wait(u64),
}

fn action() -> impl Strategy<Value = Action> {
    let any = || any::<Index>();
    let bucket = prop_oneof![0..4_usize, 0..64_usize];
    prop_oneof![
        6 => (any(), bucket, 0..40_u8).prop_map(|(n, at, size)| Action::Change(n, at, size)),
        1 => any().prop_map(Action::Leave),
        6 => (any(), any()).prop_map(|(a, b)| Action::Gossip(a, b)),
        14 => (any(), proptest::bool::weighted(0.2)).prop_map(|(m, twice)| Action::Arrive(m, twice)),
        1 => any().prop_map(Action::Lose),
        1 => any().prop_map(Action::Restart),
        2 => prop_oneof![Just(1), Just(11), Just(301), Just(601)].prop_map(Action::Wait),
    ]
}

/// The text of a bucket with this many members in a few topics.
fn bucket_text(members: u8) -> String {
    let mut bucket = Bucket::default();
    for n in 0..members {
        let pattern = Pattern::parse(&format!("topic.{}.{}", n % 7, members)).unwrap();
        let entry = MemberEntry::new(MemberId::from_bytes([n; 16]), Profile::default());
        bucket.join(&Scope::default(), &pattern, entry);
    }
    pack(&bucket, |_| 0)
}

async fn run_cluster(count: usize, actions: Vec<Action>) {
    let mut nodes = BTreeMap::new();
    for n in 0..count {
        nodes.insert(n, (TestNode::start(n as u8, 1).await, 1));
    }
    // Messages in flight: sender, the index of the receiver, and content.
    let mut under_way: Vec<(NodeRun, usize, Vec<u8>)> = Vec::new();
    for action in actions {
        match action {
            Action::Change(n, index, size) => {
                let (node, _) = nodes.get_mut(&n.index(count)).unwrap();
                node.set(&bucket_key(index), &bucket_text(size));
            }
            Action::Leave(n) => nodes.get_mut(&n.index(count)).unwrap().0.set(LEFT_KEY, "1"),
            Action::Gossip(a, b) => {
                let to = nodes[&b.index(count)].0.run.clone();
                let (node, _) = nodes.get_mut(&a.index(count)).unwrap();
                under_way.push((node.run.clone(), b.index(count), node.syn(&to)));
            }
            Action::Arrive(m, twice) if !under_way.is_empty() => {
                let m = m.index(under_way.len());
                let (from, to, bytes) = if twice {
                    under_way[m].clone()
                } else {
                    under_way.remove(m)
                };
                let (node, _) = nodes.get_mut(&to).unwrap();
                if let Some(answer) = node.receive(&from, bytes).await {
                    let sender = from.node.as_str()[1..].parse().unwrap();
                    under_way.push((node.run.clone(), sender, answer));
                }
                assert_eq!(node.faults().total(), 0, "{:?}", node.faults());
            }
            Action::Lose(m) if !under_way.is_empty() => {
                under_way.remove(m.index(under_way.len()));
            }
            Action::Restart(n) => {
                let n = n.index(count);
                let run = nodes.remove(&n).unwrap().1 + 1;
                nodes.insert(n, (TestNode::start(n as u8, run).await, run));
            }
            Action::Wait(seconds) => advance(Duration::from_secs(seconds)).await,
            Action::Arrive(..) | Action::Lose(_) => {}
        }
    }
    for (node, _) in nodes.values_mut() {
        prove_sound(node).await;
        assert_eq!(node.faults().total(), 0, "{:?}", node.faults());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn messages_of_honest_nodes_are_accepted(
        count in 2..5_usize,
        actions in proptest::collection::vec(action(), 0..150),
    ) {
        run_paused(run_cluster(count, actions));
    }
}

/// A bucket with a text of at most `bytes`, whose topics have this length
/// and are as similar as possible.
fn bucket_of_alike_topics(bytes: usize, topic_bytes: usize) -> String {
    let scope = Scope::parse(&"s".repeat(SCOPE_BYTES_MAX)).unwrap();
    let mut bucket = Bucket::default();
    for n in 0.. {
        let pattern = Pattern::parse(&format!("{n:x>topic_bytes$}")).unwrap();
        let entry = MemberEntry::new(MemberId::from_bytes([1; 16]), Profile::default());
        if bucket.packed_bytes_with(&scope, &pattern, &entry) > packed_bytes_max(bytes) {
            break;
        }
        bucket.join(&scope, &pattern, entry);
    }
    pack(&bucket, |_| 0)
}

#[tokio::test(start_paused = true)]
async fn honest_message_stays_within_the_limit_on_blocks() {
    // A node adds a bucket only if it fits beside what is packed already. So small
    // buckets fill a message better.
    let bytes = say_all_of(&bucket_of_alike_topics(12_000, 255)).await;
    assert!(bytes > 40_000, "it is full");
    // These compress so well that the message is truncated long before it is full.
    say_all_of(&bucket_of_alike_topics(12_000, TOPIC_BYTES_MAX)).await;
}

/// Fills a node with copies of this bucket. A joining node must accept the message that sends them
/// all. Returns the length of this message.
async fn say_all_of(text: &str) -> usize {
    let mut full = TestNode::start(0, 1).await;
    for n in 1..=12 {
        let mut other = TestNode::start(n, 1).await;
        for bucket in 0..64 {
            other.set(&bucket_key(bucket), text);
        }
        let syn = full.syn(&other.run);
        let syn_ack = other.receive(&full.run, syn).await.unwrap();
        full.receive(&other.run, syn_ack).await;
    }
    assert_eq!(full.faults().total(), 0, "{:?}", full.faults());
    let mut newcomer = TestNode::start(250, 1).await;
    let syn = newcomer.syn(&full.run);
    let syn_ack = full.receive(&newcomer.run, syn).await.unwrap();
    let message = GossipMessage::read(&syn_ack, cluster().as_str()).unwrap();
    let values = message.delta.iter().flat_map(|changes| &changes.values);
    let blocks = values.map(|value| value.value.len()).sum::<usize>() / BLOCK_BYTES_MAX;
    assert!((80..BLOCKS_MAX).contains(&blocks), "{blocks}");
    syn_ack.len()
}
