//! Rates and schemas hold on every node, whatever becomes of the node that they came from.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tidings::errors::BroadcastError;
use tidings::policy::RateRule;
use tidings::topics::{Schema, TopicInfo};
use tidings::{BroadcastOptions, Config, Message, Node, Scope};

use crate::support::{authority, open_session, start_node, until};

fn stored_in(dir: &Path) -> Config {
    Config {
        data_dir: Some(dir.into()),
        ..Config::default()
    }
}

fn publish(node: &Node, topic: &str, payload: &'static str) -> Result<(), String> {
    let published = open_session(node)
        .0
        .broadcast(Message::new(topic.parse().unwrap(), payload));
    published.map(drop).map_err(|error| error.text_for(topic))
}

fn describe(node: &Node, schema: Option<&str>) {
    let json_schema = schema.map(|text| Schema::parse(text).unwrap());
    let info = TopicInfo {
        json_schema,
        ..TopicInfo::default()
    };
    node.describe_topic(&Scope::default(), &"weather.sf".parse().unwrap(), info)
        .unwrap();
}

const SCHEMA: &str = r#"{"required":["temp"],"properties":{"temp":{"type":"number"}}}"#;

#[tokio::test]
async fn policy_holds_on_a_node_that_joins_and_after_its_restart() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let rules = json!({
        "schemas": [{ "topic": "weather.*", "schema": SCHEMA }, { "topic": ">", "scope": "other", "schema": "false" }],
        "rates": [{ "topic": "chat", "publish_rate": "1/day" }],
    });
    let policy = authority
        .sign_policy(None, &rules.to_string(), Duration::ZERO)
        .unwrap();
    let first = start_node(&authority, "n1", None, Config::default()).await;
    first.policies().unwrap().learn(&policy).unwrap();
    let holds = |node: &Node| {
        let missing = "payload does not fit the schema of weather.sf: /temp is missing";
        assert_eq!(publish(node, "weather.sf", "{}").unwrap_err(), missing);
        let wrong = publish(node, "weather.sf", r#"{"temp":""}"#).unwrap_err();
        assert!(
            wrong.ends_with(r#": /temp is not of type "number""#),
            "{wrong}"
        );
        assert_eq!(publish(node, "chat", ""), Ok(()));
        assert!(publish(node, "chat", "").unwrap_err().contains("1/day"));
    };

    let second = start_node(&authority, "n2", Some(&first), stored_in(dir.path())).await;
    until("it has a peer", || second.view().has_live_peer()).await;
    assert!(second.learn_policy().await);
    holds(&second);
    until("it is stored", || dir.path().join("policy.signed").exists()).await;
    tokio::join!(first.leave(), second.leave());

    let again = start_node(&authority, "n2", None, stored_in(dir.path())).await;
    holds(&again);
    let empty = authority
        .sign_policy(Some(&policy), "{}", Duration::ZERO)
        .unwrap();
    again.policies().unwrap().learn(&empty).unwrap();
    until("the newer policy applies", || {
        publish(&again, "weather.sf", "").is_ok()
    })
    .await;
}

#[tokio::test]
async fn described_schema_outlives_its_node_and_a_restart_until_it_is_removed() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let refuses = |node: &Node| publish(node, "weather.sf", "{}").is_err();
    let is_stored = |text: &str| {
        let stored = std::fs::read_to_string(dir.path().join("schemas.jsonl"));
        stored.is_ok_and(|stored| stored.contains(text))
    };
    let first = start_node(&authority, "n1", None, Config::default()).await;
    let second = start_node(&authority, "n2", Some(&first), stored_in(dir.path())).await;
    describe(&first, Some(SCHEMA));
    until("it is stored", || is_stored("temp")).await;
    first.leave().await;
    until("its node is gone", || !second.view().has_live_peer()).await;
    assert!(refuses(&second));
    second.leave().await;

    let second = start_node(&authority, "n2", None, stored_in(dir.path())).await;
    assert!(refuses(&second));
    let third = start_node(&authority, "n3", Some(&second), Config::default()).await;
    until("a new node has it", || refuses(&third)).await;
    describe(&third, None);
    until("its removal is stored", || is_stored("n3")).await;
    tokio::join!(second.leave(), third.leave());
    assert!(!refuses(
        &start_node(&authority, "n2", None, stored_in(dir.path())).await
    ));
}

#[tokio::test(start_paused = true)]
async fn batch_does_not_pass_a_rate_and_a_refusal_says_when_to_go_on() {
    let node = Node::start(Config::default(), None).await.unwrap();
    node.limit_rates(vec![RateRule::new("30/min, burst 1".parse().unwrap())]);
    let (session, _) = open_session(&node);
    let batch = || {
        let first = Message::new("a".parse().unwrap(), "");
        session.broadcast_batch(first, [&b""[..]; 9], BroadcastOptions::default())
    };
    assert_eq!(batch().unwrap().1, 0);
    let Err(BroadcastError::RateExceeded { retry_after, .. }) = batch() else {
        panic!("the second message has passed");
    };
    assert_eq!((retry_after.as_secs(), node.stats().denied_rate), (2, 1));
    tokio::time::sleep(retry_after).await;
    batch().unwrap();
    node.limit_rates(Vec::new());
    assert_eq!(batch().unwrap().1, 9);
}
