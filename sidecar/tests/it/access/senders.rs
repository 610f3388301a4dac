//! The sender that clients and MCP agents see.

use serde_json::{Value, json};
use tidings_servers::auth::TokenKeys;

use super::{Client, TestServer, identities};

/// Publishes an empty message, and returns the lines with which it comes back.
async fn seen(client: &mut Client) -> Vec<String> {
    let lines = client.ask("PUB work.a 0\r\n\r\n").await;
    for _ in 0..2 {
        if client.line().await == "PONG" {
            break;
        }
    }
    lines
}

#[tokio::test]
async fn client_sees_the_present_role_of_a_sender_while_it_asks_for_it() {
    let server = TestServer::start(true).await;
    let mut client = server.client("worker").await;
    client
        .ask("SUB $TIDINGS.senders 1\r\nSUB work.a 2\r\n")
        .await;
    assert_eq!(
        seen(&mut client).await[2..4],
        ["Tidings-Identity: worker", "Tidings-Role: worker"]
    );

    let mut changed = identities(&server.key);
    changed.identities[3].role = "worker".into();
    let mut client = server.client("token").await;
    client
        .ask("SUB $TIDINGS.senders 1\r\nSUB work.a 2\r\n")
        .await;
    server
        .sidecar
        .identities()
        .replace(&changed, TokenKeys::default())
        .unwrap();
    assert_eq!(
        seen(&mut client).await[2..4],
        ["Tidings-Identity: tok", "Tidings-Role: worker"]
    );

    client.ask("UNSUB 1\r\n").await;
    assert_eq!(seen(&mut client).await, ["MSG work.a 2 0"]);
}

#[tokio::test]
async fn mcp_agent_sees_the_sender_or_that_it_is_unverified() {
    for (who, identity) in [("worker", "worker"), ("open", "unverified")] {
        let server = TestServer::start(who != "open").await;
        let call = async |name: &str, arguments: Value| {
            let params = json!({ "name": name, "arguments": arguments });
            let body =
                json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
            let request = server.request(who, "POST", "/mcp").json(&body);
            let request = request.header("accept", "application/json, text/event-stream");
            let text = request.send().await.unwrap().text().await.unwrap();
            let answer: Value = serde_json::from_str(&text[text.find('{').unwrap()..]).unwrap();
            answer["result"]["structuredContent"].clone()
        };
        let subscribed = call("subscribe", json!({ "topics": ["work.a"] })).await;
        assert_eq!(server.http(who, "POST", "/v1/topics/work.a", "").await, 200);
        let received = call("receive", json!({ "inbox": subscribed["inbox"] })).await;
        let sender = &received["messages"][0]["sender"];
        assert_eq!(sender["identity"], identity, "{received}");
        assert_eq!(sender["node"], server.sidecar.node().name().as_str());
    }
}
