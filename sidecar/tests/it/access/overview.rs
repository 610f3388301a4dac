//! The overview shows each identity only its part.

use serde_json::{Value, json};
use tidings::{Message, SessionOptions};
use tidings_servers::auth::TokenKeys;
use tokio::time::timeout;

use super::feeds::Events;
use super::{TestServer, identities};
use crate::DEADLINE;

/// Publishes in two scopes until the caller's overview has rates.
async fn overview(server: &TestServer, who: &str, query: &str) -> Value {
    let mut events = Events::at(server, who, &format!("/v1/overview{query}"), "").await;
    let options = SessionOptions {
        scope: "elsewhere".parse().unwrap(),
        ..SessionOptions::default()
    };
    let (elsewhere, _inbox) = server.sidecar.node().session(options).unwrap();
    elsewhere.subscribe(&"work.a".parse().unwrap()).unwrap();
    let message = |topic: &str| Message::new(topic.parse().unwrap(), "x");
    let mut rounds_with_topics = 0;
    loop {
        elsewhere.broadcast(message("work.a")).unwrap();
        for topic in ["work.a", "unjoined"] {
            server.observer.0.broadcast(message(topic)).unwrap();
        }
        let overview = events.expect("overview").await;
        // The first one may have only some messages of a round.
        rounds_with_topics += usize::from(overview["topics"] != json!([]));
        if rounds_with_topics == 2 {
            return overview;
        }
    }
}

fn topics(overview: &Value) -> Vec<String> {
    let topics = overview["topics"].as_array().unwrap().iter();
    let name = |one: &Value| format!("{} {}", one["scope"], one["topic"]).replace('"', "");
    let mut names: Vec<_> = topics.map(name).collect();
    names.sort();
    names
}

#[tokio::test]
async fn overview_shows_only_what_the_identity_may_see() {
    let server = TestServer::start(true).await;
    let all = async {
        tokio::join!(
            overview(&server, "token", ""),
            overview(&server, "token", "?scope=elsewhere"),
            overview(&server, "worker", ""),
        )
    };
    let (boss, narrowed, worker) = timeout(DEADLINE, all).await.unwrap();
    let everything = ["default unjoined", "default work.a", "elsewhere work.a"];
    assert_eq!(topics(&boss), everything);
    assert_eq!(topics(&narrowed), ["elsewhere work.a"]);
    assert_eq!(topics(&worker), ["default work.a"]);
    let version = &boss["nodes"][0]["metrics"]["version"];
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
    assert_eq!(worker["nodes"][0]["metrics"], Value::Null);
    assert_eq!(worker["identity"], "worker");
}

#[tokio::test]
async fn overview_ends_with_the_permission_and_with_the_node() {
    let server = TestServer::start(true).await;
    let mut boss = Events::at(&server, "boss", "/v1/overview", "").await;
    let mut demoted = Events::at(&server, "token", "/v1/overview", "").await;
    demoted.expect("overview").await;
    let mut changed = identities(&server.key);
    changed.identities[3].role = "worker".into();
    server
        .sidecar
        .identities()
        .replace(&changed, TokenKeys::default())
        .unwrap();
    let end = async |events: &mut Events| {
        let rest = async { while events.next().await.is_some() {} };
        timeout(DEADLINE, rest).await.unwrap();
    };
    end(&mut demoted).await;
    tokio::join!(server.sidecar.node().leave(), end(&mut boss));
}
