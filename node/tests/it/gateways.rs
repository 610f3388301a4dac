//! Calls between the gateways of different nodes.

use std::assert_matches;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tidings::config::Count;
use tidings::gateway::{Call, CallError};
use tidings::{LocalCluster, Node};
use tokio::task::coop::{consume_budget, has_budget_remaining};
use tokio::time::timeout;

use crate::DEADLINE;

/// Asks for the text, repeated this many times.
#[derive(Serialize, Deserialize)]
struct Repeat(String, usize);

impl Call for Repeat {
    const NAME: &str = "repeat";
    const BYTES_MAX: usize = 2 << 20;
    type Answer = String;
}

fn serve(node: &Node) {
    let mut calls = node.calls::<Repeat>();
    node.spawn(async move {
        while let Some((Repeat(text, times), caller)) = calls.next().await {
            caller.answer(&text.repeat(times));
        }
    });
}

async fn call(from: &Node, to: &Node, call: Repeat, wait: Duration) -> Result<String, CallError> {
    let answer = from.call(to.name(), to.incarnation(), &call, wait);
    timeout(DEADLINE, answer).await.expect("an answer in time")
}

/// Returns a text of this length in which no part equals another.
fn text(bytes: usize) -> String {
    let digits = (0..).flat_map(|number: u64| number.to_string().into_bytes());
    digits.take(bytes).map(char::from).collect()
}

#[tokio::test]
async fn calls_and_answers_of_any_length_arrive_whole() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [here, there] = cluster.nodes() else {
        panic!("there are two");
    };
    serve(there);
    let around = |limit: usize| limit - 8..limit + 2;
    let lengths = [0, 1 << 20].into_iter();
    for bytes in lengths.chain(around(15 << 10)).chain(around(56 << 10)) {
        for wait in [Duration::ZERO, Duration::from_secs(1)] {
            let answer = call(here, there, Repeat(text(bytes), 1), wait).await;
            assert!(answer == Ok(text(bytes)), "{bytes} bytes");
        }
    }
    cluster.leave().await;
}

#[tokio::test]
async fn call_or_answer_beyond_the_limit_of_its_type_is_not_decoded() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [here, there] = cluster.nodes() else {
        panic!("there are two");
    };
    serve(there);
    let too_long = Repeat::BYTES_MAX + 1;
    for repeat in [Repeat(text(too_long), 0), Repeat(text(1), too_long)] {
        let answer = call(here, there, repeat, Duration::ZERO).await;
        assert_matches!(answer, Err(CallError::NotUnderstood { .. }));
    }
    cluster.leave().await;
}

#[tokio::test]
async fn long_calls_in_both_directions_do_not_block_each_other() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let nodes = cluster.nodes();
    nodes.iter().for_each(serve);
    // Many more than the 32 questions that a link allows.
    let longest = &text(40_200);
    let calls = (0..200).map(|n| async move {
        let (from, to) = (&nodes[n % 2], &nodes[1 - n % 2]);
        let text = &longest[..40_000 + n];
        let answer = call(from, to, Repeat(text.into(), 2), Duration::ZERO).await;
        assert!(answer.unwrap() == text.repeat(2), "call {n}");
    });
    join_all(calls).await;
    cluster.leave().await;
}

#[tokio::test]
async fn long_call_of_a_busy_task_arrives_whole() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [here, there] = cluster.nodes() else {
        panic!("there are two");
    };
    serve(there);
    // The runtime now interrupts each part of the call, and may resume them in any order.
    while has_budget_remaining() {
        consume_budget().await;
    }
    let answer = call(here, there, Repeat(text(100_000), 1), Duration::ZERO).await;
    assert!(answer.unwrap() == text(100_000));
    cluster.leave().await;
}

#[tokio::test]
async fn call_or_answer_beyond_the_memory_budget_is_refused() {
    let mut config = tidings::Config::default();
    config.limits.waiting_bytes_max = Count::of::<{ 1 << 20 }>();
    let cluster = LocalCluster::start_with(vec![config; 2]).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [here, there] = cluster.nodes() else {
        panic!("there are two");
    };
    serve(there);
    let node = there.name().clone();
    let long_call = call(here, there, Repeat(text(1 << 20), 0), Duration::ZERO).await;
    assert_eq!(long_call, Err(CallError::NoRoom { node: node.clone() }));
    let long_answer = call(here, there, Repeat(text(1), 1 << 20), Duration::ZERO).await;
    assert_eq!(long_answer, Err(CallError::NoRoomForAnswer { node }));
    let within = call(here, there, Repeat(text(100_000), 1), Duration::ZERO).await;
    assert!(within == Ok(text(100_000)));
    cluster.leave().await;
}

#[tokio::test]
async fn call_fails_without_a_receiver_or_a_link() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [here, there] = cluster.nodes() else {
        panic!("there are two");
    };
    for wait in [Duration::ZERO, Duration::from_secs(1)] {
        let unserved = call(here, there, Repeat(text(1), 1), wait).await;
        assert_matches!(unserved, Err(CallError::NotUnderstood { .. }));
        let to_itself = call(here, here, Repeat(text(1), 1), wait).await;
        assert_matches!(to_itself, Err(CallError::Unreachable { .. }));
    }
    there.leave().await;
    let gone = call(here, there, Repeat(text(1), 1), Duration::ZERO).await;
    assert_matches!(gone, Err(CallError::Unreachable { .. }));
    cluster.leave().await;
}
