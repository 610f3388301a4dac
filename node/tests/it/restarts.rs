//! Kept messages and schemas outlive the nodes that have them.

use std::path::Path;
use std::time::{Duration, SystemTime};

use tidings::errors::BroadcastError;
use tidings::topics::{Schema, TopicInfo};
use tidings::{Config, Message, Node, Scope};

use crate::support::{authority, open_session, start_node, until};

/// More than one answer between nodes can carry.
const MESSAGES: usize = 3_000;

fn stored_in(dir: &Path) -> Config {
    Config {
        data_dir: Some(dir.into()),
        ..Config::default()
    }
}

fn keep_many(node: &Node) {
    let (session, _) = open_session(node);
    for number in 0..MESSAGES {
        let message = Message::new(format!("t.{number}").parse().unwrap(), vec![0; 200]);
        drop(
            session
                .broadcast_pending(message.kept(), [], Default::default())
                .unwrap(),
        );
    }
}

#[tokio::test]
async fn node_is_ready_only_once_it_has_the_kept_messages() {
    let authority = authority();
    let first = start_node(&authority, "n1", None, Config::default()).await;
    keep_many(&first);
    let second = start_node(&authority, "n2", Some(&first), Config::default()).await;
    until("it is ready", || second.is_ready()).await;
    assert_eq!(second.stats().kept, MESSAGES);
}

#[tokio::test]
async fn node_hands_its_kept_messages_to_a_peer_that_has_just_come() {
    let authority = authority();
    let first = start_node(&authority, "n1", None, Config::default()).await;
    keep_many(&first);
    let second = start_node(&authority, "n2", Some(&first), Config::default()).await;
    until("they have met", || first.view().has_live_peer()).await;
    first.hand_over(crate::DEADLINE).await;
    assert_eq!(second.stats().kept, MESSAGES);
}

#[tokio::test]
async fn kept_messages_survive_a_restart_of_all_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || Node::start(stored_in(dir.path()), None).await.unwrap();
    let node = start().await;
    keep_many(&node);
    node.leave().await;
    assert_eq!(start().await.stats().kept, MESSAGES);
}

#[tokio::test]
async fn crash_right_after_a_receipt_brings_no_older_kept_message_back() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || Node::start(stored_in(dir.path()), None).await.unwrap();
    let topic: tidings::Topic = "state".parse().unwrap();
    let mut node = start().await;
    for payload in [Some("old"), Some("new"), None] {
        let (session, _inbox) = open_session(&node);
        match payload {
            Some(payload) => {
                _ = session
                    .broadcast(Message::new(topic.clone(), payload).kept())
                    .unwrap()
            }
            None => session.clear_kept(&topic).unwrap(),
        }
        drop(node);
        node = start().await;
        let kept = open_session(&node).0.kept(&topic).unwrap();
        assert_eq!(
            kept.map(|kept| kept.payload.clone()),
            payload.map(Into::into)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn data_directory_is_locked_until_its_node_stops_in_any_way() {
    let dir = tempfile::tempdir().unwrap();
    let start = async || Node::start(stored_in(dir.path()), None).await;
    let dropped = start().await.unwrap();
    assert!(start().await.unwrap_err().to_string().contains("in use"));
    drop(dropped);
    let cancelled = start().await.unwrap();
    cancelled.token().cancel();
    let left = start().await.unwrap();
    left.leave().await;
    start().await.unwrap();
}

#[tokio::test]
async fn node_with_damaged_schemas_publishes_nothing_until_a_peer_has_replaced_them() {
    let (authority, dir) = (authority(), tempfile::tempdir().unwrap());
    let file = dir.path().join("schemas.jsonl");
    std::fs::write(&file, "{\"topic\":").unwrap();
    let damaged = start_node(&authority, "n1", None, stored_in(dir.path())).await;
    let publish = |topic: &str| {
        let message = Message::new(topic.parse().unwrap(), "{}");
        open_session(&damaged).0.broadcast(message).map(drop)
    };
    assert_eq!(publish("free"), Err(BroadcastError::RulesMissing));

    let whole = start_node(&authority, "n2", Some(&damaged), Config::default()).await;
    let info = TopicInfo {
        json_schema: Some(Schema::parse(r#"{"required":["temp"]}"#).unwrap()),
        ..TopicInfo::default()
    };
    let described = whole.describe_topic(&Scope::default(), &"weather".parse().unwrap(), info);
    described.unwrap();
    until("it has recovered", || publish("free").is_ok()).await;
    assert!(publish("weather").is_err());
    let is_stored = || std::fs::read_to_string(&file).unwrap().contains("temp");
    until("the file is replaced", is_stored).await;
}

#[tokio::test]
async fn revoked_peer_is_not_remembered_for_the_next_start() {
    let dir = tempfile::tempdir().unwrap();
    let remembers_peer = || {
        std::fs::read_to_string(dir.path().join("peers")).is_ok_and(|peers| peers.contains("n2"))
    };
    let authority = authority();
    let first = start_node(&authority, "n1", None, stored_in(dir.path())).await;
    let second = start_node(&authority, "n2", Some(&first), Config::default()).await;
    until("the peer is stored", remembers_peer).await;
    let soon = SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(1);
    let list = authority.revoke(None, second.name(), soon).unwrap();
    first.revocations().unwrap().learn(&list).unwrap();
    until("the peer is removed", || !remembers_peer()).await;
}
