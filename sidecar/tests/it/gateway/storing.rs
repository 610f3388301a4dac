//! A client gets a confirmation only for what the disk has.

use std::fs;

use tempfile::TempDir;

use super::agent::{Agent, publish};
use super::*;

const KEEP: &[&str] = &["Tidings-Keep: true"];

async fn start_on_disk() -> (TestGateway, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.node.data_dir = Some(dir.path().into());
    (start_with(config).await, dir)
}

#[tokio::test]
async fn each_confirmation_of_a_kept_message_follows_its_write() {
    let (gateway, dir) = start_on_disk().await;
    let is_written = |text| {
        let content = fs::read(dir.path().join("kept")).unwrap_or_default();
        String::from_utf8_lossy(&content).contains(text)
    };
    let mut agent = Agent::of(&gateway, "a").await;
    let receipt = agent
        .request("$TIDINGS.publish.a", KEEP, "with a receipt")
        .await;
    assert!(receipt["local"] == 0 && is_written("with a receipt"));

    agent.client.tell(publish("a", KEEP, "with a pong")).await;
    assert!(is_written("with a pong"));

    let mut verbose = gateway.client(r#"{"verbose":true,"headers":true}"#).await;
    assert_eq!(verbose.line().await, "+OK");
    verbose.send(publish("a", KEEP, "with an ok")).await;
    assert_eq!(verbose.line().await, "+OK");
    assert!(is_written("with an ok"));

    // More than may wait for the disk at a time.
    let one = |number| publish(&format!("$TIDINGS.publish.t.{number} _INBOX.a"), KEEP, "");
    agent
        .client
        .send(String::from_iter((0..600).map(one)))
        .await;
    for _ in 0..600 {
        assert_eq!(agent.answer().await, receipt);
    }
}

#[tokio::test]
async fn failed_write_of_a_kept_message_is_reported_and_made_up_for() {
    let (gateway, dir) = start_on_disk().await;
    let file = dir.path().join("kept");
    fs::create_dir(&file).unwrap();
    let mut agent = Agent::of(&gateway, "a").await;
    agent.client.tell("SUB $TIDINGS.refusals r\r\n").await;
    for header in ["Tidings-Keep: clear", "Tidings-Keep: true"] {
        let refusal = agent
            .request("$TIDINGS.publish.a", &[header], "early")
            .await;
        assert_eq!(refusal["code"], "unavailable", "{refusal}");
    }

    let mut plain = gateway.client(QUIET).await;
    plain.send(publish("b", KEEP, "") + "PING\r\n").await;
    let error = plain.line().await;
    assert!(
        error.starts_with("-ERR") && error.contains("not stored"),
        "{error}"
    );
    assert_eq!(plain.line().await, "PONG");

    let url = format!("http://{}/v1/topics/c", gateway.http().await);
    let http = tidings_servers::tls::client::http_builder()
        .no_proxy()
        .build()
        .unwrap();
    let posted = http.post(url).header("Tidings-Keep", "true").send().await;
    assert_eq!(posted.unwrap().status(), 507);

    fs::remove_dir(&file).unwrap();
    assert_eq!(
        agent.request("$TIDINGS.publish.d", KEEP, "").await["local"],
        0
    );
    assert!(String::from_utf8_lossy(&fs::read(file).unwrap()).contains("early"));
}

#[tokio::test]
async fn assured_message_with_a_history_is_complete_only_once_a_lone_node_has_synced_it() {
    for is_working in [true, false] {
        let (gateway, dir) = start_on_disk().await;
        if !is_working {
            fs::create_dir(dir.path().join("history.0")).unwrap();
        }
        let mut agent = Agent::of(&gateway, "a").await;
        agent
            .request("$TIDINGS.history.keep", &[], r#"{"topic":"room"}"#)
            .await;
        let expected = json!({
            "complete": is_working,
            "copies": 1,
            "copies_on_disk": u8::from(is_working),
            "wait_for": "taken",
            "members": [],
        });
        assert_eq!(
            agent.request("room", &["Tidings-Assured: 30s"], "").await,
            expected
        );
    }
}
