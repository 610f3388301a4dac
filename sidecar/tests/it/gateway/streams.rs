//! Streams that the node pushes to clients, and writers that wait for their readers.

use async_nats::{Message as NatsMessage, Subscriber};
use bytes::Bytes;
use futures::FutureExt;

use super::*;

const CHUNK_BYTES: usize = 32 << 10;
const WAITING: &str = r#"{"wait_for_reader":true}"#;

struct Agent(async_nats::Client);

impl Agent {
    async fn connect(gateway: &TestGateway) -> Self {
        let url = format!("nats://{}", gateway.addr);
        Self(async_nats::connect(url).await.unwrap())
    }

    /// Sends a request, and returns the subscription for its answers.
    async fn send(&self, name: &str, payload: impl Into<Bytes>) -> Subscriber {
        let inbox = self.0.new_inbox();
        let answers = self.0.subscribe(inbox.clone()).await.unwrap();
        let subject = format!("$TIDINGS.stream.{name}");
        self.0
            .publish_with_reply(subject, inbox, payload.into())
            .await
            .unwrap();
        answers
    }

    async fn ask(&self, name: &str, payload: impl Into<Bytes>) -> Value {
        next(&mut self.send(name, payload).await).await.0
    }

    async fn open(&self, options: &'static str) -> String {
        self.ask("open", options).await["stream"]
            .as_str()
            .unwrap()
            .into()
    }

    async fn follow(&self, id: &str) -> Subscriber {
        self.send(id, r#"{"push":true}"#).await
    }

    /// Reads with credit until the end. Returns the content and the last head.
    async fn rest(&self, follow: &mut Subscriber) -> (Vec<u8>, Value) {
        let mut content = Vec::new();
        loop {
            let (head, message) = next(follow).await;
            content.extend(message.payload);
            if let Some(credit) = message.reply {
                self.0.publish(credit, "".into()).await.unwrap();
            }
            if head["end"].is_string() || head["error"].is_string() {
                return (content, head);
            }
        }
    }
}

/// Returns the first line of the next message, and the message without it.
async fn next(answers: &mut Subscriber) -> (Value, NatsMessage) {
    let mut message = timeout(DEADLINE, answers.next()).await.unwrap().unwrap();
    let line = message
        .payload
        .split_inclusive(|byte| *byte == b'\n')
        .next();
    let line = message.payload.split_to(line.unwrap().len());
    (serde_json::from_slice(&line).unwrap(), message)
}

/// Starts a node whose streams keep only one full chunk.
async fn start_small() -> (TestGateway, Agent) {
    let mut config = Config::default();
    config.node.limits.stream_bytes_max = Count::of::<{ 64 << 10 }>();
    let gateway = start_with(config).await;
    let agent = Agent::connect(&gateway).await;
    (gateway, agent)
}

fn file(chunks: usize) -> Vec<u8> {
    (0..chunks * CHUNK_BYTES).map(|n| (n % 127) as u8).collect()
}

#[tokio::test]
async fn a_follow_brings_binary_chunks_gaps_the_end_and_errors() {
    let (_gateway, agent) = start_small().await;
    let id = agent.open("").await;
    let mut follow = agent.follow(&id).await;
    assert_eq!(next(&mut follow).await.0, json!({ "from": 0, "sizes": [] }));
    agent.ask(&format!("push.{id}"), &b"\xff\n"[..]).await;
    let (head, message) = next(&mut follow).await;
    assert_eq!(head, json!({ "from": 0, "sizes": [2] }));
    assert_eq!(*message.payload, *b"\xff\n");
    agent.ask(&format!("push.{id}"), file(3)).await;
    assert_eq!(
        next(&mut follow).await.0,
        json!({ "from": 3, "sizes": [CHUNK_BYTES] })
    );
    agent.ask(&format!("fail.{id}"), "no model").await;
    let end = json!({ "from": 4, "sizes": [], "end": "failed", "reason": "no model" });
    assert_eq!(next(&mut follow).await.0, end);
    assert_eq!(
        agent.ask(&format!("{id}9"), r#"{"push":true}"#).await["code"],
        "unknown"
    );
    assert!(agent.ask("open", r#"{"wait_for_reader":7}"#).await["error"].is_string());
}

#[tokio::test]
async fn one_connection_writes_and_follows_a_thousand_streams_while_another_is_not_read() {
    let gateway = start().await;
    let agent = Agent::connect(&gateway).await;
    let large = agent.open("").await;
    agent.ask(&format!("push.{large}"), file(32)).await;
    agent.ask(&format!("finish.{large}"), "").await;
    let mut paused = agent.follow(&large).await;
    let mut credit = None;
    for _ in 0..16 {
        credit = next(&mut paused).await.1.reply;
    }
    let mut follows = Vec::new();
    for _ in 0..1_000 {
        let id = agent.open("").await;
        follows.push((agent.follow(&id).await, id));
    }
    for (mut follow, id) in follows {
        agent.send(&format!("push.{id}"), id.clone()).await;
        agent.send(&format!("finish.{id}"), "").await;
        assert_eq!(agent.rest(&mut follow).await.0, id.as_bytes());
    }
    assert!(
        tokio::task::unconstrained(paused.next())
            .now_or_never()
            .is_none(),
        "the window is full"
    );
    agent.0.publish(credit.unwrap(), "".into()).await.unwrap();
    assert!(agent.rest(&mut paused).await.0 == file(32)[16 * CHUNK_BYTES..]);
}

#[tokio::test]
async fn follows_are_bounded_and_end_when_cancelled_or_unsubscribed() {
    let (_gateway, agent) = start_small().await;
    let id = agent.open("").await;
    let mut follows = Vec::new();
    for _ in 0..2_048 {
        follows.push(agent.follow(&id).await);
    }
    assert!(next(&mut agent.follow(&id).await).await.0["error"].is_string());
    for odd in [
        "",
        "x",
        "1.2",
        "1.18446744073709551615.18446744073709551615",
    ] {
        agent
            .0
            .publish(format!("$TIDINGS.credit.{odd}"), "".into())
            .await
            .unwrap();
    }
    let reply = next(&mut follows[0]).await.1.subject;
    let cancel = r#"{"cancel":true}"#.into();
    agent
        .0
        .publish_with_reply(format!("$TIDINGS.stream.{id}"), reply, cancel)
        .await
        .unwrap();
    follows[1].unsubscribe().await.unwrap();
    for follow in &mut [agent.follow(&id).await, agent.follow(&id).await] {
        assert_eq!(next(follow).await.0["from"], 0);
    }
}

#[tokio::test]
async fn a_waiting_writer_keeps_what_a_lost_reader_has_not_confirmed() {
    let (gateway, agent) = start_small().await;
    let id = agent.open(WAITING).await;
    let mut answers = [
        agent.send(&format!("push.{id}"), file(20)).await,
        agent.send(&format!("push.{id}"), file(20)).await,
        agent.send(&format!("finish.{id}"), "").await,
    ];
    let lost = Agent::connect(&gateway).await;
    assert_eq!(lost.ask(&id, r#"{"wait":"30s"}"#).await["next"], 1);
    assert!(next(&mut lost.follow(&id).await).await.1.reply.is_some());
    drop(lost);
    let (content, head) = agent.rest(&mut agent.follow(&id).await).await;
    assert!(content == file(20).repeat(2));
    assert_eq!(head["end"], "complete");
    for (answer, chunks) in answers.iter_mut().zip([20, 40, 40]) {
        assert_eq!(next(answer).await.0["chunks"], chunks);
    }
}

#[tokio::test]
async fn a_waiting_stream_fails_without_a_reader_or_if_its_writer_floods() {
    let (_gateway, agent) = start_small().await;
    let unread = agent.open(r#"{"wait_for_reader":"1ms"}"#).await;
    assert_eq!(
        agent.ask(&format!("push.{unread}"), file(2)).await["code"],
        "no_reader"
    );

    let flooded = agent.open(WAITING).await;
    let mut pushes = Vec::new();
    for _ in 0..5 {
        pushes.push(agent.send(&format!("push.{flooded}"), file(32)).await);
    }
    assert_eq!(next(&mut pushes[0]).await.0["code"], "full");

    let given_up = agent.open(WAITING).await;
    let mut push = agent.send(&format!("push.{given_up}"), file(2)).await;
    agent.ask(&format!("fail.{given_up}"), "").await;
    assert_eq!(next(&mut push).await.0["code"], "ended");
    for id in [unread, flooded, given_up] {
        assert_eq!(agent.ask(&id, "").await["end"], "failed");
    }
}

#[tokio::test]
async fn a_plain_client_writes_finds_and_stops_a_named_stream() {
    let (_gateway, agent) = start_small().await;
    assert_eq!(agent.ask("find.chat.1", "").await["code"], "unknown");
    assert_eq!(agent.ask("stop.chat.1", "").await["stopped"], false);
    let mut search = agent.send("find.chat.1", r#"{"wait":"60s"}"#).await;
    let mut opening = agent.send("open.chat.1", "").await;
    let opened = next(&mut opening).await.0;
    let id = opened["stream"].as_str().unwrap();
    assert_eq!(next(&mut search).await.0["stream"], id);
    assert_eq!(agent.ask("open.chat.1", "").await["code"], "taken");
    assert_eq!(
        agent.ask(&format!("push.{id}"), "so far").await["chunks"],
        1
    );

    assert_eq!(agent.ask("stop.chat.1", "").await["stopped"], true);
    assert_eq!(next(&mut opening).await.0["code"], "stopped");
    for verb in ["push", "finish"] {
        assert_eq!(
            agent.ask(&format!("{verb}.{id}"), "more").await["code"],
            "stopped"
        );
    }
    let (content, head) = agent.rest(&mut agent.follow(id).await).await;
    assert_eq!(content, b"so far");
    assert_eq!(head["reason"], "stopped");
    assert_eq!(
        agent.ask("open.chat.1", r#"{"once":true}"#).await["code"],
        "written"
    );
}
