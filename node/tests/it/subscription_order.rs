//! A message never overtakes the subscriptions of its sender. The simulator covers faults.

use bytes::Bytes;
use tidings::assured::AssuredOptions;
use tidings::jobs::JobOptions;
use tidings::{Inbox, Message, Node, Pattern, Session, SubscribeOptions};
use tokio::time::timeout;

use crate::DEADLINE;
use crate::support::{cluster, next, open_session, until};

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
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    let (caller, mut tokens) = open_session(&nodes[0]);
    let (tool, mut requests) = tool(&nodes[1], None).await;
    let kinds = [("token", None), ("*", None), ("token", Some("readers"))];
    for (number, (last, queue)) in kinds.repeat(10).into_iter().enumerate() {
        let member = join(&caller, &format!("{number}.{last}"), queue);
        caller.broadcast(message("ask")).unwrap();
        next(&mut requests).await;
        assert_token_arrives(&tool, &format!("{number}.token"), &mut tokens).await;
        let assured = message(&format!("{number}.token")).requiring_members(0);
        tool.broadcast_assured(assured, AssuredOptions::default())
            .unwrap()
            .await;
        next(&mut tokens).await;
        caller.unsubscribe(member).unwrap();
    }
    let has_route = |number| {
        tool.broadcast(message(&format!("{number}.token")))
            .unwrap()
            .nodes
            > 0
    };
    until("the routes have ended", || !(0..30).any(has_route)).await;
}

#[tokio::test]
async fn job_never_overtakes_the_subscriptions_of_its_submitter() {
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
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
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    let (caller, mut tokens) = open_session(&nodes[0]);
    let (first, mut requests) = tool(&nodes[1], Some("tools")).await;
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
async fn request_waits_for_thousands_of_subscriptions() {
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    let (caller, mut tokens) = open_session(&nodes[0]);
    let (tool, mut requests) = tool(&nodes[1], None).await;
    let topics = (0..20_000).map(|number| format!("token.{number}").parse().unwrap());
    caller.subscribe_many(&topics.collect::<Vec<Pattern>>());
    caller.broadcast(message("ask")).unwrap();
    next(&mut requests).await;
    assert_token_arrives(&tool, "token.19999", &mut tokens).await;
}
