//! Constant joins and leaves between nodes that have only gossip: the cost of their checkpoints is bounded.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::switchboard::{
    Node, Switchboard, cluster, cluster_with, members, pattern, setup, until,
};
use tidings_bounds::Count;
use tidings_membership::{MemberId, Scope};
use tokio::time::{Instant, sleep};

/// Joins this topic until its bucket is almost full.
fn fill(node: &Node, topic: &str) -> Vec<MemberId> {
    let join = |n: u32| {
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&n.to_be_bytes());
        // Mostly random ids, which do not compress.
        let mixed = u128::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        bytes[4..].copy_from_slice(&mixed.to_be_bytes()[..12]);
        let member = MemberId::from_bytes(bytes);
        let joined = node
            .membership
            .join(&Scope::default(), &pattern(topic), member, None);
        joined.ok().map(|()| member)
    };
    (0..1_800).map_while(join).collect()
}

/// Returns a topic whose own bucket has this index.
fn topic_in(bucket: u64, buckets: u64) -> String {
    let index = |topic: &String| {
        let bytes = b"default\0".iter().copied().chain(topic.bytes());
        let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        hash % buckets
    };
    let mut topics = (0..).map(|n| format!("t.{n}"));
    topics.find(|topic| index(topic) == bucket).unwrap()
}

/// Replaces one member of each topic 180 times a second. Returns the bytes
/// that the node sent per second.
async fn churn(node: &Node, topics: &[String], seconds: u64) -> u64 {
    let (start, before) = (Instant::now(), node.membership.stats().bytes_out);
    let end = start + Duration::from_secs(seconds);
    let mut last: Vec<MemberId> = topics.iter().map(|topic| node.join(topic)).collect();
    while Instant::now() < end {
        sleep(Duration::from_micros(5_555)).await;
        for (topic, last) in topics.iter().zip(&mut last) {
            node.leave(topic, *last);
            *last = node.join(topic);
        }
    }
    (node.membership.stats().bytes_out - before) / seconds
}

#[tokio::test(start_paused = true)]
async fn short_lived_topics_cost_the_peers_few_updates() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 3).await;
    let before = nodes[0].membership.stats();
    for number in 0..1_000 {
        let topic = format!("request.{number}");
        let member = nodes[0].join(&topic);
        sleep(Duration::from_millis(2)).await;
        nodes[0].leave(&topic, member);
        sleep(Duration::from_millis(8)).await;
    }
    let updates = nodes[0].membership.stats().eager_rounds - before.eager_rounds;
    assert!(updates < 250, "{updates} updates for 2,000 changes");
    let is_empty = || nodes.iter().all(|node| node.view().topics().is_empty());
    until("the topics are gone", SOON, is_empty).await;
}

#[tokio::test(start_paused = true)]
async fn peers_get_a_large_batch_of_changes_without_asking_for_it() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 2).await;
    sleep(Duration::from_secs(1)).await;
    let updates = || nodes[0].membership.stats().eager_rounds;
    let requests = || nodes[1].membership.stats().messages_out;
    let (updates_before, requests_before) = (updates(), requests());
    for number in 0..1_000 {
        nodes[0].join(&format!("request.{number}"));
    }
    let has_all = || nodes[1].view().topics_count() == 1_000;
    until("the peer has all topics", Duration::from_secs(30), has_all).await;
    assert!(requests() - requests_before < updates() - updates_before);
}

#[tokio::test(start_paused = true)]
async fn churn_in_all_buckets_keeps_to_the_budget() {
    let board = Switchboard::default();
    let mut setups: Vec<_> = (0..3).map(setup).collect();
    for setup in &mut setups {
        setup.config.buckets = Count::of::<4>();
        setup.config.change_bytes_per_second_max = Count::of::<200_000>();
    }
    let nodes = cluster_with(&board, setups).await;
    let topics: Vec<_> = (0..4).map(|bucket| topic_in(bucket, 4)).collect();
    for topic in &topics {
        for member in fill(&nodes[0], topic).into_iter().take(3) {
            nodes[0].leave(topic, member);
        }
    }
    sleep(SOON * 3).await;
    let bytes_per_second = churn(&nodes[0], &topics, 5).await;
    assert!(bytes_per_second < 300_000, "{bytes_per_second}");
    let all = |n: &Node| {
        topics
            .iter()
            .map(|t| members(&n.view(), t))
            .collect::<Vec<_>>()
    };
    let last = all(&nodes[0]);
    // Four buckets of 48 kB for two peers take two seconds of the budget. One checkpoint is under way.
    sleep(Duration::from_millis(4_200)).await;
    assert!(nodes.iter().all(|node| all(node) == last));
}

#[tokio::test(start_paused = true)]
async fn node_that_shows_a_written_version_shows_all_earlier_joins() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 3).await;
    let run = setup(0).run;
    let topics = ["busy".to_owned()];
    let barriers = async {
        for round in 0..20 {
            sleep(Duration::from_millis(137)).await;
            let topic = format!("of.{}", round % 3);
            let (one, busy) = (nodes[0].join(&topic), nodes[0].join("busy"));
            let asked = Instant::now();
            let version = nodes[0].membership.written().await.unwrap();
            let took = asked.elapsed();
            assert!(took <= Duration::from_millis(100), "{took:?}");
            for node in &nodes[1..] {
                let has = || node.view().has(&run.node, run.incarnation, version);
                until("it is shown", SOON, has).await;
                let shown = node.view();
                assert!(members(&shown, &topic).contains(&one));
                assert!(members(&shown, "busy").contains(&busy));
                assert!(!shown.has(&run.node, run.incarnation.next(), version));
            }
        }
    };
    tokio::select! {
        () = barriers => {}
        _ = churn(&nodes[0], &topics, 60) => panic!("it took a minute"),
    }
    let quiet = nodes[0].membership.written().await;
    assert_eq!(
        quiet,
        nodes[0].membership.written().await,
        "nothing is written for nothing"
    );
}

#[tokio::test(start_paused = true)]
async fn sink_gets_many_events_in_parts() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 2).await;
    for n in 0..3_000 {
        nodes[0].join(&format!("t.{n}"));
    }
    let all = || nodes[1].view().topics().len() == 3_000;
    until("all are there", SOON, all).await;
    let at_once = nodes[1].events_at_once.load(Relaxed);
    assert!((2..=512).contains(&at_once), "{at_once}");
}

const SOON: Duration = Duration::from_secs(3);
