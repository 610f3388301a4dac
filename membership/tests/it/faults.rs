//! Nodes die, leave, return and lose their connections.

use std::future::Future;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::switchboard::{Node, Switchboard, addr, cluster, contents, members, setup, until};
use tidings_membership::{Event, Fault};
use tokio::time::{Instant, sleep, timeout};

#[tokio::test(start_paused = true)]
async fn a_dead_node_is_out_of_every_view_in_about_two_seconds() {
    for count in [2, 4] {
        let board = Switchboard::default();
        let mut nodes = cluster(&board, count).await;
        nodes[count - 1].join("a");
        until("it is there", SOON, || {
            !members(&nodes[0].view(), "a").is_empty()
        })
        .await;
        sleep(Duration::from_secs(5)).await;
        drop(nodes.pop());
        let gone = || {
            let forgotten = |n: &Node| n.live().len() == count - 1 && n.view().topics().is_empty();
            nodes.iter().all(forgotten)
        };
        let took = until("it is gone", SOON, gone).await;
        assert!(took > Duration::from_millis(900), "{count} nodes: {took:?}");
        assert!(
            took < Duration::from_millis(2_300),
            "{count} nodes: {took:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_away_before_is_not_missed_any_later() {
    let board = Switchboard::default();
    let mut nodes = cluster(&board, 2).await;
    board.cut(|_, _| false);
    sleep(Duration::from_secs(9)).await;
    board.heal();
    until("it is back", SOON, || nodes[0].live().len() == 2).await;
    sleep(Duration::from_secs(1)).await;
    drop(nodes.pop());
    let took = until("it is gone", SOON, || nodes[0].live().len() == 1).await;
    assert!(took < Duration::from_secs(3), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn departing_keeps_to_its_deadline_when_nobody_answers() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 3).await;
    board.cut(|_, _| false);
    let start = tokio::time::Instant::now();
    nodes[0].membership.depart(Duration::from_millis(300)).await;
    assert_eq!(start.elapsed(), Duration::from_millis(300));
}

#[tokio::test(start_paused = true)]
async fn departure_that_was_not_sent_does_not_count_as_sent() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 3).await;
    // For one second, the first node cannot send to the last.
    let up_at = Instant::now() + Duration::from_secs(1);
    board.accept(move |from, to| (from, to) != (0, 2) || Instant::now() >= up_at);
    nodes[0].membership.depart(SOON).await;
    let now = Instant::now();
    assert!(now >= up_at, "it counts as sent");
    assert!(now < up_at + Duration::from_millis(300), "it is sent late");
    assert!(nodes[0].membership.stats().messages_dropped > 0);
    until("it is gone", SOON, || nodes[2].live().len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_departure_waits_for_the_first_and_no_longer() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 3).await;
    board.cut(|_, _| false);
    let membership = &nodes[0].membership;
    let deadline = Duration::from_millis(300);
    let start = Instant::now();
    let later = async {
        sleep(deadline / 3).await;
        membership.depart(deadline).await;
        start.elapsed()
    };
    let hasty = async {
        sleep(deadline / 3).await;
        membership.depart(deadline / 3).await;
        start.elapsed()
    };
    let (_, later, hasty) = tokio::join!(membership.depart(deadline), later, hasty);
    assert_eq!((later, hasty), (deadline, deadline / 3 * 2));
    membership.depart(deadline).await;
    assert_eq!(start.elapsed(), deadline);
}

#[tokio::test(start_paused = true)]
async fn cancelled_departure_can_be_repeated() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 3).await;
    board.cut(|_, _| false);
    let first = nodes[0].membership.depart(SOON);
    assert!(timeout(Duration::from_millis(100), first).await.is_err());
    board.heal();
    let start = Instant::now();
    nodes[0].membership.depart(SOON).await;
    assert!(start.elapsed() < Duration::from_millis(50));
    until("it is gone", SOON, || nodes[2].live().len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_and_then_silence_does_not_look_like_death() {
    let board = Switchboard::default();
    let nodes = cluster(&board, 3).await;
    let (_, mut watch) = nodes[1].membership.watch();
    for n in 0..200 {
        nodes[0].join(&format!("t.{n}"));
        sleep(Duration::from_millis(2)).await;
    }
    until("all there", SOON, || nodes[1].view().topics().len() == 200).await;
    let mut joined = 0;
    while let Ok(told) = timeout(Duration::from_secs(20), watch.next()).await {
        let told = told.unwrap();
        assert!(
            told.iter()
                .all(|event| matches!(event, Event::Joined { .. })),
            "{told:?}"
        );
        joined += told.len();
    }
    assert_eq!(joined, 200);
    let rounds = nodes[0].membership.stats().eager_rounds;
    assert!(rounds <= 200, "{rounds}");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_do_not_know_each_other_meet_when_the_seeds_change() {
    let board = Switchboard::default();
    let a = Node::start(&board, 0, &[]).await;
    let b = Node::start(&board, 1, &[1]).await;
    sleep(SOON).await;
    assert_eq!((a.live().len(), b.live().len()), (1, 1));
    b.seeds.send_replace(vec![addr(0)]);
    until("met", SOON, || a.live().len() == 2 && b.live().len() == 2).await;
    assert_eq!(contents(&a.view()), contents(&b.view()));
}

/// A SynAck in which a node describes itself with one key and an empty text.
fn answer_with_key(key: &str, version: u64) -> Vec<u8> {
    let short = |number: usize| (number as u16).to_le_bytes().to_vec();
    let long = |number: u64| number.to_le_bytes().to_vec();
    let text = |text: &str| [short(text.len()), text.as_bytes().to_vec()].concat();
    let id = [text("rogue"), long(1), vec![4, 10, 0, 0, 1, 9, 9]].concat();
    let digest = [short(1), id.clone(), long(1), long(0), long(version)].concat();
    let node = [vec![0], id, long(0), long(0)].concat();
    let value = [vec![1], text(key), text(""), long(version), vec![0]].concat();
    let delta = [
        vec![2],
        short(node.len() + value.len()),
        node,
        value,
        vec![0],
    ]
    .concat();
    [short(45_139), vec![0, 1], digest, delta].concat()
}

#[tokio::test(start_paused = true)]
async fn invalid_key_is_blamed_on_its_sender_and_does_no_harm() {
    let board = Switchboard::default();
    let node = Node::start(&board, 0, &[]).await;
    let failed = || timeout(SOON, node.membership.failed());
    board.deliver(setup(9).run, addr(0), answer_with_key("key", 1).into());
    assert!(failed().await.is_err(), "an unknown key does no harm");
    assert_eq!(node.view().nodes().len(), 1, "it has no seal");
    for (version, key) in [(2, "\u{e9}"), (3, "")] {
        board.deliver(setup(9).run, addr(0), answer_with_key(key, version).into());
        assert!(failed().await.is_err(), "{key:?}");
    }
    assert_eq!(node.membership.stats().faults.of(Fault::Key), 2);
    assert_eq!(board.blamed().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn failed_gossip_is_reported_and_reads_continue() {
    let board = Switchboard::default();
    let node = Node::start(&board, 0, &[1]).await;
    let member = node.join("a");
    let failed = || timeout(SOON, node.membership.failed());
    assert!(failed().await.is_err());
    board.accept(|_, _| panic!("nobody takes gossip any more"));
    assert!(failed().await.is_ok(), "what sends it has ended");
    assert_eq!(members(&node.view(), "a"), [member]);
}

#[tokio::test(start_paused = true)]
async fn ending_membership_on_purpose_is_no_failure_and_leaves_no_task() {
    let board = Switchboard::default();
    let mut nodes = cluster(&board, 2).await;
    let (cancelled, dropped) = (nodes.remove(0), nodes.remove(0));
    let mut failed = pin!(cancelled.membership.failed());
    let ended = std::future::poll_fn(|cx| Poll::Ready(failed.as_mut().poll(cx).is_ready()));
    assert!(!ended.await);
    cancelled.token.cancel();
    cancelled.tasks.close();
    cancelled.tasks.wait().await;
    assert!(timeout(SOON, failed).await.is_err());
    let (_, mut watch) = dropped.membership.watch();
    drop(dropped.membership);
    dropped.tasks.close();
    dropped.tasks.wait().await;
    assert_eq!(watch.next().await, None);
}

const SOON: Duration = Duration::from_secs(5);
