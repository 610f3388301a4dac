//! Subscribers cannot tell a batch from single messages.

use tidings::{
    BroadcastOptions, Config, Delivery, Inbox, LocalCluster, Message, Node, Receipt, Scope,
    Session, SessionOptions, SubscribeOptions,
};
use tokio::time::timeout;

use crate::DEADLINE;

const COUNT: u16 = 3_000;

fn open(node: &Node) -> (Session, Inbox) {
    node.session(SessionOptions::default()).unwrap()
}

/// Publishes a batch of the numbers from `first` on. Returns its receipt and the next number.
fn publish_from(session: &Session, first: u16) -> (Receipt, u16) {
    let message = Message::new("a.b".parse().unwrap(), first.to_be_bytes().to_vec());
    let more: Vec<_> = (first + 1..COUNT).flat_map(u16::to_be_bytes).collect();
    let published = session.broadcast_batch(message, more.chunks(2), BroadcastOptions::default());
    let (receipt, more) = published.unwrap();
    (receipt, first + 1 + u16::try_from(more).unwrap())
}

async fn wait_for_members(node: &Node, members: usize) {
    let (_, mut watch) = node.watch();
    while node
        .members(&Scope::default(), &"a.b".parse().unwrap())
        .len()
        < members
    {
        timeout(DEADLINE, watch.next()).await.unwrap().unwrap();
    }
}

/// Publishes all numbers once the node shows this many members. Returns the number of calls.
async fn publish_all(node: &Node, members: usize) -> u16 {
    wait_for_members(node, members).await;
    let (session, _inbox) = open(node);
    let (mut next, mut calls) = (0, 0);
    while next < COUNT {
        (_, next) = publish_from(&session, next);
        calls += 1;
        session.room().await;
    }
    calls
}

fn number(delivery: Delivery) -> u16 {
    match delivery {
        Delivery::Message { message, .. } => {
            u16::from_be_bytes(message.payload[..].try_into().unwrap())
        }
        Delivery::Missed(count) => panic!("{count} messages were lost"),
    }
}

async fn next(inbox: &mut Inbox) -> u16 {
    number(timeout(DEADLINE, inbox.recv()).await.unwrap().unwrap())
}

#[tokio::test]
async fn batches_arrive_in_order_on_every_node_and_each_message_is_counted() {
    let cluster = LocalCluster::start(2).await.unwrap();
    let nodes = cluster.nodes();
    let mut subscribers: Vec<_> = nodes.iter().map(open).collect();
    for (session, _) in &subscribers {
        session.subscribe(&"a.b".parse().unwrap()).unwrap();
    }
    assert!(publish_all(&nodes[0], 2).await < COUNT / 10);
    for (_, inbox) in &mut subscribers {
        for expected in 0..COUNT {
            assert_eq!(next(inbox).await, expected);
        }
    }
    let (here, there) = (nodes[0].stats(), nodes[1].stats());
    let counts = [
        here.broadcasts,
        here.sent_local,
        here.sent_remote,
        there.received,
        there.delivered,
    ];
    assert_eq!(counts, [u64::from(COUNT); 5]);
}

#[tokio::test]
async fn a_session_with_two_subscriptions_gets_each_message_twice_before_the_next() {
    let cluster = LocalCluster::start(2).await.unwrap();
    let (session, mut inbox) = open(&cluster.nodes()[0]);
    for pattern in ["a.b", "a.*"] {
        session.subscribe(&pattern.parse().unwrap()).unwrap();
    }
    for node in cluster.nodes() {
        publish_all(node, 2).await;
        for received in 0..2 * COUNT {
            assert_eq!(next(&mut inbox).await, received / 2);
        }
    }
}

#[tokio::test]
async fn members_of_a_queue_group_take_turns_within_a_batch() {
    for places in [[0, 0, 0], [1, 1, 1], [0, 1, 1]] {
        let cluster = LocalCluster::start(2).await.unwrap();
        let mut members = places.map(|place| open(&cluster.nodes()[place]));
        for (session, _) in &members {
            let options = SubscribeOptions {
                queue: Some("q".parse().unwrap()),
                ..SubscribeOptions::default()
            };
            session
                .subscribe_with(&"a.b".parse().unwrap(), options)
                .unwrap();
        }
        publish_all(&cluster.nodes()[0], 3).await;
        let mut shares = [const { Vec::new() }; 3];
        for _ in 0..COUNT {
            let all = members.iter_mut().map(|(_, inbox)| Box::pin(next(inbox)));
            let (number, member, _) = futures::future::select_all(all).await;
            shares[member].push(number);
        }
        for share in &shares {
            assert!(
                share.is_sorted_by(|a, b| a < b && b - a < 20),
                "{places:?}: {share:?}"
            );
            assert!((900..1_100).contains(&share.len()), "{places:?}");
        }
        let mut all = shares.concat();
        all.sort_unstable();
        assert!(all.into_iter().eq(0..COUNT));
    }
}

#[tokio::test]
async fn publishers_are_asked_to_wait_before_their_batches_overflow_a_mailbox() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let mut options = SessionOptions::default();
    options.mailbox.messages_max = 400_usize.try_into().unwrap();
    let (subscriber, _inbox) = node.session(options).unwrap();
    subscriber.subscribe(&"a.b".parse().unwrap()).unwrap();
    for _ in 0..150 {
        let (publisher, _) = open(&node);
        while !publish_from(&publisher, 0).0.must_wait() {}
    }
    assert_eq!(node.stats().dropped_mailbox_full, 0);
}

/// Starts a node with a small memory budget, and subscribers that read nothing.
async fn with_idle_subscribers(count: usize) -> (Node, Vec<(Session, Inbox)>) {
    let mut config = Config::default();
    config.limits.waiting_bytes_max = (32_usize << 20).try_into().unwrap();
    let node = Node::start(config, None).await.unwrap();
    let subscribers: Vec<_> = (0..count).map(|_| open(&node)).collect();
    for (session, _) in &subscribers {
        session.subscribe(&"a.b".parse().unwrap()).unwrap();
    }
    (node, subscribers)
}

#[tokio::test]
async fn batches_for_many_subscribers_stay_within_the_budget_of_the_node() {
    for count in [80, 90, 100, 1_000] {
        let (node, _subscribers) = with_idle_subscribers(count).await;
        let (publisher, _) = open(&node);
        while !publish_from(&publisher, 0).0.must_wait() {}
        assert_eq!(node.stats().dropped_mailbox_full, 0, "{count}");
    }
}

#[tokio::test]
async fn a_publisher_is_asked_to_wait_before_any_of_many_slow_subscribers_loses_a_message() {
    for (count, bytes) in [(400, 100), (1_000, 100), (1_000, 4_000), (1_000, 50_000)] {
        let (node, _subscribers) = with_idle_subscribers(count).await;
        let (publisher, _) = open(&node);
        loop {
            let message = Message::new("a.b".parse().unwrap(), vec![0; bytes]);
            let receipt = publisher.broadcast(message).unwrap();
            assert_eq!(receipt.dropped, 0, "{count} subscribers, {bytes} bytes");
            if receipt.must_wait() {
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_batch_for_many_queue_groups_does_not_overflow_the_lane() {
    const GROUPS: usize = 500;
    let cluster = LocalCluster::start(2).await.unwrap();
    let (members, _inbox) = open(&cluster.nodes()[1]);
    for group in 0..GROUPS {
        let options = SubscribeOptions {
            queue: Some(format!("{group:0200}").parse().unwrap()),
            ..SubscribeOptions::default()
        };
        members
            .subscribe_with(&"a.b".parse().unwrap(), options)
            .unwrap();
    }
    wait_for_members(&cluster.nodes()[0], GROUPS).await;
    let (publisher, _) = open(&cluster.nodes()[0]);
    assert_eq!(publish_from(&publisher, 0).0.dropped, 0);
}

#[tokio::test]
async fn a_batch_ends_before_a_payload_that_is_too_large() {
    let mut config = Config::default();
    config.limits.payload_bytes_max = 1_024_usize.try_into().unwrap();
    let node = Node::start(config, None).await.unwrap();
    let (session, _inbox) = open(&node);
    let first = Message::new("a.b".parse().unwrap(), "");
    let more = [&[0; 1_024][..], &[0; 1_025], &[]];
    let published = session.broadcast_batch(first, more, BroadcastOptions::default());
    assert_eq!(published.unwrap().1, 1);
}
