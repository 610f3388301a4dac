//! Claims over HTTP, as a script with curl uses them.

use std::assert_matches;
use std::time::Duration;

use serde_json::json;
use tidings::{Message, SessionOptions};
use tokio::time::{advance, pause, resume, sleep, timeout};

use crate::DEADLINE;
use crate::http::HttpServer;
use crate::http_jobs::{Events, Script};

/// Joins the line for `planner`. Returns the events, and the path that renews the claim.
async fn claim(script: &Script, query: &str) -> (Events, String) {
    let path = format!("/v1/topics/planner/claims?{query}");
    let mut events = script.follow(&path).await;
    let first = events.expect("claiming").await;
    let token = first["token"].as_str().unwrap();
    (events, format!("/v1/claims/{token}/renew"))
}

/// Moves the clock in steps, so that the node does not appear to be frozen.
pub(crate) async fn skip_seconds(seconds: u64) {
    for _ in 0..seconds {
        pause();
        advance(Duration::from_secs(1)).await;
        resume();
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn holder_gets_the_messages_and_its_standby_follows_when_it_closes() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let (mut holder, renew) = claim(&script, "ttl=1h&agent=ann&wait=false&reason=a+plan").await;
    let fence = holder.expect("held").await["fence"].as_u64();
    let (status, taken) = script
        .post("/v1/topics/planner/claims?wait=false", "")
        .await;
    assert_eq!((status, &taken["holder"]["agent"]), (409, &json!("ann")));
    assert_eq!(taken["holder"]["reason"], "a plan");
    let (mut standby, renew_standby) = claim(&script, "ttl=1h").await;
    assert_eq!(script.post(&renew_standby, "").await.1["held"], false);
    script.post("/v1/topics/planner", "plan").await;
    assert_eq!(holder.expect("message").await["payload"], "plan");

    drop(holder);
    assert!(standby.expect("held").await["fence"].as_u64() > fence);
    assert_eq!(script.post(&renew, "").await.0, 404);
    for query in ["min_node=2", "ttl=0s", "min_nodes=2000"] {
        let path = format!("/v1/topics/planner/claims?{query}");
        assert_eq!(script.post(&path, "").await.0, 400, "{query}");
    }
}

#[tokio::test]
async fn holder_must_renew_and_a_standby_need_not() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let (mut holder, renew) = claim(&script, "ttl=1m").await;
    holder.expect("held").await;
    let (mut standby, _) = claim(&script, "ttl=1m").await;
    for _ in 0..3 {
        skip_seconds(25).await;
        assert_eq!(script.post(&renew, "").await.1["held"], true);
    }
    skip_seconds(60).await;
    assert_eq!(holder.expect("lost").await["code"], "expired");
    standby.expect("held").await;
    assert_matches!(script.post(&renew, "").await.0, 404 | 409);
}

#[tokio::test]
async fn holder_without_a_ttl_need_not_renew() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let (mut holder, renew) = claim(&script, "").await;
    holder.expect("held").await;
    skip_seconds(20).await;
    assert_eq!(script.post(&renew, "").await.1["held"], true);
}

#[tokio::test]
async fn lost_claim_is_released_only_when_its_caller_closes() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let (mut holder, renew) = claim(&script, "ttl=1h").await;
    holder.expect("held").await;
    let (mut standby, _) = claim(&script, "ttl=1h").await;
    let released = server.node.drain_claims();
    assert_eq!(standby.expect("refused").await["code"], "draining");
    assert_eq!(holder.expect("lost").await["code"], "draining");
    skip_seconds(20).await;
    assert_eq!(script.post(&renew, "").await.0, 409);
    assert!(script.get("/v1/claims").await.1["claims"][0]["holder"].is_object());
    drop(holder);
    timeout(DEADLINE, released).await.unwrap();
}

#[tokio::test]
async fn successor_waits_if_the_node_disconnects_a_stalled_holder() {
    let server = HttpServer::start().await;
    let script = Script::new(server.addr, None);
    let (mut holder, renew) = claim(&script, "ttl=1h").await;
    holder.expect("held").await;
    let (publisher, _inbox) = server.node.session(SessionOptions::default()).unwrap();
    let message = Message::new("planner".parse().unwrap(), "x".repeat(1_000_000));
    for _ in 0..50 {
        publisher.broadcast(message.clone()).unwrap();
    }
    let disconnected = async {
        while script.post(&renew, "").await.0 == 200 {
            skip_seconds(10).await;
        }
    };
    timeout(10 * DEADLINE, disconnected).await.unwrap();
    let rival = script.post("/v1/topics/planner/claims?wait=false", "");
    assert_eq!(timeout(DEADLINE, rival).await.unwrap().0, 409);
}
