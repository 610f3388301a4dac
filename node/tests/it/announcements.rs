//! A message never overtakes the subscriptions of its sender. The simulator covers faults.

use bytes::Bytes;
use tidings::assured::AssuredOptions;
use tidings::config::Time;
use tidings::jobs::JobOptions;
use tidings::{Config, Inbox, Message, Node, Pattern, Session, SubscribeOptions};
use tokio::time::timeout;

use crate::DEADLINE;
use crate::support::{authority, cluster, next, open_session, start_node, until};

/// Starts three nodes. The first sends its changes by gossip only once a second.
async fn nodes() -> [Node; 3] {
    let authority = authority();
    let mut slow = Config::default();
    slow.gossip.coalesce = Time::of_ms::<1_000>();
    let first = start_node(&authority, "a", None, slow).await;
    let second = start_node(&authority, "b", Some(&first), Config::default()).await;
    let third = start_node(&authority, "c", Some(&first), Config::default()).await;
    let nodes = [first, second, third];
    let sees_all = |node: &Node| node.stats().membership.nodes_live == 3;
    until("the nodes have met", || nodes.iter().all(sees_all)).await;
    nodes
}

fn message(topic: &str) -> Message {
    Message::new(topic.parse().unwrap(), Bytes::new())
}

fn join(session: &Session, pattern: &str, queue: Option<&str>) -> tidings::MemberId {
    let options = SubscribeOptions {
        queue: queue.map(|queue| queue.parse().unwrap()),
        ..SubscribeOptions::default()
    };
    session
        .subscribe_with(&pattern.parse().unwrap(), options)
        .unwrap()
}

async fn tool(node: &Node, queue: Option<&str>) -> (Session, Inbox) {
    let (session, inbox) = open_session(node);
    join(&session, "ask", queue);
    session.everywhere(DEADLINE).await.unwrap();
    (session, inbox)
}

async fn assert_token_arrives(tool: &Session, topic: &str, tokens: &mut Inbox) {
    let receipt = tool.broadcast(message(topic)).unwrap();
    assert_eq!(receipt.nodes + receipt.held, 1, "{topic} has no route");
    assert_eq!(next(tokens).await.topic.as_str(), topic);
}

#[tokio::test]
async fn request_never_overtakes_a_topic_a_wildcard_or_a_queue_group() {
    let nodes = nodes().await;
    let (caller, mut tokens) = open_session(&nodes[0]);
    let (tool, mut requests) = tool(&nodes[1], None).await;
    let kinds = [("token", None), ("*", None), ("token", Some("readers"))];
    for (number, (last, queue)) in kinds.repeat(10).into_iter().enumerate() {
        let member = join(&caller, &format!("{number}.{last}"), queue);
        caller.broadcast(message("ask")).unwrap();
        next(&mut requests).await;
        assert_token_arrives(&tool, &format!("{number}.token"), &mut tokens).await;
        let assured = message(&format!("{number}.token"));
        tool.broadcast_assured(assured, AssuredOptions::default())
            .unwrap()
            .await;
        next(&mut tokens).await;
        caller.unsubscribe(member).unwrap();
    }
    // Gossip has never carried most of these subscriptions, so it does not report their end either.
    let has_route = |number| {
        tool.broadcast(message(&format!("{number}.token")))
            .unwrap()
            .nodes
            > 0
    };
    until("the routes have ended", || !(0..30).any(has_route)).await;
}

#[tokio::test]
async fn early_route_lasts_until_gossip_has_brought_its_member() {
    let nodes = nodes().await;
    let (caller, mut tokens) = open_session(&nodes[0]);
    let (tool, mut requests) = tool(&nodes[1], None).await;
    join(&caller, "delays.the.next.update", None);
    caller.everywhere(DEADLINE).await.unwrap();
    join(&caller, "token", None);
    caller.broadcast(message("ask")).unwrap();
    next(&mut requests).await;
    let topic = "token".parse().unwrap();
    while nodes[1].members(caller.scope(), &topic).is_empty() {
        assert_token_arrives(&tool, "token", &mut tokens).await;
    }
    assert_token_arrives(&tool, "token", &mut tokens).await;
}

#[tokio::test]
async fn job_never_overtakes_the_subscriptions_of_its_submitter() {
    let nodes = nodes().await;
    let (caller, mut tokens) = open_session(&nodes[0]);
    let (tool, _inbox) = open_session(&nodes[1]);
    let mut worker = tool.work(&"ask".parse().unwrap(), 1).unwrap();
    for number in 0..10 {
        let topic = format!("token.{number}");
        join(&caller, &topic, None);
        caller
            .submit(message("ask"), &JobOptions::default())
            .await
            .unwrap();
        let job = timeout(DEADLINE, worker.next()).await.unwrap().unwrap();
        assert_token_arrives(&tool, &topic, &mut tokens).await;
        job.done("").unwrap();
    }
}

#[tokio::test]
async fn request_that_moves_within_a_queue_group_does_not_overtake_either() {
    let _clock = crate::clock::SteadyClock::start();
    let nodes = nodes().await;
    let (caller, mut tokens) = open_session(&nodes[0]);
    let (first, mut requests) = tool(&nodes[1], Some("tools")).await;
    join(&caller, "delays.the.next.update", None);
    caller.everywhere(DEADLINE).await.unwrap();
    join(&caller, "token", None);
    caller.broadcast(message("ask")).unwrap();
    let request = timeout(DEADLINE, requests.recv()).await.unwrap().unwrap();

    let (second, mut requests) = tool(&nodes[2], Some("tools")).await;
    first.finish().await;
    assert!(first.decline(&request));
    next(&mut requests).await;
    assert_token_arrives(&second, "token", &mut tokens).await;
}

#[tokio::test]
async fn thousands_of_subscriptions_are_announced_only_to_a_peer_that_may_lack_them() {
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    let (caller, mut tokens) = open_session(&nodes[0]);
    let (early, mut requests) = tool(&nodes[1], None).await;
    let topics = (0..2_000).map(|number| format!("token.{number}").parse().unwrap());
    caller.subscribe_many(&topics.collect::<Vec<Pattern>>());
    caller.broadcast(message("ask")).unwrap();
    next(&mut requests).await;
    assert_token_arrives(&early, "token.1999", &mut tokens).await;
    let announcements = nodes[0].stats().announcements_sent;
    assert!(announcements > 1);

    caller.everywhere(DEADLINE).await.unwrap();
    let (_late, mut requests) = tool(&nodes[2], None).await;
    caller.broadcast(message("ask")).unwrap();
    next(&mut requests).await;
    assert_eq!(nodes[0].stats().announcements_sent, announcements);
}
