//! The schemas that payloads have to fit.

use std::assert_matches;
use std::time::Duration;

use serde_json::{Value, json};
use tidings::errors::BroadcastError;
use tidings::topics::{DescribeError, Schema, TopicInfo};
use tidings::{Config, LocalCluster, Message, Node, Receipt, Scope, Session};
use tokio::time::{sleep, timeout};

use crate::DEADLINE;
use crate::support::open_session;

fn carrying(schema: &Value) -> TopicInfo {
    TopicInfo {
        json_schema: Some(Schema::parse(&schema.to_string()).unwrap()),
        ..TopicInfo::default()
    }
}

fn pages() -> Value {
    json!({
        "type": "object",
        "required": ["pages"],
        "properties": { "pages": { "type": "array", "items": { "$ref": "#/$defs/page" } } },
        "$defs": { "page": { "type": "integer", "minimum": 1 } },
    })
}

fn describe(node: &Node, topic: &str, info: TopicInfo) -> Result<(), DescribeError> {
    node.describe_topic(&Scope::default(), &topic.parse().unwrap(), info)
}

fn publish(session: &Session, topic: &str, payload: &str) -> Result<Receipt, BroadcastError> {
    let payload = payload.as_bytes().to_vec();
    session.broadcast(Message::new(topic.parse().unwrap(), payload))
}

#[tokio::test]
async fn a_payload_that_violates_its_schema_is_refused_with_the_place_of_the_error() {
    let cluster = LocalCluster::start(2).await.unwrap();
    let [here, there] = cluster.nodes() else {
        panic!("there are two");
    };
    let ((near, mut inbox), (far, _inbox)) = (open_session(here), open_session(there));
    near.subscribe(&"kb".parse().unwrap()).unwrap();
    describe(here, "kb", carrying(&pages())).unwrap();
    let refused = publish(&near, "kb", r#"{"pages": [1, 0]}"#).unwrap_err();
    let BroadcastError::Payload { pointer, problem } = &refused else {
        panic!("{refused:?}");
    };
    assert_eq!(pointer, "/pages/1", "{problem}");

    let learnt = async {
        while publish(&far, "kb", "no JSON").is_ok() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(DEADLINE, learnt)
        .await
        .expect("the other learns of it");
    while inbox.try_recv().unwrap().is_some() {}
    let refused = publish(&far, "kb", "{}").unwrap_err();
    assert!(refused.to_string().contains("pages"), "{refused}");
    publish(&near, "kb", r#"{"pages": [1, 2]}"#).unwrap();
    publish(&near, "other", "anything").unwrap();
    assert!(timeout(DEADLINE, inbox.recv()).await.unwrap().is_ok());

    // Removing the description removes the schema.
    describe(here, "kb", TopicInfo::default()).unwrap();
    publish(&near, "kb", "no JSON").unwrap();
    cluster.leave().await;
}

#[tokio::test]
async fn refusal_names_the_encoding_of_a_payload_that_an_editor_has_saved() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    describe(&node, "a", carrying(&json!({ "type": "object" }))).unwrap();
    publish(&session, "a", "{\r\n}\r\n").unwrap();
    let utf_16: Vec<u8> = "{}".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let marked_utf_16 = [&[0xff, 0xfe][..], &utf_16].concat();
    for (payload, problem) in [
        ("\u{feff}{}".into(), "byte-order mark"),
        (utf_16, "UTF-16"),
        (marked_utf_16, "UTF-16"),
        (b"{\"a\": \"\xe4\"}".to_vec(), "not UTF-8"),
    ] {
        let message = Message::new("a".parse().unwrap(), payload);
        let refused = session.broadcast(message).unwrap_err().to_string();
        assert!(refused.contains(problem), "{refused}");
    }
}

#[tokio::test]
async fn a_schema_is_named_by_its_digest() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    let schema = carrying(&json!({ "type": "integer" }));
    let digest = schema.json_schema.as_ref().unwrap().digest().to_string();
    let naming = TopicInfo {
        schema: Some(digest.clone()),
        ..TopicInfo::default()
    };
    describe(&node, "b", naming).unwrap();
    let refused = publish(&session, "b", "1").unwrap_err();
    assert!(refused.to_string().contains(&digest), "{refused}");
    describe(&node, "a", schema).unwrap();
    publish(&session, "b", "1").unwrap();
    assert!(publish(&session, "b", "\"x\"").is_err());

    // A schema name that is no digest is only for people. The node does not check it.
    let address = TopicInfo {
        schema: Some("https://example.com/schema".into()),
        ..TopicInfo::default()
    };
    describe(&node, "b", address).unwrap();
    publish(&session, "b", "\"x\"").unwrap();
}

#[tokio::test]
async fn a_schema_that_cannot_be_used_is_refused_and_changes_nothing() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    for (schema, problem) in [
        (json!({ "type": "no such type" }), "/type"),
        (json!({ "$ref": "https://example.com/s" }), "refers to"),
        (json!({ "$ref": "#" }), "refers to"),
        (json!({ "$schema": "https://example.com/draft" }), "draft"),
        (json!({ "pattern": "^(?!\\.)a" }), "look-ahead"),
        (
            json!({ "patternProperties": { "(?<=a)b": {} } }),
            "look-behind",
        ),
        (json!({ "pattern": "(\\w{100}){100}" }), "pattern"),
        (json!({ "enum": vec![0; 3_000] }), "parts"),
    ] {
        let refused = describe(&node, "a", carrying(&schema)).unwrap_err();
        assert_matches!(refused, DescribeError::Schema { .. }, "{refused}");
        assert!(refused.to_string().contains(problem), "{refused}");
    }
    publish(&session, "a", "no JSON").unwrap();
}

#[tokio::test]
async fn format_and_nullable_are_applied() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    let properties = json!({
        "day": { "type": "string", "format": "date", "nullable": true },
        "kind": { "type": "string", "enum": ["a"], "nullable": true },
        "page": { "allOf": [{ "$ref": "#/$defs/page" }], "nullable": true },
        "size": { "type": "integer", "format": "int64", "nullable": false },
        "wait": { "type": "string", "format": "duration" },
    });
    let schema = json!({ "properties": properties, "$defs": pages()["$defs"] });
    describe(&node, "a", carrying(&schema)).unwrap();
    for (payload, fits) in [
        (
            json!({ "day": "2030-01-31", "kind": "a", "page": 1, "size": 1 }),
            true,
        ),
        (json!({ "day": null, "kind": null, "page": null }), true),
        (json!({ "wait": "-P1Y35DT1H1.5S" }), true),
        (json!({ "wait": "5s" }), false),
        (json!({ "day": "tomorrow" }), false),
        (json!({ "kind": "b" }), false),
        (json!({ "page": 0 }), false),
        (json!({ "size": null }), false),
    ] {
        let published = publish(&session, "a", &payload.to_string());
        assert_eq!(published.is_ok(), fits, "{payload}: {published:?}");
    }
}

#[tokio::test]
async fn no_schema_and_payload_take_long_to_check() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    // Backtracking would take for ever, and each part is checked against each item.
    let part = json!({ "not": { "enum": [1, 2, 3] }, "pattern": "^(a+)+$" });
    let hostile = json!({ "items": { "allOf": vec![part; 30] }, "uniqueItems": true });
    describe(&node, "a", carrying(&hostile)).unwrap();
    let item = format!("\"{}!\",", "a".repeat(40));
    for items in [1, 64] {
        let payload = format!("[{}1]", item.repeat(items));
        let refused = publish(&session, "a", &payload).unwrap_err();
        assert_matches!(refused, BroadcastError::Payload { .. }, "{refused}");
    }
    let refused = publish(&session, "a", &format!("[{}1]", item.repeat(4_096))).unwrap_err();
    assert!(
        refused.to_string().contains("the limit for this schema"),
        "{refused}"
    );
}

#[tokio::test]
async fn embeddings_are_checked_beside_patterns() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    let name = json!({ "type": "string", "pattern": "^[a-z]+$" });
    let vector = json!({ "type": "array", "items": { "type": "number" } });
    let document = json!({ "properties": { "name": name, "vector": vector } });
    describe(&node, "a", carrying(&json!({ "items": document }))).unwrap();
    let mut documents = vec![json!({ "name": "a", "vector": vec![0.123_456_789; 1_536] }); 32];
    publish(&session, "a", &json!(documents).to_string()).unwrap();
    documents[31]["vector"][7] = json!(null);
    let refused = publish(&session, "a", &json!(documents).to_string()).unwrap_err();
    assert!(refused.to_string().contains("/31/vector/7"), "{refused}");
}

#[tokio::test]
async fn recursive_schema_of_pydantic_checks_every_level() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let (session, _inbox) = open_session(&node);
    let task = json!({ "$ref": "#/$defs/Task" });
    let properties = json!({
        "name": { "type": "string" },
        "steps": { "type": "array", "items": task, "default": [] },
        "next": { "anyOf": [task, { "type": "null" }], "default": null },
    });
    let model = json!({ "type": "object", "properties": properties, "required": ["name"] });
    let schema = json!({ "$defs": { "Task": model }, "$ref": "#/$defs/Task" });
    describe(&node, "a", carrying(&schema)).unwrap();
    let nested = |last: Value| {
        let wrap = |inner, _| json!({ "name": "", "steps": [inner], "next": null });
        (0..20).fold(last, wrap).to_string()
    };
    publish(&session, "a", &nested(json!({ "name": "last" }))).unwrap();
    let refused = publish(&session, "a", &nested(json!({}))).unwrap_err();
    assert!(refused.to_string().contains("/name"), "{refused}");
}

#[test]
fn schema_that_is_not_json_is_refused_with_the_place_of_the_error() {
    let refused = Schema::parse("{\n  \"type\": object\n}").unwrap_err();
    assert!(
        refused.to_string().contains("line 2, column 11"),
        "{refused}"
    );
}
