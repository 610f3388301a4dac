//! Flow control between publishers and subscribers of different speed on different
//! nodes, over real links.

use std::cell::Cell;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use tidings::config::{Count, MailboxConfig, Overflow};
use tidings::view::{Event, Watch};
use tidings::{
    Config, Congestion, Delivery, Headers, Inbox, LocalCluster, Message, Node, Session,
    SessionOptions,
};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::DEADLINE;
use crate::clock::SteadyClock;

async fn two_nodes() -> LocalCluster {
    LocalCluster::start(2).await.unwrap()
}

fn subscriber(node: &Node, pattern: &str, messages_max: usize) -> (Session, Inbox) {
    bounded(node, pattern, messages_max, Overflow::Disconnect)
}

fn bounded(
    node: &Node,
    pattern: &str,
    messages_max: usize,
    overflow: Overflow,
) -> (Session, Inbox) {
    let mailbox = MailboxConfig {
        messages_max: Count::try_from(messages_max).unwrap(),
        overflow,
        ..MailboxConfig::default()
    };
    let options = SessionOptions {
        mailbox,
        ..SessionOptions::default()
    };
    let (session, inbox) = node.session(options).unwrap();
    session.subscribe(&pattern.parse().unwrap()).unwrap();
    (session, inbox)
}

async fn publisher(node: &Node, topic: &str) -> Session {
    let topic = topic.parse().unwrap();
    let known = async {
        while node.members(&Default::default(), &topic).is_empty() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, known).await.unwrap();
    node.session(SessionOptions::default()).unwrap().0
}

fn message(topic: &str, number: usize, bytes: usize) -> Message {
    let mut payload = number.to_string().into_bytes();
    payload.push(b' ');
    payload.resize(payload.len().max(bytes), b'.');
    Message::new(topic.parse().unwrap(), payload)
}

async fn number(inbox: &mut Inbox) -> usize {
    match timeout(DEADLINE, inbox.recv()).await.unwrap().unwrap() {
        Delivery::Message { message, .. } => {
            let text = String::from_utf8_lossy(&message.payload).into_owned();
            text.split(' ').next().unwrap().parse().unwrap()
        }
        Delivery::Missed(count) => panic!("missed {count}"),
    }
}

/// Publishes as fast as backpressure allows. Returns the number of dropped messages.
async fn publish(session: &Session, topic: &str, count: usize, bytes: usize) -> usize {
    let mut dropped = 0;
    for n in 0..count {
        let receipt = session.broadcast(message(topic, n, bytes)).unwrap();
        dropped += receipt.dropped;
        if receipt.must_wait() {
            session.room().await;
        }
    }
    dropped
}

#[tokio::test]
async fn a_publisher_that_awaits_room_loses_nothing_on_the_way_to_another_node() {
    let _clock = SteadyClock::start();
    let cluster = two_nodes().await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    // Much more than all queues between the two nodes can hold.
    for (topic, count, bytes) in [("small", 100_000, 10), ("large", 1_500, 64 << 10)] {
        let (_session, mut inbox) = subscriber(there, topic, 32_768);
        let from = publisher(here, topic).await;
        let reading = async {
            for n in 0..count {
                assert_eq!(number(&mut inbox).await, n);
                if n % 4_000 == 0 {
                    sleep(Duration::from_millis(10)).await;
                }
            }
        };
        let (dropped, ()) = tokio::join!(publish(&from, topic, count, bytes), reading);
        assert_eq!(dropped, 0);
    }
}

#[tokio::test]
async fn a_slow_subscriber_elsewhere_slows_its_publisher_and_nobody_else_on_the_lane() {
    let _clock = SteadyClock::start();
    let cluster = two_nodes().await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    let (_slow, mut slow) = subscriber(there, "slow", 10_000);
    let (_fast, mut fast) = subscriber(there, "fast", 10_000);
    // A link has four lanes, so the first and the last of these five sessions share one.
    let loud = publisher(here, "slow").await;
    let between = [(); 3].map(|()| here.session(SessionOptions::default()).unwrap());
    let quiet = publisher(here, "fast").await;
    drop(between);

    const COUNT: usize = 40_000;
    const TURNS: usize = 200;
    // The slow subscriber continues each time the fast one has received a message. If
    // the fast one had to wait for the slow one, neither would continue.
    let (turns, received) = (Semaphore::new(0), Cell::new(0));
    let crawling = async {
        for n in 0..COUNT {
            if n % (COUNT / TURNS) == 0 {
                turns.acquire().await.unwrap().forget();
            }
            assert_eq!(number(&mut slow).await, n);
            received.set(n);
        }
    };
    let going_on = async {
        for n in 0..TURNS {
            let receipt = quiet.broadcast(message("fast", n, 10)).unwrap();
            assert!(!receipt.must_wait());
            assert_eq!(number(&mut fast).await, n);
            turns.add_permits(1);
            sleep(Duration::from_millis(5)).await;
        }
    };
    let publishing = async { (publish(&loud, "slow", COUNT, 10).await, received.get()) };
    let ((dropped, received), (), ()) = tokio::join!(publishing, crawling, going_on);
    assert_eq!(dropped, 0);
    // The mailbox has room for 10,000 messages, and 16,384 may be under way.
    assert!(received > 10_000, "the publisher ended after {received}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publishers_do_not_wait_long_for_a_remote_subscriber_that_reads_nothing() {
    let cluster = two_nodes().await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    let (_deaf, mut deaf) = subscriber(there, "t", 10_000);
    let from = publisher(here, "t").await;
    let dropped = timeout(DEADLINE, publish(&from, "t", 100_000, 10)).await;
    let dropped = dropped.expect("it is not held up for ever");
    assert_eq!(dropped, 0, "the lane had room");
    let ended = timeout(DEADLINE, deaf.overflowed()).await;
    assert!(ended.is_ok(), "it is cut off");
}

#[tokio::test]
async fn nodes_that_flood_each_other_do_not_deadlock() {
    let _clock = SteadyClock::start();
    let cluster = two_nodes().await;
    let [a, b] = cluster.nodes() else {
        panic!("two")
    };
    const COUNT: usize = 40_000;
    let mut floods = Vec::new();
    for (from, to, topic) in [(a, b, "there"), (b, a, "back")] {
        let (session, mut inbox) = subscriber(to, topic, 65_536);
        let publisher = publisher(from, topic).await;
        floods.push(async move {
            let reading = async {
                for n in 0..COUNT {
                    assert_eq!(number(&mut inbox).await, n);
                }
            };
            let (dropped, ()) = tokio::join!(publish(&publisher, topic, COUNT, 500), reading);
            drop(session);
            dropped
        });
    }
    let dropped = timeout(DEADLINE, join_all(floods)).await.unwrap();
    assert_eq!(dropped, [0, 0]);
}

/// Adds up the messages that a watch reports as missing between two nodes, until there
/// are `expected`.
async fn missing(watch: &mut Watch, between: (&Node, &Node), expected: u64) -> u64 {
    let mut sum = 0;
    let told = async {
        while sum < expected {
            for event in watch.next().await.unwrap() {
                if let Event::Gap { from, to, frames } = event {
                    assert_eq!((&from, &to), (between.0.name(), between.1.name()));
                    sum += frames.unwrap();
                }
            }
        }
    };
    // On a timeout, the caller sees from the sum how many were reported.
    let _ = timeout(DEADLINE, told).await;
    sum
}

#[tokio::test]
async fn messages_refused_by_a_full_lane_are_reported_on_both_nodes() {
    const MESSAGES: usize = 600;
    let cluster = two_nodes().await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    let (_session, mut inbox) = subscriber(there, "a", MESSAGES);
    let heedless = publisher(here, "a").await;
    let (mut watch_here, mut watch_there) = (here.watch().1, there.watch().1);
    let mut dropped = 0;
    for n in 0..MESSAGES {
        // This publisher ignores backpressure.
        dropped += heedless
            .broadcast(message("a", n, 100_000))
            .unwrap()
            .dropped;
    }
    assert!(dropped > 0, "the lane has room for all of it");
    let (between, expected) = ((here, there), dropped as u64);
    assert_eq!(missing(&mut watch_here, between, expected).await, expected);
    assert_eq!(missing(&mut watch_there, between, expected).await, expected);
    for _ in 0..MESSAGES - dropped {
        number(&mut inbox).await;
    }
}

#[tokio::test]
async fn a_publisher_that_drops_never_waits_and_its_losses_are_reported() {
    const MESSAGES: usize = 1_000;
    let cluster = two_nodes().await;
    let [here, there] = cluster.nodes() else {
        panic!("two")
    };
    let (_fast, mut fast) = subscriber(here, "tokens", MESSAGES);
    let (_near, mut near) = bounded(here, "tokens", 100, Overflow::DropNewest);
    let (_far, mut far) = subscriber(there, "tokens", MESSAGES);
    publisher(here, "tokens").await;
    let known = async {
        while here
            .members(&Default::default(), &"tokens".parse().unwrap())
            .len()
            < 3
        {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, known).await.unwrap();
    let mut watch = there.watch().1;
    let options = SessionOptions {
        congestion: Congestion::Drop,
        ..SessionOptions::default()
    };
    let (streaming, _) = here.session(options).unwrap();
    let asking = here.session(SessionOptions::default()).unwrap().0;
    let mut dropped = 0;
    for n in 0..MESSAGES {
        let token = message("tokens", n, 1_000);
        // One session drops on congestion by its option, the other by a header on each message.
        let receipt = if n % 2 == 0 {
            streaming.broadcast(token)
        } else {
            let headers = Headers::default().with("tidings-congestion", "drop");
            asking.broadcast(token.with_headers(headers.unwrap()))
        };
        let receipt = receipt.unwrap();
        assert!(!receipt.must_wait());
        dropped += receipt.dropped;
        assert_eq!(number(&mut fast).await, n, "others get all");
    }
    // The subscriber receives each message or a report that it was lost.
    let (mut received, mut missed) = (0, 0);
    while received + missed < MESSAGES as u64 {
        match timeout(DEADLINE, near.recv()).await.unwrap().unwrap() {
            Delivery::Message { .. } => received += 1,
            Delivery::Missed(count) => missed += count,
        }
    }
    assert_eq!(received + missed, MESSAGES as u64);
    let withheld = dropped as u64 - missed;
    assert!(withheld > 0);
    assert_eq!(missing(&mut watch, (here, there), withheld).await, withheld);
    for _ in withheld..MESSAGES as u64 {
        number(&mut far).await;
    }
    assert!(far.try_recv().unwrap().is_none());
}

#[tokio::test]
async fn a_quiet_publisher_does_not_wait_for_the_backlog_of_a_loud_one() {
    const TURN_BYTES: usize = 64 << 10;
    const BYTES: usize = 1_000;
    let node = Node::start(Config::default(), None).await.unwrap();
    let (_session, mut inbox) = subscriber(&node, "t", 65_536);
    let [loud, quiet] = [(); 2].map(|()| node.session(SessionOptions::default()).unwrap().0);
    let mut piled = 0;
    while !loud
        .broadcast(message("t", piled, BYTES))
        .unwrap()
        .must_wait()
    {
        piled += 1;
    }
    assert!(piled * BYTES > 100 * TURN_BYTES);
    // Once before anything has been received, and once in the middle.
    for (published, turns) in [(1_000_000, 1), (1_000_001, 2)] {
        quiet.broadcast(message("t", published, 10)).unwrap();
        let mut before = 0;
        while number(&mut inbox).await != published {
            before += BYTES;
        }
        assert!(before <= turns * TURN_BYTES + BYTES, "{before} bytes");
    }
}

#[tokio::test]
async fn a_subscriber_with_a_backlog_of_large_messages_never_waits_for_more() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, mut inbox) = subscriber(&node, "t", 65_536);
    for published in 0..100 {
        session.broadcast(message("t", published, 4_096)).unwrap();
    }
    for published in 0..100 {
        assert_eq!(number(&mut inbox).now_or_never(), Some(published));
    }
}
