//! The node as an MCP server, as agents use it.

mod agents;
mod claims;
mod history;
mod hosts;
mod jobs;
mod limits;
mod messages;
mod other_nodes;
mod resources;

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{join_all, select_all};
use rmcp::model::{
    CallToolRequestParams, ClientConfig, ProtocolVersion, ServerNotification, SubscriptionFilter,
};
use rmcp::service::{
    ClientLifecycleMode, ClientServiceExt, RoleClient, RunningService, Subscription,
    SubscriptionEnd,
};
use rmcp::transport::StreamableHttpClientTransport;
use rmcp::transport::streamable_http_client::StreamableHttpClientTransportConfig;
use serde_json::{Value, json};
use tidings::config::{Count, Limits};
use tidings::streams::{StreamOptions, StreamWriter};
use tidings::{Config as NodeConfig, LocalCluster, Message, Node, SessionOptions};
use tidings_servers::auth::{IdentitiesConfig, hash_token};
use tidings_servers::{Config, McpConfig, Sidecar};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::DEADLINE;
use crate::clock::SteadyClock;

/// How long a test waits to see that no notification comes.
const QUIET: Duration = Duration::from_millis(200);

/// A node with HTTP.
struct TestServer {
    sidecar: Sidecar,
    addr: SocketAddr,
}

impl TestServer {
    async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let node = Node::start(NodeConfig::default(), None).await.unwrap();
        Self::open(node, change).await
    }

    async fn open(node: Node, change: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config {
            client: None,
            http: Some("127.0.0.1:0".parse().unwrap()),
            ..Config::default()
        };
        change(&mut config);
        let sidecar = Sidecar::open(node, &config).await.unwrap();
        let addr = sidecar.http_addr().unwrap();
        Self { sidecar, addr }
    }

    fn node(&self) -> &Node {
        self.sidecar.node()
    }

    fn agent(&self) -> Agent {
        self.agent_with(None)
    }

    fn agent_with(&self, token: Option<&'static str>) -> Agent {
        let http = tidings_servers::tls::client::http_builder()
            .no_proxy()
            .build()
            .unwrap();
        let url = format!("http://{}/mcp", self.addr);
        Agent { http, url, token }
    }

    /// Connects a client of the MCP SDK.
    async fn client(
        &self,
        lifecycle: ClientLifecycleMode,
    ) -> RunningService<RoleClient, ClientConfig> {
        let url = format!("http://{}/mcp", self.addr);
        let config = StreamableHttpClientTransportConfig::with_uri(url);
        let transport = StreamableHttpClientTransport::from_config(config);
        let client = ClientConfig::default().serve_with_lifecycle(transport, lifecycle);
        client.await.unwrap()
    }
}

fn newest() -> ClientLifecycleMode {
    ClientLifecycleMode::Discover {
        preferred_versions: vec![ProtocolVersion::V_2026_07_28],
    }
}

/// An agent that sends raw requests of the protocol.
#[derive(Clone)]
struct Agent {
    http: reqwest::Client,
    url: String,
    token: Option<&'static str>,
}

impl Agent {
    fn request(&self, method: &str, name: &str, mut params: Value) -> reqwest::RequestBuilder {
        let meta = &mut params["_meta"];
        meta["io.modelcontextprotocol/protocolVersion"] = json!("2026-07-28");
        meta["io.modelcontextprotocol/clientInfo"] = json!({ "name": "agent", "version": "1" });
        meta["io.modelcontextprotocol/clientCapabilities"] = json!({});
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let request = self.http.post(&self.url).json(&body);
        let request = match self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        };
        request
            .header("accept", "application/json, text/event-stream")
            .header("mcp-protocol-version", "2026-07-28")
            .header("mcp-method", method)
            .header("mcp-name", name)
    }

    /// Calls a tool and returns its result.
    async fn tool(&self, tool: &str, arguments: Value) -> Result<Value, String> {
        let params = json!({ "name": tool, "arguments": arguments });
        let sent = timeout(DEADLINE, self.request("tools/call", tool, params).send());
        let answer: Value = sent
            .await
            .expect("an answer in time")
            .unwrap()
            .json()
            .await
            .unwrap();
        let result = &answer["result"];
        let text = result["content"][0]["text"]
            .as_str()
            .expect("a text")
            .to_owned();
        assert!(text.chars().count() <= 32_000, "some hosts cut this result");
        match result["isError"].as_bool() {
            Some(true) => Err(text),
            _ => {
                let told: Value = serde_json::from_str(&text).unwrap();
                assert_eq!(told, result["structuredContent"], "both say the same");
                Ok(told)
            }
        }
    }

    async fn subscribe(&self, topic: &str) -> String {
        let subscribed = self.tool("subscribe", json!({ "topics": [topic] })).await;
        subscribed.unwrap()["inbox"].as_str().unwrap().to_owned()
    }

    async fn receive(&self, inbox: &str, seconds: u64) -> Result<Value, String> {
        let arguments = json!({ "inbox": inbox, "wait_seconds": seconds });
        self.tool("receive", arguments).await
    }

    /// Receives the next message, and joins its parts.
    async fn whole_payload(&self, inbox: &str) -> String {
        let arguments = json!({ "inbox": inbox, "wait_seconds": 30, "messages_max": 1 });
        let mut payload = String::new();
        loop {
            let received = self.tool("receive", arguments.clone()).await.unwrap();
            payload += payloads(&received)[0];
            if received["messages"][0]["part"]["last"] != false {
                return payload;
            }
        }
    }

    async fn publish(&self, topic: &str, payload: &str) {
        let message = json!({ "topic": topic, "payload": payload });
        self.tool("publish", message).await.unwrap();
    }

    async fn read(&self, uri: &str) -> Value {
        let answer = self.answer(uri).await;
        let text = answer["result"]["contents"][0]["text"].as_str();
        serde_json::from_str(text.unwrap_or_else(|| panic!("{answer}"))).unwrap()
    }

    /// Reads a resource and returns the whole answer.
    async fn answer(&self, uri: &str) -> Value {
        let request = self.request("resources/read", uri, json!({ "uri": uri }));
        let sent = timeout(DEADLINE, request.send()).await;
        let answer = sent.expect("an answer in time").unwrap();
        answer.json().await.unwrap()
    }

    /// Reads a page of a stream. Returns its content, in base64
    /// if it is not text, and the description of the page.
    async fn page(&self, uri: &str) -> (String, Value) {
        let answer = self.answer(uri).await;
        let contents = &answer["result"]["contents"];
        assert_eq!(contents[0]["uri"], uri, "{answer}");
        let (kind, content) = match contents[0]["mimeType"].as_str() {
            Some("text/plain") => ("", &contents[0]["text"]),
            Some("application/octet-stream") => ("base64 ", &contents[0]["blob"]),
            _ => panic!("{answer}"),
        };
        let content = format!("{kind}{}", content.as_str().unwrap());
        let about: Value = serde_json::from_str(contents[1]["text"].as_str().unwrap()).unwrap();
        let base = uri.split_once('?').map_or(uri, |(base, _)| base);
        let rest = format!("{base}?from={}", about["next"]);
        assert_eq!(contents[1]["uri"], rest);
        (content, about)
    }
}

fn payloads(received: &Value) -> Vec<&str> {
    let messages = received["messages"].as_array().unwrap().iter();
    messages
        .map(|own| own["payload"].as_str().unwrap())
        .collect()
}

const IDENTITIES: &str = r#"
    [[identities]]
    name = 'boss'
    role = 'boss'
    token = 'BOSS'
    [[identities]]
    name = 'worker'
    role = 'worker'
    token = 'WORKER'
    [roles.boss]
    work = [">"]
    operate = true
    history = true
    view = "everything"
    scope = "shop"
    [roles.worker]
    publish = { allow = ["work.>"] }
    allow_responses = { max = 1, expires = "1m" }
    subscribe = { allow = ["work.>"] }
    work = ["work.>"]
    view = "scope"
    scope = "shop"
"#;

fn identities() -> IdentitiesConfig {
    let text = IDENTITIES.replace("BOSS", &hash_token("boss"));
    toml::from_str(&text.replace("WORKER", &hash_token("worker"))).unwrap()
}

async fn until(is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < DEADLINE, "it never comes to that");
        sleep(Duration::from_millis(5)).await;
    }
}
