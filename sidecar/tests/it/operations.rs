//! An operation means the same in each interface, and its answers are as the OpenAPI document says.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tidings_servers::GatewayConfig;

use crate::DEADLINE;
use crate::client::Client;
use crate::test_gateway::TestGateway;

/// A node with three subscriptions to `a`, and a job on each of the topics `7` and `true`.
struct Interfaces {
    _gateway: TestGateway,
    _subscriptions: Vec<async_nats::Subscriber>,
    nats: async_nats::Client,
    http: SocketAddr,
}

impl Interfaces {
    async fn start() -> Self {
        let gateway = TestGateway::open(GatewayConfig::default()).await;
        let options = async_nats::ConnectOptions::new().request_timeout(Some(DEADLINE));
        let nats = options.connect(gateway.addr.to_string()).await.unwrap();
        let mut subscriptions = Vec::new();
        for _ in 0..3 {
            subscriptions.push(nats.subscribe("a").await.unwrap());
        }
        let node = Self {
            http: gateway.http().await,
            _gateway: gateway,
            _subscriptions: subscriptions,
            nats,
        };
        node.nats("job.submit.7", json!({})).await;
        node.nats("job.submit.true", json!({})).await;
        node
    }

    async fn nats(&self, subject: &str, request: impl ToString) -> Value {
        let answer = self
            .nats
            .request(format!("$TIDINGS.{subject}"), request.to_string().into());
        serde_json::from_slice(&answer.await.unwrap().payload).unwrap()
    }

    async fn http(&self, method: &str, path: &str) -> (u16, Value) {
        let url = format!("http://{}{path}", self.http);
        let request = crate::http_client().request(method.parse().unwrap(), url);
        let response = request.send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }

    async fn tool(&self, name: &str, arguments: Value) -> Value {
        let params = json!({ "name": name, "arguments": arguments });
        let request = crate::http_client()
            .post(format!("http://{}/mcp", self.http))
            .header("accept", "application/json, text/event-stream")
            .json(&json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params }));
        let answer: Value = request.send().await.unwrap().json().await.unwrap();
        answer["result"]["structuredContent"].clone()
    }
}

#[tokio::test]
async fn same_arguments_select_the_same_jobs_in_each_interface() {
    let node = Interfaces::start().await;
    // In a query, these topics look like a number and a boolean.
    for topic in ["7", "true"] {
        let (_, page) = node
            .http("GET", &format!("/v1/jobs?topic={topic}&limit=5"))
            .await;
        assert_eq!(page["jobs"].as_array().unwrap().len(), 1);
        for name in ["topic", "pattern"] {
            let request = json!({ name: topic, "limit": 5 });
            assert_eq!(node.nats("job.list", request.clone()).await, page);
            assert_eq!(
                node.tool("list_jobs", request).await["jobs"][0]["id"],
                page["jobs"][0]["id"]
            );
        }
    }
    let all = node.nats("job.list", json!({ "limit": 1_000_000 })).await;
    assert_eq!(all["jobs"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn list_of_members_continues_in_another_interface() {
    let node = Interfaces::start().await;
    let (_, all) = node.http("GET", "/v1/topics/a/members").await;
    let first = node.nats("members.a", json!({ "limit": 1 })).await;
    let second = node
        .tool(
            "members",
            json!({ "topic": "a", "limit": 1, "after": first["next"] }),
        )
        .await;
    let third = node
        .nats("members.a", json!({ "after": second["next"] }))
        .await;
    for (place, page) in [first, second, third].iter().enumerate() {
        assert_eq!(
            page["members"][0]["member"].as_str().unwrap(),
            all[place]["member"]
        );
    }
}

#[tokio::test]
async fn arguments_cannot_replace_the_path_the_action_or_the_scope_of_a_client() {
    let node = Interfaces::start().await;
    let (_, page) = node.http("GET", "/v1/jobs").await;
    let [first, second] = [0, 1].map(|place| page["jobs"][place]["id"].as_str().unwrap());
    for query in [&format!("id={second}"), "action=delete"] {
        let path = format!("/v1/jobs/{first}/cancel?{query}");
        assert_eq!(node.http("POST", &path).await.0, 400, "{query}");
    }
    for query in ["action=delete", "dryrun=true", "dry_run=1", "topic=other"] {
        let path = format!("/v1/jobs/cancel?topic=*&{query}");
        assert_eq!(node.http("POST", &path).await.0, 400, "{query}");
    }
    for subject in ["topics", "agents", "members.a", "job.list"] {
        let answer = node.nats(subject, json!({ "scope": "other" })).await;
        assert!(answer["error"].is_string(), "{answer}");
    }
}

#[tokio::test]
async fn argument_that_is_given_twice_is_refused() {
    let node = Interfaces::start().await;
    let change = r#"{"action": "cancel", "topic": "7", "dry_run": true, "dry_run": false}"#;
    assert_eq!(node.nats("job.change", change).await["code"], "invalid");
    assert!(node.nats("members.a", r#"{"topic": "b"}"#).await["error"].is_string());
}

#[tokio::test]
async fn answer_announces_that_an_unread_body_closes_the_connection() {
    let node = Interfaces::start().await;
    let mut caller = Client::open(node.http).await;
    let head = format!(
        "POST /v1/jobs/{:032}/cancel HTTP/1.1\r\nhost: localhost\r\n",
        1
    );
    caller.send(head + "content-length: 2\r\n\r\n").await;
    let answer = caller.rest().await;
    assert!(answer.contains("connection: close"), "{answer}");
}

#[tokio::test]
async fn answers_match_the_openapi_document() {
    let node = Interfaces::start().await;
    let (_, document) = node.http("GET", "/v1/openapi.json").await;
    let (_, page) = node.http("GET", "/v1/jobs").await;
    let id = page["jobs"][0]["id"].as_str().unwrap();
    let mut checked = 0;
    for (template, methods) in document["paths"].as_object().unwrap() {
        let responses = &methods["get"]["responses"];
        let schema_of =
            |status: u16| &responses[status.to_string()]["content"]["application/json"]["schema"];
        if schema_of(200).is_null() {
            continue;
        }
        let mut path = template.replace("{topic}", "a").replace("{id}", id);
        if path.ends_with('z') && !methods["get"]["parameters"].is_null() {
            path += "?subs=detail";
        }
        let (status, answer) = node.http("GET", &path).await;
        let schema = json!({ "allOf": [schema_of(status)], "components": document["components"] });
        let validator = jsonschema::draft202012::new(&schema).unwrap();
        validator
            .validate(&answer)
            .unwrap_or_else(|error| panic!("{path}: {error}"));
        checked += 1;
    }
    assert!(checked > 15, "{checked}");
}

#[tokio::test]
async fn list_of_claims_continues_in_another_interface() {
    let node = Interfaces::start().await;
    for topic in ["other", "task.1", "task.2", "task.3"] {
        node.tool("claim", json!({ "topic": topic })).await;
    }
    let (_, first) = node.http("GET", "/v1/claims?topic=task.*&limit=1").await;
    let second = node
        .tool("claims", json!({ "limit": 1, "after": first["next"] }))
        .await;
    let third = node
        .nats("claims", json!({ "after": second["next"] }))
        .await;
    assert!(third["next"].is_null());
    let topics = [first, second, third].map(|mut page| page["claims"][0]["topic"].take());
    assert_eq!(topics, ["task.1", "task.2", "task.3"]);
}

#[tokio::test]
async fn kept_message_is_read_without_subscribing() {
    let node = Interfaces::start().await;
    let get = || node.tool("get", json!({ "topic": "status" }));
    assert_eq!(node.http("GET", "/v1/topics/status/kept").await.0, 404);
    assert_eq!(get().await, json!({ "found": false }));
    let kept = json!({ "topic": "status", "payload": "green", "keep": true });
    node.tool("publish", kept).await;
    let (_, message) = node.http("GET", "/v1/topics/status/kept").await;
    assert_eq!(message["payload"], "green");
    assert!(message["age_s"].is_number());
    assert_eq!(get().await["message"]["payload"], "green");
}
