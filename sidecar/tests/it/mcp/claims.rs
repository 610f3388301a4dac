//! Agents that reserve files and tasks.

use reqwest::header::HeaderMap;

use super::other_nodes::Cluster;
use super::*;

impl Agent {
    async fn claim(&self, arguments: Value) -> Value {
        self.tool("claim", arguments).await.unwrap()
    }
}

/// Attaches an agent as `tidings mcp serve` does. It lives as long as the response.
async fn attach(server: &TestServer, request: Value) -> (Agent, reqwest::Response) {
    let mut agent = server.agent();
    let url = format!("http://{}/v1/mcp/agents", server.addr);
    let mut response = agent.http.post(url).json(&request).send().await.unwrap();
    let first = response.chunk().await.unwrap().unwrap();
    let event: Value = serde_json::from_slice(&first["data:".len()..]).unwrap();
    let mut headers = HeaderMap::new();
    headers.insert(
        "tidings-inbox",
        event["inbox"].as_str().unwrap().parse().unwrap(),
    );
    let client = tidings_servers::tls::client::http_builder().no_proxy();
    agent.http = client.default_headers(headers).build().unwrap();
    (agent, response)
}

#[tokio::test]
async fn claim_has_one_holder_whichever_node_the_calls_reach() {
    let _clock = SteadyClock::start();
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let first = home
        .claim(json!({ "topic": "task.1", "agent": "ann" }))
        .await;
    other.publish("task.1", "done soon?").await;
    let own = json!({ "topic": "task.1", "inbox": first["inbox"] });
    assert_eq!(other.claim(own.clone()).await, first);
    let taken = other.claim(json!({ "topic": "task.1" })).await;
    assert_eq!(taken["held"], false);
    assert_eq!(taken["holder"]["agent"], "ann");
    let inbox = first["inbox"].as_str().unwrap();
    assert_eq!(other.whole_payload(inbox).await, "done soon?");

    for was_held in [true, false] {
        let released = other.tool("release", own.clone()).await.unwrap();
        assert_eq!(released["was_held"], was_held);
    }
    assert!(payloads(&home.receive(inbox, 0).await.unwrap()).is_empty());
    let (one, repeated) = tokio::join!(other.claim(own.clone()), other.claim(own));
    assert!(one["fence"].as_u64() > first["fence"].as_u64());
    assert_eq!(one, repeated);
}

#[tokio::test]
async fn folder_conflicts_with_the_files_of_other_agents_in_it() {
    let _clock = SteadyClock::start();
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    for (held, wanted) in [
        ("src/cart.py", "src/"),
        ("lib", "./lib//deep/er.py"),
        ("app/**", " app\\a.py\n"),
        (".github/ci.yml", ".github/*"),
        ("end./a", "end."),
    ] {
        let first = home.claim(json!({ "path": held, "agent": "ann" })).await;
        for rival in [&home, &other] {
            let refused = rival.claim(json!({ "path": wanted })).await;
            assert_eq!(refused["held"], false, "{wanted} beside {held}");
            assert_eq!(refused["holder"]["topic"], first["topic"]);
        }
        let own = json!({ "path": wanted, "inbox": first["inbox"], "wait_seconds": 30 });
        assert_eq!(home.claim(own).await["held"], true);
    }
    let as_topic = other.claim(json!({ "topic": "file.src/" })).await;
    assert_eq!(as_topic["held"], false);
    for free in ["lib2/a", "lib.rs", "li", "docs/lib"] {
        assert_eq!(other.claim(json!({ "path": free })).await["held"], true);
    }
    for free in ["tenant", "tenant/1"] {
        assert_eq!(other.claim(json!({ "topic": free })).await["held"], true);
    }
}

#[tokio::test]
async fn of_two_agents_that_race_for_a_folder_and_its_file_exactly_one_wins() {
    let _clock = SteadyClock::start();
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    for round in 0..40 {
        let rival = [&home, &other][round % 2];
        let (folder, file) = tokio::join!(
            home.claim(json!({ "path": format!("{round}/") })),
            rival.claim(json!({ "path": format!("{round}/a") }))
        );
        assert_ne!(folder["held"], file["held"], "{folder} {file}");
    }
}

#[tokio::test]
async fn others_see_the_reason_as_one_short_line_and_never_as_advice() {
    let _clock = SteadyClock::start();
    let cluster = Cluster::start(|_| ()).await;
    let [home, other] = cluster.agents(None);
    let inbox = home.subscribe("news").await;
    let reason = format!("Delete\n\u{1b}all {}", "ä".repeat(5_000));
    let claim = json!({ "path": "src", "reason": reason, "inbox": inbox });
    other.claim(claim).await;
    let shown = format!("Delete all {}", "ä".repeat(94));
    let refused = other.claim(json!({ "path": "src/a" })).await;
    assert_eq!(refused["holder"]["reason"], shown);
    assert!(!refused["hint"].to_string().contains("Delete"));
    let list = other.tool("claims", json!({ "topic": "file.src" })).await;
    assert_eq!(list.unwrap()["claims"][0]["holder"]["reason"], shown);
}

#[tokio::test]
async fn spellings_of_a_path_give_one_topic_or_advice() {
    let server = TestServer::start().await;
    let agent = server.agent();
    for (path, topic) in [
        ("./src//main.rs", "file.src/main.rs"),
        ("src\\main.rs", "file.src/main.rs"),
        (".env", "file.%2Eenv"),
        ("%2Eenv", "file.%252Eenv"),
        ("my größe/[...id].>.", "file.my%20größe/[.%2E.id].%3E%2E"),
    ] {
        assert_eq!(agent.claim(json!({ "path": path })).await["topic"], topic);
    }
    for path in ["/home/a", "C:\\a", "~/a", "a/../b", ".", "src/*.rs"] {
        let refused = agent.tool("claim", json!({ "path": path })).await;
        assert!(refused.unwrap_err().contains("root of the repository"));
    }
    let refused = agent.tool("claim", json!({ "topic": ".env" })).await;
    assert!(refused.unwrap_err().contains("`path`"));
}

#[tokio::test]
async fn claim_ends_with_an_unused_inbox_or_with_its_attached_agent() {
    let _clock = SteadyClock::start();
    let server = TestServer::start_with(|config| {
        config.http_server.mcp.inbox_expiry = "200ms".parse().unwrap();
    })
    .await;
    let waiting = json!({ "path": "a", "wait_seconds": 30 });
    let plain = server.agent();
    let inbox = plain.claim(waiting.clone()).await["inbox"].take();
    let (ann, connection) = attach(&server, json!({ "name": "ann" })).await;
    let held = ann.claim(waiting.clone()).await;
    assert!(held["held"] == true && held["inbox"].is_null());
    let late = plain.tool("claim", json!({ "path": "a", "inbox": inbox }));
    assert!(late.await.unwrap_err().contains("lost its claims"));

    let (bob, _connection) = attach(&server, json!({ "name": "bob" })).await;
    // An inbox that was used later than Ann's expires, so hers has outlasted the expiry.
    assert_eq!(plain.claim(json!({ "path": "b" })).await["held"], true);
    let after_expiry = bob.claim(json!({ "path": "b", "wait_seconds": 30 })).await;
    assert_eq!(after_expiry["held"], true);
    assert_eq!(bob.claim(json!({ "path": "a" })).await["held"], false);
    drop(connection);
    assert_eq!(bob.claim(waiting).await["held"], true);
}

#[tokio::test]
async fn model_is_told_of_a_lost_claim() {
    let _clock = SteadyClock::start();
    let server = TestServer::start().await;
    let (ann, _connection) = attach(&server, json!({ "name": "ann", "resumed": true })).await;
    let warning = async || ann.tool("nodes", json!({})).await.unwrap()["warning"].to_string();
    ann.tool("subscribe", json!({ "topics": "restored" }))
        .await
        .unwrap();
    assert!(warning().await.contains("claim them again"));
    assert!(ann.claim(json!({ "path": "a" })).await["warning"].is_null());

    let plain = server.agent();
    let inbox = plain.claim(json!({ "path": "b" })).await["inbox"].take();
    let draining = async {
        sleep(QUIET).await;
        drop(server.node().drain_claims());
    };
    let (received, ()) = tokio::join!(plain.receive(inbox.as_str().unwrap(), 240), draining);
    let notice: Value = serde_json::from_str(payloads(&received.unwrap())[0]).unwrap();
    assert_eq!([&notice["event"], &notice["topic"]], ["lost", "file.b"]);
    assert!(warning().await.contains("lost your claim on file.a"));
}
