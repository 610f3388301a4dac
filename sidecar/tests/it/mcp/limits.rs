//! Permissions and limits of agents.

use super::*;
use tidings_servers::auth::TokenKeys;

#[tokio::test]
async fn mcp_identities_have_their_own_permissions_and_inboxes() {
    let server = TestServer::start_with(|config| {
        config.access = identities();
        config.http_server.mcp.inboxes_per_identity_max = Count::of::<2>();
    })
    .await;
    let nobody = server
        .agent()
        .request("tools/list", "", json!({}))
        .send()
        .await;
    assert_eq!(nobody.unwrap().status().as_u16(), 401);
    let (boss, worker) = (
        server.agent_with(Some("boss")),
        server.agent_with(Some("worker")),
    );
    let inbox = worker.subscribe("work.a").await;

    // An inbox of another agent gives the same error as one that does not exist.
    let unknown = boss.receive(&"0".repeat(32), 0).await.unwrap_err();
    for handle in [&inbox[..], "", "nonsense"] {
        assert_eq!(boss.receive(handle, 0).await.unwrap_err(), unknown);
        let ended = boss.tool("unsubscribe", json!({ "inbox": handle })).await;
        assert_eq!(ended.unwrap_err(), unknown);
        let own = json!({ "topic": "work.a", "payload": "x", "inbox": handle });
        assert_eq!(boss.tool("publish", own).await.unwrap_err(), unknown);
    }

    for (tool, arguments) in [
        ("subscribe", json!({ "topics": ["work.b", "secret"] })),
        (
            "subscribe",
            json!({ "topics": ["work.b"], "scope": "default" }),
        ),
        ("publish", json!({ "topic": "secret", "payload": "x" })),
        (
            "publish",
            json!({ "topic": "work.a", "payload": "x", "scope": "default" }),
        ),
        ("request", json!({ "topic": "secret", "payload": "x" })),
        ("topics", json!({ "scope": "default" })),
        ("members", json!({ "topic": "work.a", "scope": "default" })),
    ] {
        let denied = worker.tool(tool, arguments.clone()).await.unwrap_err();
        assert!(
            denied.starts_with("Denied: "),
            "{tool} {arguments}: {denied}"
        );
    }
    let topics = boss
        .tool("topics", json!({ "scope": "shop" }))
        .await
        .unwrap();
    assert_eq!(
        topics["topics"],
        json!([{ "topic": "work.a", "members": 1 }]),
        "a refused one left nothing"
    );

    // The worker may answer a request from its inbox, but only if it names that inbox.
    let question = json!({ "topic": "work.a", "payload": "?" });
    let answering = async {
        let received = worker.receive(&inbox, 10).await.unwrap();
        let answer = json!({ "topic": received["messages"][0]["reply_to"], "payload": "!" });
        let denied = worker.tool("publish", answer.clone()).await.unwrap_err();
        assert!(denied.starts_with("Denied: "), "{denied}");
        let mut answer = answer;
        answer["inbox"] = inbox.clone().into();
        worker.tool("publish", answer).await.unwrap();
    };
    let (answer, ()) = tokio::join!(boss.tool("request", question), answering);
    assert_eq!(answer.unwrap()["answer"]["payload"], "!");

    worker.subscribe("work.b").await;
    let third = json!({ "topics": ["work.c"] });
    let many = worker.tool("subscribe", third.clone()).await.unwrap_err();
    assert!(many.contains("mcp.inboxes_per_identity_max"), "{many}");
    worker
        .tool("unsubscribe", json!({ "inbox": inbox }))
        .await
        .unwrap();
    worker.tool("subscribe", third).await.unwrap();

    // An identity that was removed loses its inboxes.
    let inbox = boss.subscribe("boss").await;
    let mut others = identities();
    others.identities.retain(|own| own.name != "boss");
    server
        .sidecar
        .identities()
        .replace(&others, TokenKeys::default())
        .unwrap();
    let gone = boss.request(
        "tools/call",
        "receive",
        json!({ "name": "receive", "arguments": { "inbox": inbox } }),
    );
    assert_eq!(gone.send().await.unwrap().status().as_u16(), 401);
    until(|| {
        server
            .node()
            .members(&"shop".parse().unwrap(), &"boss".parse().unwrap())
            .is_empty()
    })
    .await;
}

#[tokio::test]
async fn an_inbox_from_which_nobody_receives_expires() {
    let _clock = SteadyClock::start();
    let server = TestServer::start_with(|config| {
        config.http_server.mcp.inbox_expiry = "1500ms".parse().unwrap();
    })
    .await;
    let agent = server.agent();
    let (left, kept) = (agent.subscribe("left").await, agent.subscribe("kept").await);
    // A call that waits for messages counts as use.
    agent.receive(&kept, 3).await.unwrap();
    agent.receive(&kept, 0).await.unwrap();
    let gone = agent.receive(&left, 0).await.unwrap_err();
    assert!(gone.contains("Call subscribe for a new one"), "{gone}");
    until(|| server.node().topics().is_empty()).await;
}

#[tokio::test]
async fn inboxes_and_waiting_calls_are_limited() {
    let server = TestServer::start_with(|config| {
        config.http_server.http_connections_max = Count::of::<4>();
        config.http_server.mcp.inboxes_max = Count::of::<3>();
        // Without identities, this limit does not apply.
        config.http_server.mcp.inboxes_per_identity_max = Count::of::<1>();
    })
    .await;
    let agent = server.agent();
    let inbox = agent.subscribe("a").await;
    agent.subscribe("b").await;
    agent.read("tidings://topics/c").await;
    let many = agent
        .tool("subscribe", json!({ "topics": ["d"] }))
        .await
        .unwrap_err();
    assert!(many.contains("mcp.inboxes_max"), "{many}");

    // Two of the four connections may wait.
    let waiting = (0..3).map(|_| {
        let agent = server.agent();
        let inbox = &inbox;
        Box::pin(async move { agent.receive(inbox, 15).await })
    });
    let (first, _, waiting) = select_all(waiting).await;
    let refused = first.unwrap_err();
    assert!(refused.contains("http_connections_max"), "{refused}");
    agent.tool("nodes", json!({})).await.unwrap();
    agent.receive(&inbox, 0).await.unwrap();
    drop(waiting);
}

#[tokio::test]
async fn invalid_mcp_call_is_refused_with_a_reason() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let long = |bytes| json!({ "topic": "a", "payload": "x".repeat(bytes) });
    let refused = agent
        .tool("publish", long((1 << 20) + 1))
        .await
        .unwrap_err();
    assert!(
        refused.contains("payload_bytes_max") && refused.contains("as a stream"),
        "{refused}"
    );
    let params = json!({ "name": "publish", "arguments": long(3 << 20) });
    let refused = agent
        .request("tools/call", "publish", params)
        .send()
        .await
        .unwrap();
    assert_eq!(refused.status().as_u16(), 413);
    let headers = json!({ "topic": "a", "payload": "", "headers": ["text/plain"] });
    let refused = agent.tool("publish", headers).await.unwrap_err();
    assert!(refused.contains("headers[0]"), "{refused}");
    assert!(!refused.contains("struct"), "{refused}");
    // A short request that needs much memory once it is parsed.
    let uris = json!({ "notifications": { "resourceSubscriptions": vec!["x"; 100_000] } });
    let refused = agent.request("subscriptions/listen", "", uris).send().await;
    let refused = refused.unwrap();
    assert_eq!(refused.status().as_u16(), 413);
    let problem = refused.text().await.unwrap();
    assert!(problem.contains("more than 20000 values"), "{problem}");
    for (tool, arguments, problem) in [
        (
            "publish",
            json!({ "topic": "a.*", "payload": "" }),
            "topic: \"a.*\"",
        ),
        (
            "publish",
            json!({ "topic": "$TIDINGS.x", "payload": "" }),
            "reserved for the node",
        ),
        (
            "publish",
            json!({ "topic": "a" }),
            "missing field `payload`",
        ),
        (
            "publish",
            json!({ "topic": "a", "payload": "?", "encoding": "base64" }),
            "payload: ",
        ),
        (
            "publish",
            json!({ "topic": "a", "payload": "", "retain": true }),
            "unknown field `retain`",
        ),
        (
            "subscribe",
            json!({ "topics": [] }),
            "topics: name 1 to 100 topics",
        ),
        (
            "subscribe",
            json!({ "topics": ["a..b"] }),
            "topics: \"a..b\"",
        ),
        (
            "receive",
            json!({ "inbox": "", "wait_seconds": 1_000 }),
            "wait_seconds: 1000 is not within 0 to 240",
        ),
        (
            "members",
            json!({ "topic": "a", "items_max": 0 }),
            "items_max: 0 is not within 1 to 1000",
        ),
        ("members", json!({ "topic": "a", "after": "x" }), "after: "),
        ("topics", json!({ "scope": "" }), "scope: "),
    ] {
        let told = agent.tool(tool, arguments.clone()).await.unwrap_err();
        assert!(told.contains(problem), "{tool} {arguments}: {told}");
    }
    let tool = json!({ "name": "unknown", "arguments": {} });
    let unknown = agent
        .request("tools/call", "unknown", tool)
        .send()
        .await
        .unwrap();
    let unknown: Value = unknown.json().await.unwrap();
    assert_eq!(unknown["error"]["code"], -32602);

    let list = || agent.request("tools/list", "", json!({}));
    for (name, value, expected) in [
        ("origin", "http://evil.example", 403),
        ("origin", "null", 403),
        ("origin", "http://localhost:3000", 200),
        ("sec-fetch-site", "same-origin", 403),
        ("host", "evil.example", 421),
    ] {
        let answer = list().header(name, value).send().await.unwrap();
        assert_eq!(answer.status().as_u16(), expected, "{name}: {value}");
    }
    let get = agent.http.get(&agent.url).send().await.unwrap();
    assert_eq!(get.status().as_u16(), 405);
}

/// Every notification repeats the ID or the progress token, and would be as long.
#[tokio::test]
async fn mcp_request_with_an_overlong_id_is_refused() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let inbox = agent.subscribe("news").await;
    let long = "x".repeat(2_000);
    let uris = json!({ "notifications": { "resourceSubscriptions": ["tidings://topics"] } });
    let mut listening = agent
        .request("subscriptions/listen", "", uris)
        .build()
        .unwrap();
    let mut body: Value =
        serde_json::from_slice(listening.body().unwrap().as_bytes().unwrap()).unwrap();
    body["id"] = json!(long);
    *listening.body_mut() = Some(body.to_string().into());
    let told = agent.http.execute(listening).await.unwrap();
    let told = timeout(DEADLINE, told.text())
        .await
        .expect("it ends")
        .unwrap();
    assert!(told.contains("the id is too long"), "{told}");

    let arguments = json!({ "inbox": inbox, "wait_seconds": 60 });
    let params = json!({ "name": "receive", "arguments": arguments });
    let mut waiting = agent
        .request("tools/call", "receive", params)
        .build()
        .unwrap();
    let mut body: Value =
        serde_json::from_slice(waiting.body().unwrap().as_bytes().unwrap()).unwrap();
    body["params"]["_meta"]["progressToken"] = json!(long);
    *waiting.body_mut() = Some(body.to_string().into());
    let told = timeout(DEADLINE, agent.http.execute(waiting)).await;
    let told = told.expect("an answer").unwrap().text().await.unwrap();
    assert!(told.contains("the progressToken is too long"), "{told}");
}
