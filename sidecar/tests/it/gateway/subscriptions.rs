//! How messages reach subscriptions.

use super::*;

#[tokio::test]
async fn a_client_that_asks_is_told_when_all_nodes_have_its_subscriptions() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [near, far] = cluster.nodes() else {
        unreachable!()
    };
    let gateway = TestGateway::of(near, GatewayConfig::default()).await;
    let mut other = gateway.client(QUIET).await;
    other.tell("SUB $TIDINGS.> 1\r\n").await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB answers 1\r\nSUB _INBOX.x 2\r\n").await;
    client
        .send("PUB $TIDINGS.barrier _INBOX.x 3\r\n10s\r\n")
        .await;
    let told = r#"{"everywhere":true,"nodes":["n2"]}"#;
    let first = format!("MSG _INBOX.x 2 {}", told.len());
    client.expect(&[&first, told]).await;
    let (answerer, _inbox) = far.session(SessionOptions::default()).unwrap();
    let receipt = answerer.broadcast(Message::new("answers".parse().unwrap(), "42"));
    assert_eq!(receipt.unwrap().nodes, 1);
    client.expect(&["MSG answers 1 2", "42"]).await;
    // No other client receives the requests.
    other.tell("").await;
    client.send("PUB $TIDINGS.barrier 0\r\n\r\n").await;
    let refused = client.line().await;
    let expected = "-ERR 'Permissions Violation for Publish to \"$TIDINGS.barrier\"";
    assert!(refused.starts_with(expected), "{refused}");
    // A node that disappears without a leave announcement stays live for a moment.
    far.token().cancel();
    client
        .send("SUB more 3\r\nPUB $TIDINGS.barrier _INBOX.x 3\r\n0ms\r\n")
        .await;
    assert!(client.line().await.starts_with("MSG _INBOX.x 2 "));
    let told: serde_json::Value = serde_json::from_str(&client.line().await).unwrap();
    let is_everywhere = told["everywhere"] == true;
    assert!(
        is_everywhere || told["lacking"][0]["node"] == "n2",
        "{told}"
    );
}

#[tokio::test]
async fn a_message_reaches_every_subscription_that_matches() {
    let gateway = start().await;
    let mut subscriber = gateway.client(QUIET).await;
    subscriber
        .tell("SUB kb.updates 1\r\nSUB kb.* 2\r\nSUB > 3\r\nSUB other 4\r\n")
        .await;
    let mut publisher = gateway.client(QUIET).await;
    publisher
        .tell("PUB kb.updates reply.here 5\r\nhello\r\n")
        .await;
    let mut seen = Vec::new();
    for _ in 0..3 {
        seen.push(subscriber.line().await);
        subscriber.expect(&["hello"]).await;
    }
    seen.sort();
    let expected = [1, 2, 3].map(|sid| format!("MSG kb.updates {sid} reply.here 5"));
    assert_eq!(seen, expected);
    subscriber.tell("").await;
}

#[tokio::test]
async fn without_echo_a_client_does_not_hear_itself() {
    let gateway = start().await;
    let mut other = gateway.client(QUIET).await;
    other.tell("SUB a 9\r\n").await;
    let mut client = gateway.client(r#"{"verbose":false,"echo":false}"#).await;
    client.tell("SUB a 1\r\nPUB a 1\r\nx\r\n").await;
    other.expect(&["MSG a 9 1", "x"]).await;
    other.tell("PUB a 1\r\ny\r\n".replace("a 1", "b 1")).await;
    other.send("PUB a 1\r\nz\r\n").await;
    client.expect(&["MSG a 1 1", "z"]).await;
}

#[tokio::test]
async fn a_subscription_ends_after_its_maximum() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client.send("SUB a 1\r\nUNSUB 1 2\r\n").await;
    client
        .send("PUB a 1\r\n1\r\nPUB a 1\r\n2\r\nPUB a 1\r\n3\r\n")
        .await;
    client.expect(&["MSG a 1 1", "1", "MSG a 1 1", "2"]).await;
    client.tell("").await;
    gateway.members_become("a", 0).await;
    // Messages delivered before the UNSUB count towards its maximum.
    client.send("SUB a 1\r\nPUB a 1\r\n1\r\nPING\r\n").await;
    client.expect(&["MSG a 1 1", "1", "PONG"]).await;
    client.tell("UNSUB 1 1\r\nPUB a 1\r\n2\r\n").await;
    gateway.members_become("a", 0).await;
}

#[tokio::test]
async fn unsubscribing_with_a_maximum_loses_nothing_that_had_arrived() {
    let gateway = start().await;
    let publish = |text: &str| format!("PUB a 1\r\n{text}\r\n");
    for (max, received) in [(1, 2), (2, 2), (3, 3)] {
        let mut client = gateway.client(QUIET).await;
        let before = publish("1") + &publish("2");
        let after = publish("3") + &publish("4");
        let all = format!("SUB a 7\r\n{before}UNSUB 7 {max}\r\n{after}PING\r\n");
        client.send(all).await;
        for number in 1..=received {
            client.expect(&["MSG a 7 1", &number.to_string()]).await;
        }
        client.expect(&["PONG"]).await;
    }
}

#[tokio::test]
async fn id_is_free_again_as_soon_as_its_subscription_has_its_maximum() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client
        .send("SUB a 1\r\nUNSUB 1 1\r\nPUB a 1\r\n1\r\nSUB b 1\r\nPUB b 1\r\n2\r\n")
        .await;
    client.expect(&["MSG a 1 1", "1", "MSG b 1 1", "2"]).await;
}

#[tokio::test]
async fn queue_message_beyond_the_maximum_of_a_member_goes_to_another() {
    let gateway = start().await;
    let mut other = gateway.client(QUIET).await;
    other.tell("SUB a q 9\r\n").await;
    let mut client = gateway.client(QUIET).await;
    let publications = "PUB a 1\r\nx\r\n".repeat(100);
    client
        .send(format!("SUB a q 1\r\nUNSUB 1 2\r\n{publications}"))
        .await;
    client.expect(&["MSG a 1 1", "x", "MSG a 1 1", "x"]).await;
    for _ in 2..100 {
        other.expect(&["MSG a 9 1", "x"]).await;
    }
    client.tell("").await;
    other.tell("").await;
}

#[tokio::test]
async fn unsubscribing_loses_nothing_that_was_there_before() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    let publications = "PUB a 1\r\nx\r\n".repeat(1000);
    client
        .send(format!(
            "SUB a 1\r\n{publications}UNSUB 1\r\nPUB a 1\r\ny\r\nPING\r\n"
        ))
        .await;
    for _ in 0..1000 {
        client.expect(&["MSG a 1 1", "x"]).await;
    }
    client.expect(&["PONG"]).await;
}

#[tokio::test]
async fn a_subscription_that_exists_is_not_replaced() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client
        .send("SUB a 1\r\nSUB b 1\r\nPUB b 1\r\nb\r\nPUB a 1\r\na\r\n")
        .await;
    client.expect(&["MSG a 1 1", "a"]).await;
    client.tell("UNSUB unknown\r\n").await;
}

#[tokio::test]
async fn one_subscription_of_a_queue_group_gets_each_message() {
    let gateway = start().await;
    let mut workers = [gateway.client(QUIET).await, gateway.client(QUIET).await];
    for worker in &mut workers {
        worker.tell("SUB jobs.* workers 1\r\nSUB end 2\r\n").await;
    }
    let mut client = gateway.client(QUIET).await;
    let long = "q".repeat(256);
    client.send(format!("SUB jobs.* {long} 1\r\n")).await;
    assert!(
        client
            .line()
            .await
            .starts_with("-ERR 'Permissions Violation for Subscription to")
    );
    client.tell("SUB jobs.7 1\r\nSUB end 2\r\n").await;
    client
        .send("PUB jobs.7 1\r\nx\r\n".repeat(40) + "PUB end 0\r\n\r\n")
        .await;
    let [mut first, mut second] = workers;
    let mut counts = Vec::new();
    for client in [&mut client, &mut first, &mut second] {
        let mut count = 0;
        while client.line().await != "MSG end 2 0" {
            count += 1;
        }
        counts.push(count / 2);
    }
    assert_eq!((counts[0], counts[1] + counts[2]), (40, 40));
    assert!(counts[1] > 5 && counts[2] > 5, "{counts:?}");
}

/// The client has much to read before its UNSUB takes effect.
#[tokio::test]
async fn member_that_leaves_a_queue_group_still_gets_its_pending_messages() {
    let gateway = start().await;
    let mut leaves = gateway.client(QUIET).await;
    leaves.tell("SUB jobs workers 1\r\n").await;
    let (session, _inbox) = gateway.node.session(SessionOptions::default()).unwrap();
    let publish = |count: usize, bytes: usize| {
        for _ in 0..count {
            let message = Message::new("jobs".parse().unwrap(), vec![b'x'; bytes]);
            session.broadcast(message).unwrap();
        }
    };
    publish(40, 500_000);
    leaves.send("UNSUB 1\r\nPING\r\n").await;
    gateway.members_become("jobs", 0).await;
    let mut stays = gateway.client(QUIET).await;
    stays.tell("SUB jobs workers 1\r\n").await;
    publish(40, 1);
    for _ in 0..40 {
        stays.expect(&["MSG jobs 1 1", "x"]).await;
    }
    let mut got = 0;
    while leaves.line().await != "PONG" {
        got += 1;
    }
    assert_eq!(got, 2 * 40);
}

#[tokio::test]
async fn request_without_subscribers_gets_no_responders() {
    let gateway = start().await;
    let mut plain = gateway.client(QUIET).await;
    plain.send("SUB r.* 1\r\nPUB a r.1 0\r\n\r\n").await;
    plain.tell("").await;
    let asks = r#"{"verbose":false,"headers":true,"no_responders":true,"echo":false}"#;
    let mut client = gateway.client(asks).await;
    client.send("SUB _INBOX.r.* 7\r\n").await;
    let nobody = [
        "HMSG _INBOX.r.1 7 33 33",
        "NATS/1.0 503",
        "Nats-Subject: a",
        "",
        "",
    ];
    client.send("PUB a _INBOX.r.1 0\r\n\r\n").await;
    client.expect(&nobody).await;
    client.send("SUB a 8\r\nPUB a _INBOX.r.1 0\r\n\r\n").await;
    client.expect(&nobody).await;
    client.send("PUB a other 0\r\n\r\n").await;
    client.tell("").await;
    plain.tell("SUB a 2\r\n").await;
    client.send("PUB a _INBOX.r.1 0\r\n\r\n").await;
    client.tell("").await;
    plain.expect(&["MSG a 2 _INBOX.r.1 0", ""]).await;
    plain
        .send("PUB _INBOX.r.1 2\r\nyes\r\n".replace("yes", "ok"))
        .await;
    client.expect(&["MSG _INBOX.r.1 7 2", "ok"]).await;
    assert!(
        gateway
            .node
            .topics()
            .iter()
            .all(|topic| !topic.pattern.as_str().starts_with("_INBOX"))
    );
}

#[tokio::test]
async fn an_agent_that_dies_is_no_member_any_more() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB a 1\r\nSUB a 2\r\n").await;
    gateway.members_become("a", 2).await;
    let members = gateway
        .node
        .members(&Scope::default(), &Pattern::parse("a").unwrap());
    assert!(
        members
            .iter()
            .all(|m| m.agent.as_ref().is_some_and(|a| a.as_str() == "quiet"))
    );
    drop(client);
    gateway.members_become("a", 0).await;
}

#[tokio::test]
async fn a_header_says_that_a_message_is_for_one_node_only() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB a 1\r\n").await;
    let publish = |header: &str| {
        let block = format!("NATS/1.0\r\n{header}\r\n\r\n");
        let (head, all) = (block.len(), block.len() + 1);
        format!("HPUB a {head} {all}\r\n{block}x\r\n")
    };
    for header in [
        "Tidings-Reach: local".to_owned(),
        format!("Tidings-Node: {}", gateway.node.name()),
    ] {
        client.send(publish(&header)).await;
        let head = client.line().await;
        assert!(head.starts_with("HMSG a 1 "), "{head}");
        client.expect(&["NATS/1.0", &header, "", "x"]).await;
    }
    client.send(publish("Tidings-Node: nobody")).await;
    client
        .expect(&[
            "-ERR 'Permissions Violation for Publish to \"a\": no live node is called nobody'",
        ])
        .await;
    client.send(publish("Tidings-Reach: all")).await;
    let refused = client.line().await;
    assert!(
        refused.contains("the reach must be `local` or `everywhere`"),
        "{refused}"
    );
    // Without `echo`, a client never receives its own messages, whatever their reach.
    client
        .tell(r#"CONNECT {"verbose":false,"headers":true,"echo":false}"#.to_owned() + "\r\n")
        .await;
    client.tell(publish("Tidings-Reach: local")).await;
}
