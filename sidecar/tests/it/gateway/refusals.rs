//! Refusals, receipts and collected answers, which a client can connect with the call that caused them.

use tidings_servers::Sidecar;
use tidings_servers::auth::hash_token;

use super::agent::{Agent, publish};
use super::*;

#[tokio::test]
async fn each_refusal_is_a_message_with_a_code_and_the_connection_stays_open() {
    let token = hash_token("t");
    let access = format!(
        r#"
        identities = [{{ name = "worker", role = "worker", token = "{token}" }}]
        rates = [{{ topic = "work.slow", publish_rate = "1/min, burst 1" }}]
        [roles.worker]
        publish.allow = ["work.>", "$TIDINGS.barrier"]
        subscribe.allow = ["work.>", "_INBOX.>"]
        subscriptions_max = 2
        payload_bytes_max = 8
        "#
    );
    let config = Config {
        client: "127.0.0.1:0".parse().ok(),
        http: None,
        access: toml::from_str(&access).unwrap(),
        ..Config::default()
    };
    let sidecar = Sidecar::start(config, None).await.unwrap();
    let mut client = Client::connect(&sidecar.client_addr().unwrap().to_string()).await;
    let options = json!({ "verbose": false, "headers": true, "auth_token": "t" });
    let greeting = format!("CONNECT {options}\r\nSUB $TIDINGS.refusals r\r\n");
    client.send(greeting).await;
    let mut agent = Agent::new(client, "a").await;

    let receipt = agent.request("$TIDINGS.publish.work.slow", &[], "").await;
    assert_eq!(receipt["local"], 0, "{receipt}");
    let refusal = agent.request("$TIDINGS.publish.work.slow", &[], "").await;
    assert_eq!(refusal["code"], "rate");
    assert!(refusal["retry_after_ms"].as_u64().unwrap() > 0);
    for (subject, payload, code) in [
        ("secret", "", "denied"),
        ("$TIDINGS.publish.secret", "", "denied"),
        ("$TIDINGS.nodes", "", "denied"),
        ("work.a", "nine byte", "too_large"),
        ("work..a", "", "invalid"),
        ("$TIDINGS.barrier", "soon", "invalid"),
    ] {
        let refusal = agent.request(subject, &[], payload).await;
        assert_eq!(refusal["code"], code, "{subject}: {refusal}");
    }

    for (operations, subject, code) in [
        ("PUB secret 0\r\n\r\n", "secret", "denied"),
        ("SUB secret 1\r\n", "secret", "denied"),
        ("SUB work.a 1\r\nSUB work.b 2\r\n", "work.b", "full"),
    ] {
        agent.client.send(operations).await;
        let report = agent.next().await;
        assert_eq!(report.subject, "$TIDINGS.refusals");
        assert!(report.has_header(&format!("Tidings-Refused: {code}")));
        let refusal: Value = serde_json::from_str(&report.payload).unwrap();
        assert_eq!(refusal["subject"], subject);
    }

    let headers = ["Tidings-Assured: 1s", "Tidings-Min-Members: 2"];
    let gateway = start().await;
    let mut lonely = Agent::of(&gateway, "b").await;
    lonely.client.tell("SUB $TIDINGS.refusals r\r\n").await;
    lonely
        .client
        .send(publish("a _INBOX.b", &headers, ""))
        .await;
    assert!(
        lonely
            .next()
            .await
            .has_header("Tidings-Refused: too_few_members")
    );

    let info = agent.request("$TIDINGS.info", &[], "").await;
    assert_eq!(info["tidings_refusals"], true);
    agent.client.send("PUB $TIDINGS.info 0\r\n\r\n").await;
    assert_eq!(agent.next().await.payload, info.to_string());

    agent.client.send("UNSUB r\r\nPUB secret 0\r\n\r\n").await;
    let error = r#"-ERR 'Permissions Violation for Publish to "secret"'"#;
    agent.client.expect(&[error]).await;
}

#[tokio::test]
async fn subscription_whose_metadata_is_refused_makes_no_member() {
    let token = hash_token("t");
    let access = format!(
        r#"
        identities = [{{ name = "worker", role = "worker", token = "{token}" }}]
        [roles.worker]
        publish.allow = ["$TIDINGS.presence.open"]
        subscribe.deny = ["secret"]
        "#
    );
    let config = Config {
        client: "127.0.0.1:0".parse().ok(),
        http: None,
        access: toml::from_str(&access).unwrap(),
        ..Config::default()
    };
    let sidecar = Sidecar::start(config, None).await.unwrap();
    let mut client = Client::connect(&sidecar.client_addr().unwrap().to_string()).await;
    let options = json!({ "verbose": false, "headers": true, "auth_token": "t" });
    let greeting = format!("CONNECT {options}\r\nSUB $TIDINGS.refusals r\r\n");
    client.send(greeting).await;
    let mut agent = Agent::new(client, "a").await;

    let large = json!({ "note": "x".repeat(2_000) }).to_string();
    for (topic, metadata, code, reason) in [
        ("open", "1", "invalid", "must be a JSON object"),
        ("open", &large, "invalid", "metadata_bytes_max"),
        (
            "plain",
            "{}",
            "denied",
            "publish on $TIDINGS.presence.plain",
        ),
        ("secret", "{}", "denied", "subscribe to secret"),
    ] {
        let subject = format!("$TIDINGS.presence.{topic}");
        let next = publish(&subject, &["Tidings-Subscription: next"], metadata);
        agent.client.send(next).await;
        agent.client.send(format!("SUB {topic} 7\r\n")).await;
        let refusal: Value = serde_json::from_str(&agent.next().await.payload).unwrap();
        assert_eq!(refusal["operation"], "subscribe", "{refusal}");
        assert_eq!(refusal["refused_sid"], "7", "{refusal}");
        assert_eq!(refusal["code"], code, "{refusal}");
        let error = refusal["error"].as_str().unwrap();
        assert!(error.contains(reason), "{refusal}");
        let pattern = Pattern::parse(topic).unwrap();
        let members = sidecar.node().members(&Scope::default(), &pattern);
        assert!(members.is_empty(), "{members:?}");
    }
    // The refused metadata does not affect the next attempt.
    agent.client.tell("SUB plain 7\r\n").await;
}

#[tokio::test]
async fn confirmed_message_arrives_without_a_reply_subject() {
    let gateway = start().await;
    let mut publisher = Agent::of(&gateway, "publisher").await;
    let mut subscriber = Agent::of(&gateway, "subscriber").await;
    subscriber.client.tell("SUB a:b 1\r\n").await;
    // The receipt must go to the inbox, although this subscription matches it too.
    publisher.client.tell("SUB *.* all\r\n").await;
    let confirmed = publish("$TIDINGS.publish.a:b _INBOX.publisher", &["k: v"], "hi");
    let receipt = r#"{"local":1,"nodes":0,"held":0,"dropped":0}"#;
    publisher.client.send(confirmed).await;
    publisher
        .client
        .expect(&["MSG _INBOX.publisher inbox 42", receipt])
        .await;
    let message = subscriber.next().await;
    assert!(message.has_header("k: v"));
    assert_eq!((&*message.payload, &*message.reply_to), ("hi", ""));

    // No publisher can make a subscriber that confirms its answers submit a job.
    let trap = publish("a:b $TIDINGS.publish.$TIDINGS.job.submit.x", &[], "");
    publisher.client.tell(trap).await;
    assert_eq!(subscriber.next().await.reply_to, "");
}

#[tokio::test]
async fn question_to_all_members_collects_their_answers_and_outcomes() {
    let gateway = start().await;
    let mut asker = Agent::of(&gateway, "asker").await;
    let mut member = Agent::of(&gateway, "member").await;
    member.client.tell("SUB team 1\r\n").await;
    asker.client.tell("SUB team 1\r\n").await;
    let headers = ["Tidings-Assured: 1min", "Tidings-Wait-For: answered"];
    let question = publish("team _INBOX.asker", &headers, "status?");
    asker.client.send(question).await;
    let reply_to = member.next().await.reply_to;
    let forged = "Tidings-From: somebody else";
    member
        .client
        .send(publish(&reply_to, &[forged], "idle"))
        .await;

    let answer = asker.next().await;
    assert_eq!(answer.payload, "idle");
    assert!(!answer.has_header(forged));
    let outcomes = asker.answer().await;
    assert_eq!(outcomes["members"][0]["outcome"], "acknowledged");
    let id = outcomes["members"][0]["member"].as_str().unwrap();
    assert!(answer.has_header(&format!("Tidings-From: {id}")));

    let trap = publish("team orders", &headers, "");
    asker.client.send(trap).await;
    assert!(
        asker
            .client
            .line()
            .await
            .contains("must begin with _INBOX.")
    );
}

#[tokio::test]
async fn list_of_members_marks_those_of_the_asking_client() {
    let gateway = start().await;
    let mut first = Agent::of(&gateway, "first").await;
    let mut second = Agent::of(&gateway, "second").await;
    first.client.tell("SUB team 1\r\n").await;
    for (agent, mark) in [(&mut first, json!(true)), (&mut second, Value::Null)] {
        let list = agent.request("$TIDINGS.members.team", &[], "").await;
        assert_eq!(list["members"].as_array().unwrap().len(), 1);
        assert_eq!(list["members"][0]["self"], mark);
    }
}

#[tokio::test]
async fn watch_stops_counting_when_its_inbox_is_unsubscribed() {
    let gateway = start().await;
    let mut agent = Agent::of(&gateway, "a").await;
    for number in 0..20 {
        let inbox = format!("_INBOX.watch{number}");
        let watch = publish(&format!("$TIDINGS.watch.team {inbox}"), &[], "");
        agent.client.send(format!("SUB {inbox} 1\r\n{watch}")).await;
        assert!(agent.next().await.payload.contains("snapshot"));
        agent.client.send("UNSUB 1\r\n").await;
    }
}

#[tokio::test]
async fn subscriber_of_refusals_gets_headers_that_its_library_can_read() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB $TIDINGS.refusals 1\r\nSUB a 2\r\n").await;
    client.send("HPUB a 1 1\r\nx\r\n").await;
    client.until("HMSG").await;
    client.expect(&["NATS/1.0"]).await;
}

#[tokio::test]
async fn subscription_without_room_is_refused_as_full() {
    let config = toml::from_str("gossip.memberships_bytes_max = 2000").unwrap();
    let gateway = TestGateway::open_on(config, GatewayConfig::default()).await;
    let mut client = Client::connect(&gateway.addr.to_string()).await;
    let subscriptions: String = (1..100)
        .map(|sid| format!("SUB some.long.topic.{sid} {sid}\r\n"))
        .collect();
    let answers = client
        .ask(&format!("SUB $TIDINGS.refusals 0\r\n{subscriptions}"))
        .await
        .concat();
    assert!(answers.contains(r#""code":"full""#), "{answers}");
}
