//! Agents that send and receive messages, and that ask and answer requests.

use super::*;

#[tokio::test]
async fn agents_of_two_nodes_find_each_other_and_talk() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let first = TestServer::open(cluster.nodes()[0].clone(), |_| ())
        .await
        .agent();
    let second = TestServer::open(cluster.nodes()[1].clone(), |_| ())
        .await
        .agent();
    let arguments = json!({
        "topics": ["builds.*", "news"], "agent": "planner", "metadata": { "does": "plans" },
    });
    let subscribed = first.tool("subscribe", arguments).await.unwrap();
    assert_eq!(subscribed["everywhere"], true);
    let inbox = subscribed["inbox"].as_str().unwrap();

    let members = second
        .tool("members", json!({ "topic": "builds.ui" }))
        .await;
    let members = members.unwrap();
    assert_eq!((&members["total"], members.get("next")), (&json!(1), None));
    let member = &members["members"][0];
    assert_eq!(member["agent"], "planner");
    assert_eq!(member["metadata"], json!({ "does": "plans" }));
    let topics = second
        .tool("topics", json!({ "items_max": 1 }))
        .await
        .unwrap();
    let topic = json!([{ "topic": "builds.*", "members": 1 }]);
    assert_eq!(
        (&topics["topics"], &topics["next"]),
        (&topic, &json!("builds.*"))
    );
    let rest = second
        .tool("topics", json!({ "after": "builds.*" }))
        .await
        .unwrap();
    assert_eq!(rest["topics"], json!([{ "topic": "news", "members": 1 }]));
    let nodes = second.tool("nodes", json!({})).await.unwrap();
    assert_eq!(nodes["nodes"].as_array().unwrap().len(), 2);

    let text = json!({ "topic": "builds.ui", "payload": "größe", "headers": [{ "name": "content-type", "value": "text/plain" }] });
    let published = second.tool("publish", text).await.unwrap();
    assert_eq!(
        published,
        json!({ "local": 0, "nodes": 1, "held": 0, "dropped": 0 })
    );
    let binary =
        json!({ "topic": "news", "payload": "AP8=", "encoding": "base64", "reply_to": "answers" });
    second.tool("publish", binary).await.unwrap();
    let mut messages = Vec::new();
    while messages.len() < 2 {
        let received = first.receive(inbox, 10).await.unwrap();
        messages.extend(received["messages"].as_array().unwrap().clone());
    }
    let sender = json!({ "identity": "unverified", "node": "n2" });
    assert_eq!(
        messages,
        [
            json!({ "topic": "builds.ui", "payload": "größe", "encoding": "utf-8", "headers": [{ "name": "content-type", "value": "text/plain" }], "sender": sender }),
            json!({ "topic": "news", "payload": "AP8=", "encoding": "base64", "reply_to": "answers", "sender": sender }),
        ]
    );

    // An agent that names its inbox does not receive its own messages.
    let own = json!({ "topic": "news", "payload": "own", "inbox": inbox });
    assert_eq!(first.tool("publish", own).await.unwrap()["local"], 0);
    assert!(payloads(&first.receive(inbox, 0).await.unwrap()).is_empty());
    first
        .tool("unsubscribe", json!({ "inbox": inbox }))
        .await
        .unwrap();
    assert!(
        first
            .receive(inbox, 0)
            .await
            .unwrap_err()
            .contains("subscribe")
    );
    assert!(cluster.nodes()[0].local_topics().is_empty());
    cluster.leave().await;
}

#[tokio::test]
async fn an_agent_asks_and_another_answers() {
    let server = TestServer::start().await;
    let (asker, answerer) = (server.agent(), server.agent());
    let inbox = answerer.subscribe("sums").await;
    let asking = asker.tool("request", json!({ "topic": "sums", "payload": "6 * 7" }));
    let answering = async {
        let question = answerer.receive(&inbox, 10).await.unwrap();
        let reply_to = &question["messages"][0]["reply_to"];
        let answer = json!({ "topic": reply_to, "payload": "42", "inbox": inbox });
        answerer.tool("publish", answer).await.unwrap();
    };
    let (answer, ()) = tokio::join!(asking, answering);
    assert_eq!(answer.unwrap()["answer"]["payload"], "42");
    let nobody = asker
        .tool("request", json!({ "topic": "products", "payload": "6 7" }))
        .await;
    assert!(nobody.unwrap_err().contains("nobody listens"));
    let silence = json!({ "topic": "sums", "payload": "?", "timeout_seconds": 1 });
    let silence = asker.tool("request", silence).await.unwrap_err();
    assert!(
        silence.contains("no answer on sums within 1000 ms"),
        "{silence}"
    );
}

/// MCP hosts call several tools at once, on one connection or on several.
#[tokio::test]
async fn receive_waits_for_a_message_without_blocking_others() {
    let _clock = SteadyClock::start();
    let server = TestServer::start().await;
    let agent = server.agent();
    let inbox = agent.subscribe("news").await;
    let begun = Instant::now();
    let nothing = agent.receive(&inbox, 1).await.unwrap();
    assert!(payloads(&nothing).is_empty() && begun.elapsed() >= Duration::from_secs(1));

    let waiting = join_all((0..3).map(|_| agent.receive(&inbox, 30)));
    let publishing = async {
        for number in 0..3 {
            let message = json!({ "topic": "news", "payload": number.to_string() });
            agent.tool("publish", message).await.unwrap();
        }
    };
    // Only one call gets each message. So publish more, until every call has one.
    let more = async {
        publishing.await;
        loop {
            let message = json!({ "topic": "news", "payload": "more" });
            agent.tool("publish", message).await.unwrap();
            sleep(Duration::from_millis(50)).await;
        }
    };
    let received = tokio::select! {
        received = waiting => received,
        () = more => unreachable!("it publishes for ever"),
    };
    let received: Vec<Value> = received.into_iter().map(Result::unwrap).collect();
    assert!(received.iter().all(|own| !payloads(own).is_empty()));
    let mut all: Vec<_> = received
        .iter()
        .flat_map(payloads)
        .filter(|own| *own != "more")
        .collect();
    all.sort_unstable();
    assert_eq!(all, ["0", "1", "2"], "each is received once");
}

#[tokio::test]
async fn disconnected_receive_loses_no_message() {
    let _clock = SteadyClock::start();
    let server = TestServer::start().await;
    let agent = server.agent();
    let inbox = agent.subscribe("news").await;
    let params = json!({ "name": "receive", "arguments": { "inbox": inbox, "wait_seconds": 60 } });
    let request = agent
        .request("tools/call", "receive", params)
        .build()
        .unwrap();
    let mut head = format!("POST /mcp HTTP/1.1\r\nhost: {}\r\n", server.addr);
    for (name, value) in request.headers() {
        head += &format!("{name}: {}\r\n", value.to_str().unwrap());
    }
    let body = request.body().unwrap().as_bytes().unwrap();
    head += &format!("content-length: {}\r\n\r\n", body.len());
    for _ in 0..5 {
        let mut stream = TcpStream::connect(server.addr).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.write_all(body).await.unwrap();
        // The call is waiting and has not answered yet.
        let said = timeout(Duration::from_millis(100), stream.read(&mut [0; 1])).await;
        assert!(said.is_err(), "{said:?}");
    }
    // Calls of clients that disconnected delay nobody and receive nothing.
    let message = json!({ "topic": "news", "payload": "x" });
    sleep(Duration::from_millis(200)).await;
    agent.tool("publish", message).await.unwrap();
    assert_eq!(payloads(&agent.receive(&inbox, 10).await.unwrap()), ["x"]);
}

#[tokio::test]
async fn full_inbox_reports_missed_messages() {
    let server = TestServer::start_with(|config| {
        config.http_server.mcp.mailbox.messages_max = Count::of::<3>();
    })
    .await;
    let agent = server.agent();
    let inbox = agent.subscribe("news").await;
    let (session, _inbox) = server.node().session(SessionOptions::default()).unwrap();
    for number in 0..10 {
        let message = Message::new("news".parse().unwrap(), number.to_string());
        session.broadcast(message).unwrap();
    }
    let first = json!({ "inbox": inbox, "messages_max": 2 });
    let first = agent.tool("receive", first).await.unwrap();
    assert_eq!(
        (payloads(&first), &first["missed"], &first["more"]),
        (vec!["7", "8"], &json!(7), &json!(true))
    );
    let rest = agent.receive(&inbox, 0).await.unwrap();
    assert_eq!(
        (payloads(&rest), &rest["missed"], &rest["more"]),
        (vec!["9"], &json!(0), &json!(false))
    );
}

/// Before the revision of 2026, clients cancel a call
/// with a notification and leave its connection open.
#[tokio::test]
async fn cancelled_receive_loses_no_message() {
    let _clock = SteadyClock::start();
    let server = TestServer::start().await;
    let agent = server.agent();
    let inbox = agent.subscribe("news").await;
    let post = |message: Value| {
        let request = agent.http.post(&agent.url).json(&message);
        let request = request.header("accept", "application/json, text/event-stream");
        let request = request.header("mcp-protocol-version", "2025-11-25");
        async move {
            timeout(DEADLINE, request.send())
                .await
                .expect("an answer")
                .unwrap()
        }
    };
    let receive = |id: Value| {
        let arguments = json!({ "inbox": inbox, "wait_seconds": 60 });
        let params = json!({ "name": "receive", "arguments": arguments });
        let call = json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": params });
        async { post(call).await.json::<Value>().await.unwrap() }
    };
    let give_up = |id: Value| {
        let params = json!({ "requestId": id, "reason": "timeout" });
        let method = "notifications/cancelled";
        post(json!({ "jsonrpc": "2.0", "method": method, "params": params }))
    };
    for id in [json!(7), json!("7")] {
        let mut waiting = std::pin::pin!(receive(id.clone()));
        let waits = timeout(Duration::from_millis(200), &mut waiting).await;
        assert!(waits.is_err(), "{waits:?}");
        // Notifications with other IDs have no effect.
        for other in [json!(8), json!(null)] {
            assert_eq!(give_up(other).await.status().as_u16(), 202);
        }
        let waits = timeout(Duration::from_millis(100), &mut waiting).await;
        assert!(waits.is_err(), "{waits:?}");
        assert_eq!(give_up(id).await.status().as_u16(), 202);
        let ended = timeout(DEADLINE, waiting).await.expect("it ends");
        let result = &ended["result"];
        assert_eq!(result["isError"], false, "{ended}");
        assert_eq!(result["structuredContent"]["messages"], json!([]));
    }
    let message = json!({ "topic": "news", "payload": "x" });
    agent.tool("publish", message).await.unwrap();
    assert_eq!(payloads(&agent.receive(&inbox, 10).await.unwrap()), ["x"]);
}

/// Before the revision of 2026, clients begin with a
/// handshake, and have sessions if the server wants them.
#[tokio::test]
async fn clients_of_every_revision_are_served() {
    let server = TestServer::start().await;
    for (lifecycle, listens) in [(newest(), true), (ClientLifecycleMode::Initialize, false)] {
        let client = server.client(lifecycle).await;
        let server = client.peer_info().unwrap().clone();
        let capabilities = &server.capabilities;
        assert!(capabilities.tools.as_ref().unwrap().list_changed.is_none());
        let resources = capabilities.resources.as_ref().unwrap();
        assert_eq!(
            (resources.subscribe == Some(true), resources.list_changed),
            (listens, None)
        );
        assert!(capabilities.prompts.is_none() && capabilities.logging.is_none());
        assert!(server.instructions.clone().unwrap().contains("receive"));
        assert_eq!(client.list_all_tools().await.unwrap().len(), 20);
        assert_eq!(client.list_all_resources().await.unwrap().len(), 2);
        assert_eq!(client.list_all_resource_templates().await.unwrap().len(), 4);
        let call = async |tool: &'static str, arguments: Value| {
            let arguments = arguments.as_object().unwrap().clone();
            let params = CallToolRequestParams::new(tool).with_arguments(arguments);
            client
                .call_tool(params)
                .await
                .unwrap()
                .structured_content
                .unwrap()
        };
        let subscribed = call("subscribe", json!({ "topics": ["news"] })).await;
        call("publish", json!({ "topic": "news", "payload": "x" })).await;
        let received = call("receive", json!({ "inbox": subscribed["inbox"] })).await;
        assert_eq!(payloads(&received), ["x"]);
        client.cancel().await.unwrap();
    }
}

/// Such clients name themselves in `initialize` only, and without a
/// session the server has forgotten that by their next request.
#[tokio::test]
async fn agent_without_a_session_is_listed_under_its_own_name_or_none() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let subscribe = async |arguments: Value| {
        let params = json!({ "name": "subscribe", "arguments": arguments });
        let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
        let request = agent.http.post(&agent.url).json(&call);
        let request = request.header("accept", "application/json, text/event-stream");
        let request = request.header("mcp-protocol-version", "2025-06-18");
        let answer: Value = request.send().await.unwrap().json().await.unwrap();
        assert_eq!(answer["result"]["isError"], false, "{answer}");
    };
    subscribe(json!({ "topics": ["unnamed"] })).await;
    subscribe(json!({ "topics": ["named"], "agent": "planner" })).await;
    agent.subscribe("newest").await;
    for (topic, name) in [
        ("unnamed", json!(null)),
        ("named", json!("planner")),
        ("newest", json!("agent")),
    ] {
        let members = agent.tool("members", json!({ "topic": topic })).await;
        assert_eq!(members.unwrap()["members"][0]["agent"], name, "{topic}");
    }
}

#[tokio::test]
async fn answer_to_a_question_for_all_members_counts_as_that_of_the_member() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let inbox = agent.subscribe("team").await;
    let (asker, _inbox) = server.node().session(Default::default()).unwrap();
    let question = tidings::Message::new("team".parse().unwrap(), "status?");
    let answer = async {
        let received = agent.receive(&inbox, 30).await.unwrap();
        let topic = &received["messages"][0]["reply_to"];
        let answer = json!({ "topic": topic, "payload": "idle", "inbox": inbox });
        agent.tool("publish", answer).await.unwrap();
    };
    let (gathered, ()) = tokio::join!(asker.gather(question, "30s".parse().unwrap()), answer);
    assert_eq!(gathered.unwrap().answers[0].message.payload, "idle");
}

#[tokio::test]
async fn agent_learns_that_its_kept_message_is_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let config = NodeConfig {
        data_dir: Some(dir.path().into()),
        ..NodeConfig::default()
    };
    let server = TestServer::open(Node::start(config, None).await.unwrap(), |_| ()).await;
    std::fs::create_dir(dir.path().join("kept")).unwrap();
    let agent = server.agent();
    let mut arguments = json!({ "topic": "status", "payload": "busy", "keep": true });
    for inbox in [None, Some(agent.subscribe("other").await)] {
        if let Some(inbox) = inbox {
            arguments["inbox"] = inbox.into();
        }
        let error = agent.tool("publish", arguments.clone()).await.unwrap_err();
        assert!(
            error.contains("not stored") && !error.contains("Nothing"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn failed_responder_fails_the_request() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let inbox = agent.subscribe("sum").await;
    let failing = async {
        let question = agent.receive(&inbox, 30).await.unwrap();
        let headers = json!([{ "name": "Nats-Service-Error-Code", "value": "400" }]);
        let topic = &question["messages"][0]["reply_to"];
        let answer = json!({ "topic": topic, "payload": "overflow", "headers": headers });
        agent.tool("publish", answer).await.unwrap();
    };
    let asking = agent.tool("request", json!({ "topic": "sum", "payload": "" }));
    let failure = tokio::join!(asking, failing).0.unwrap_err();
    assert!(
        failure.contains("has failed: overflow (code 400)"),
        "{failure}"
    );
}

#[tokio::test]
async fn quoted_arguments_mean_what_their_schema_says() {
    let server = TestServer::start().await;
    let agent = server.agent();
    let subscribed = agent.tool("subscribe", json!({ "topics": r#"["news","sport"]"# }));
    let inbox = subscribed.await.unwrap()["inbox"].take();
    agent.publish("sport", "1").await;
    let received = agent.tool("receive", json!({ "inbox": inbox, "wait_seconds": "30" }));
    assert_eq!(payloads(&received.await.unwrap()), ["1"]);
}
