//! Lists of agents and of matching members, which NATS, HTTP and MCP all serve.

use async_nats::{Client, ConnectOptions};

use super::*;

async fn start() -> TestServer {
    let identity = |name: &str| {
        let hash = hash_token(name);
        format!("[[identities]]\nname = '{name}'\nrole = '{name}'\ntoken = '{hash}'\n")
    };
    let identities = ["ada", "stranger", "blind"].map(identity).concat();
    let roles = "[roles.ada]\nwork = '>'\n[roles.stranger]\nwork = '>'\nscope = 'other'\n[roles.blind]\nwork = '>'\nview = 'nothing'";
    let started = TestServer::start_with(|config| {
        config.client = config.http;
        config.access = toml::from_str(&(identities + roles)).unwrap();
    });
    started.await
}

async fn connect(server: &TestServer, token: &str) -> Client {
    let options = ConnectOptions::with_token(token.into()).name("planner");
    let options = options
        .connection_timeout(DEADLINE)
        .request_timeout(Some(DEADLINE));
    let addr = server.sidecar.client_addr().unwrap();
    options.connect(addr.to_string()).await.unwrap()
}

async fn ask(client: &Client, request: &str, payload: Value) -> Value {
    let asked = client.request(format!("$TIDINGS.{request}"), payload.to_string().into());
    serde_json::from_slice(&asked.await.unwrap().payload).unwrap()
}

async fn get(server: &TestServer, path: &str) -> reqwest::Response {
    let url = format!("http://{}{path}", server.addr);
    let request = server.agent().http.get(url).bearer_auth("ada");
    request.send().await.unwrap()
}

/// Returns one field of each item in a list.
fn column(items: &Value, field: &str) -> Value {
    let items = items.as_array().unwrap().iter();
    items.map(|item| item[field].clone()).collect()
}

#[tokio::test]
async fn every_gateway_lists_the_agents_of_its_callers_scope_and_no_internal_session() {
    let server = start().await;
    let client = connect(&server, "ada").await;
    let _stranger = connect(&server, "stranger").await;
    let agent = server.agent_with(Some("ada"));
    let team = json!({ "topics": "team", "agent": "writer", "metadata": { "gpu": true } });
    agent.tool("subscribe", team).await.unwrap();
    // The node serves these two requests with sessions of its own.
    let message = json!({ "topic": "news", "payload": "x" });
    agent.tool("publish", message).await.unwrap();
    let uri = "tidings://topics/news";
    let read = agent.request("resources/read", uri, json!({ "uri": uri }));
    read.send().await.unwrap().text().await.unwrap();
    assert_eq!(server.node().stats().sessions, 5);

    let by_nats = ask(&client, "agents", json!({})).await;
    let by_http: Value = get(&server, "/v1/agents").await.json().await.unwrap();
    assert_eq!(by_nats, by_http);
    for page in [by_nats, agent.tool("agents", json!({})).await.unwrap()] {
        let agents = &page["agents"];
        assert_eq!(column(agents, "agent"), json!(["planner", "writer"]));
        assert_eq!(column(agents, "identity"), json!(["ada", "ada"]));
        assert_eq!(column(agents, "topics_total"), json!([0, 1]));
        assert_eq!(agents[1]["topics"][0]["metadata"], json!({ "gpu": true }));
    }
    let first = ask(&client, "agents", json!({ "limit": 1 })).await;
    let second = ask(&client, "agents", json!({ "after": first["next"] })).await;
    assert_eq!(column(&second["agents"], "agent"), json!(["writer"]));

    let refused = ask(&connect(&server, "blind").await, "agents", json!({})).await;
    assert!(refused["error"].is_string() && refused["agents"].is_null());
}

#[tokio::test]
async fn tool_lists_agents_with_many_topics_in_results_that_no_host_cuts() {
    let server = TestServer::start().await;
    let open = |_| {
        let (session, inbox) = server.node().session(SessionOptions::default()).unwrap();
        for number in 0..300 {
            let topic = format!("\"quoted\".{number}").parse().unwrap();
            session.subscribe(&topic).unwrap();
        }
        (session, inbox)
    };
    let sessions: Vec<_> = (0..3).map(open).collect();
    let mut page = Value::Null;
    for _ in &sessions {
        let after = json!({ "after": page["next"] });
        page = server.agent().tool("agents", after).await.unwrap();
        assert_eq!(column(&page["agents"], "topics_total"), json!([300]));
        assert_eq!(page["agents"][0]["identity"], "unverified");
    }
    assert!(page["next"].is_null());
}

#[tokio::test]
async fn members_of_all_overlapping_topics_are_listed_only_with_the_option() {
    let server = start().await;
    let client = connect(&server, "ada").await;
    let agent = server.agent_with(Some("ada"));
    let topics = json!({ "topics": ["kb.a", "kb.*", "other", "*.b"] });
    agent.tool("subscribe", topics).await.unwrap();

    let overlapping = json!(["kb.a", "kb.*", "*.b"]);
    for (matching, topics) in [(true, overlapping), (false, json!([null]))] {
        let by_nats = ask(&client, "members.kb.*", json!({ "matching": matching })).await;
        assert_eq!(column(&by_nats["members"], "topic"), topics);
        let arguments = json!({ "topic": "kb.*", "matching": matching });
        let by_mcp = agent.tool("members", arguments).await.unwrap();
        assert_eq!(column(&by_mcp["members"], "topic"), topics);
        assert_eq!(by_mcp["total"], topics.as_array().unwrap().len());
    }
    let first = get(&server, "/v1/topics/kb.*/members?matching=true&limit=2").await;
    let link = first.headers()["link"].to_str().unwrap();
    let (next, _) = link[1..].split_once('>').unwrap();
    let rest: Value = get(&server, next).await.json().await.unwrap();
    assert_eq!(column(&rest, "topic"), json!(["*.b"]));
}
