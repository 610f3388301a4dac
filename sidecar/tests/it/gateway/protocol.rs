//! The operations of the protocol, and input that breaks it.

use super::*;

#[tokio::test]
async fn info_announces_only_supported_features() {
    let gateway = start().await;
    let mut client = Client::open(gateway.addr).await;
    let line = client.line().await;
    let info: serde_json::Value =
        serde_json::from_str(line.strip_prefix("INFO ").unwrap()).unwrap();
    assert_eq!(info["headers"], true);
    assert_eq!(info["max_payload"], 1 << 20);
    assert_eq!(info["server_name"], gateway.node.name().as_str());
    assert_eq!(info["port"], gateway.addr.port());
    assert_eq!(info["client_ip"], "127.0.0.1");
    assert_eq!(info["tidings"], env!("CARGO_PKG_VERSION"));
    // Clients expect both fields, and turn features off for old versions.
    assert!(info["go"].is_string());
    let version = info["version"].as_str().unwrap();
    assert!(version.starts_with("2."), "{version}");
    for absent in [
        "auth_required",
        "tls_required",
        "tls_available",
        "jetstream",
        "nonce",
    ] {
        assert!(info.get(absent).is_none(), "{absent}");
    }
}

#[tokio::test]
async fn tokens_may_be_separated_by_colons() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client
        .send("SUB resource:*:sf 1\r\nPUB resource:weather:sf 2\r\n21\r\n")
        .await;
    client.expect(&["MSG resource:weather:sf 1 2", "21"]).await;
}

#[tokio::test]
async fn verbose_client_gets_confirmations() {
    let gateway = start().await;
    let mut client = gateway.client(r#"{"verbose":true}"#).await;
    client.expect(&["+OK"]).await;
    client
        .send("SUB a 1\r\nPUB b 0\r\n\r\nUNSUB 1\r\nPING\r\n")
        .await;
    client.expect(&["+OK", "+OK", "+OK", "PONG"]).await;
    // A second CONNECT changes the options.
    client
        .send(format!("CONNECT {QUIET}\r\nSUB a 1\r\nPING\r\n"))
        .await;
    client.expect(&["PONG"]).await;
}

/// Over TLS, nats-py learns the addresses of other nodes only from the INFO after its first PONG.
#[tokio::test]
async fn client_gets_info_again_after_its_first_pong() {
    let gateway = start().await;
    let mut client = gateway.plain().await;
    let greeting = client.info().await;
    assert!(greeting.get("connect_info").is_none());
    // Without CONNECT the client does not expect it.
    client.send("PING\r\n").await;
    client.expect(&["PONG"]).await;
    let connect = "CONNECT {\"verbose\":false,\"protocol\":1}\r\n";
    client.send(format!("{connect}PING\r\n")).await;
    client.expect(&["PONG"]).await;
    let info = client.info().await;
    assert_eq!(info["connect_info"], true);
    assert_eq!(info["client_id"], greeting["client_id"]);
    client.tell("").await;
    let mut old = gateway.client(QUIET).await;
    old.tell("").await;
    old.tell("").await;
}

#[tokio::test]
async fn connect_may_be_left_out() {
    let gateway = start().await;
    let mut client = gateway.client("").await;
    client.send("sub a 1\npub a 2\nhi\r\n").await;
    client.expect(&["+OK", "+OK", "MSG a 1 2", "hi"]).await;
}

#[tokio::test]
async fn headers_travel_with_the_message_byte_for_byte() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let mut gateways = Vec::new();
    for node in cluster.nodes() {
        gateways.push(TestGateway::of(node, GatewayConfig::default()).await);
    }
    let mut plain = gateways[0].client(r#"{"verbose":false}"#).await;
    plain.tell("SUB a 1\r\n").await;
    let mut far = gateways[1].client(QUIET).await;
    far.tell("SUB a 3\r\nSUB _INBOX.far 4\r\n").await;
    far.send("PUB $TIDINGS.barrier _INBOX.far 3\r\n10s\r\n")
        .await;
    let everywhere = r#"{"everywhere":true,"nodes":["n1"]}"#;
    far.expect(&["MSG _INBOX.far 4 34", everywhere]).await;
    let mut client = gateways[0].client(QUIET).await;
    client.tell("SUB a 2\r\n").await;
    for block in [
        &b"NATS/1.0\r\nk: \xc3\xa9\r\n\r\n"[..],
        b"NATS/1.0\r\n\r\n",
        b"NATS/1.0 503 No Responders\r\n\r\n",
        b"NATS/1.0\r\nno colon\r\nk:\xff\r\n\r\n",
        b"no block",
    ] {
        let (head, all) = (block.len(), block.len() + 2);
        let send = |to: &str| {
            [
                format!("{to} {head} {all}\r\n").as_bytes(),
                block,
                b"hi\r\n",
            ]
            .concat()
        };
        client.send(send("HPUB a r")).await;
        client.expect_bytes(&send("HMSG a 2 r")).await;
        far.expect_bytes(&send("HMSG a 3 r")).await;
        plain.expect(&["MSG a 1 r 2", "hi"]).await;
    }
    // An empty header block means no headers.
    client.send("HPUB a 0 2\r\nhi\r\n").await;
    client.expect(&["MSG a 2 2", "hi"]).await;
    far.expect(&["MSG a 3 2", "hi"]).await;
}

#[tokio::test]
async fn headers_of_a_client_that_has_announced_none_end_its_connection() {
    let gateway = start().await;
    let mut client = gateway.client(r#"{"verbose":false}"#).await;
    client.send("HPUB a 12 12\r\nNATS/1.0\r\n\r\n\r\n").await;
    client
        .expect(&["-ERR 'message headers not supported'"])
        .await;
    client.expect_closed().await;
}

#[tokio::test]
async fn subjects_are_as_long_as_a_line_allows() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    let (subject, reply) = (format!("a.{}", "x".repeat(2_000)), "r".repeat(1_500));
    client
        .send(format!(
            "SUB {subject} 1\r\nSUB a.* 2\r\nPUB {subject} {reply} 1\r\nx\r\n"
        ))
        .await;
    for sid in [1, 2] {
        client
            .expect(&[&format!("MSG {subject} {sid} {reply} 1"), "x"])
            .await;
    }
}

#[tokio::test]
async fn unsupported_operation_is_refused_and_the_connection_stays() {
    let mut config = Config::default();
    config.node.limits.subscriptions_per_session_max = Count::MIN;
    let gateway = start_with(config).await;
    let mut client = gateway.client(QUIET).await;
    client
        .send("SUB a..b 1\r\nPUB a..b 0\r\n\r\nPUB a.* 0\r\n\r\n")
        .await;
    let publish = "-ERR 'Invalid Publish Subject'";
    client
        .expect(&["-ERR 'Invalid Subject'", publish, publish])
        .await;
    client
        .send("CONNECT {\"verbose\":false,\"pedantic\":false}\r\n")
        .await;
    client
        .send("PUB a..b 0\r\n\r\nPUB a.* 0\r\n\r\nPUB a r..r 0\r\n\r\nSUB a\u{7}b 1\r\n")
        .await;
    // Clients report these errors and stay connected.
    for (to, subject) in [
        ("Publish", "a.*"),
        ("Publish", "a"),
        ("Subscription", "a\\u{7}b"),
    ] {
        let refused = client.line().await;
        let expected = format!("-ERR 'Permissions Violation for {to} to \"{subject}\": ");
        assert!(refused.starts_with(&expected), "{refused}");
    }
    client.send("SUB a 1\r\nSUB b 2\r\n").await;
    client
        .expect(&["-ERR 'maximum subscriptions exceeded'"])
        .await;
    client.send("PUB a 1\r\nx\r\n").await;
    client.expect(&["MSG a 1 1", "x"]).await;
}

#[tokio::test]
async fn protocol_violation_ends_only_its_own_connection() {
    let gateway = start().await;
    let mut other = gateway.client(QUIET).await;
    other.tell("SUB a 1\r\n").await;
    let long_line = format!("SUB {} 1\r\n", "x".repeat(5000));
    let flood = format!("PUB a 99999999\r\n{}", "x".repeat(1 << 20));
    for (input, error) in [
        ("NONSENSE\r\n", "-ERR 'Unknown Protocol Operation'"),
        ("CONNECT {nonsense}\r\n", "-ERR 'Parser Error'"),
        (
            "CONNECT {\"protocol\":2}\r\n",
            "-ERR 'invalid client protocol'",
        ),
        (
            "CONNECT {\"no_responders\":true,\"headers\":false}\r\n",
            "-ERR 'no responders requires headers support'",
        ),
        ("PUB a one\r\n", "-ERR 'Parser Error'"),
        ("PUB a 1\r\nlonger\r\n", "-ERR 'Unknown Protocol Operation'"),
        (&long_line, "-ERR 'maximum control line exceeded'"),
        ("PUB a 1048577\r\n", "-ERR 'Maximum Payload Violation'"),
        (&flood, "-ERR 'Maximum Payload Violation'"),
    ] {
        for options in ["", QUIET] {
            let mut client = gateway.client(options).await;
            client.send(input).await;
            client.expect(&[error]).await;
            client.expect_closed().await;
        }
    }
    other.send("PUB a 1\r\nx\r\n").await;
    other.expect(&["MSG a 1 1", "x"]).await;
}

#[tokio::test]
async fn a_pong_comes_after_the_messages_before_it() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    let payload = "x".repeat(1000);
    let publications = format!("PUB a 1000\r\n{payload}\r\n").repeat(2000);
    client.send("SUB a 1\r\n").await;
    let (mut reader, mut writer) = client.stream.into_inner().into_split();
    let write = async move {
        writer.write_all(publications.as_bytes()).await.unwrap();
        writer.write_all(b"PING\r\n").await.unwrap();
        writer
    };
    let read = async {
        let mut all = Vec::new();
        while !all.ends_with(b"PONG\r\n") {
            assert!(reader.read_buf(&mut all).await.unwrap() > 0);
        }
        all
    };
    let both = async { tokio::join!(write, read) };
    let (_writer, all) = timeout(DEADLINE, both).await.unwrap();
    let expected = format!("MSG a 1 1000\r\n{payload}\r\n").repeat(2000) + "PONG\r\n";
    assert!(all == expected.as_bytes());
}

#[tokio::test]
async fn a_client_library_publishes_subscribes_and_asks() {
    let gateway = start().await;
    let url = format!("nats://{}", gateway.addr);
    let options = async_nats::ConnectOptions::new().name("library");
    let client = options.connect(url).await.unwrap();
    let mut subscription = client.subscribe("kb.>").await.unwrap();
    let mut headers = async_nats::HeaderMap::new();
    headers.insert("Trace", "1");
    client.publish("kb.a", "plain".into()).await.unwrap();
    client
        .publish_with_headers("kb.b", headers, vec![7; 1_000_000].into())
        .await
        .unwrap();
    let message = timeout(DEADLINE, subscription.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        (message.subject.as_str(), &message.payload[..]),
        ("kb.a", &b"plain"[..])
    );
    let message = timeout(DEADLINE, subscription.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(message.headers.unwrap().get("Trace").unwrap().as_str(), "1");
    assert_eq!(message.payload.len(), 1_000_000);

    let mut questions = client.subscribe("sum").await.unwrap();
    client.flush().await.unwrap();
    let answering = async {
        let question = questions.next().await.unwrap();
        client
            .publish(question.reply.unwrap(), "3".into())
            .await
            .unwrap();
    };
    let asking = client.request("sum", "1+2".into());
    let (_, answer) = timeout(DEADLINE, async { tokio::join!(answering, asking) })
        .await
        .unwrap();
    assert_eq!(&answer.unwrap().payload[..], b"3");

    subscription.unsubscribe_after(3).await.unwrap();
    client.publish("kb.c", "last".into()).await.unwrap();
    let last = timeout(DEADLINE, subscription.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(&last.payload[..], b"last");
    assert!(
        timeout(DEADLINE, subscription.next())
            .await
            .unwrap()
            .is_none()
    );
}

#[tokio::test]
async fn client_selects_its_scope_by_user_or_token() {
    let gateway = start().await;
    let mut here = gateway.client(QUIET).await;
    here.tell("SUB a 1\r\n").await;
    let user = r#"{"verbose":false,"user":"scope=staging","pass":"x"}"#;
    let mut by_user = gateway.client(user).await;
    by_user.tell("SUB a 1\r\n").await;
    let token = r#"{"verbose":false,"auth_token":"scope=staging"}"#;
    let mut by_token = gateway.client(token).await;
    by_token.tell("PUB a 1\r\nx\r\n").await;
    by_user.expect(&["MSG a 1 1", "x"]).await;
    // A real user and token, which the gateway ignores.
    let other = r#"{"verbose":false,"user":"scope","auth_token":"s3cret"}"#;
    let mut other = gateway.client(other).await;
    other.tell("PUB a 1\r\ny\r\n").await;
    here.expect(&["MSG a 1 1", "y"]).await;

    let staging = Scope::parse("staging").unwrap();
    assert_eq!(
        gateway.node.members(&staging, &"a".parse().unwrap()).len(),
        1
    );
}

#[tokio::test]
async fn invalid_or_changed_scope_is_an_error() {
    let gateway = start().await;
    let mut client = gateway.client(r#"{"user":"scope=a\u0027\r\nb"}"#).await;
    let refused = client.line().await;
    let reason = "a scope name must contain only A-Z, a-z, 0-9, '-', '_' and '.', not";
    let expected = format!(r#"-ERR 'Invalid Scope "a'\r\nb": {reason}"#);
    assert!(refused.starts_with(&expected), "{refused}");
    client.expect_closed().await;

    let staging = r#"{"verbose":false,"user":"scope=staging"}"#;
    let mut client = gateway.client(staging).await;
    client.tell(format!("CONNECT {staging}\r\n")).await;
    client.tell("CONNECT {\"verbose\":false}\r\n").await;
    client
        .send("CONNECT {\"user\":\"scope=default\"}\r\n")
        .await;
    client
        .expect(&["-ERR 'Invalid Scope: a connection keeps that of its first CONNECT'"])
        .await;
    client.expect_closed().await;
}
