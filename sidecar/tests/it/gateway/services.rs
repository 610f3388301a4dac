//! Requests to the node by message: members, outcomes, presence and streams.

use super::*;

#[tokio::test]
async fn client_gets_the_outcome_of_its_assured_message() {
    let gateway = start().await;
    let mut other = gateway.client(QUIET).await;
    other.tell("SUB a 1\r\n").await;
    let mut client = gateway.client(QUIET).await;
    let publish = |subjects: &str, time: &str| {
        let headers = format!("NATS/1.0\r\nTidings-Assured: {time}\r\n\r\n");
        let (block, all) = (headers.len(), headers.len() + 2);
        format!("HPUB {subjects} {block} {all}\r\n{headers}hi\r\n")
    };
    client.tell("SUB back 7\r\n").await;
    client.send(publish("a back", "30s")).await;
    assert!(client.line().await.starts_with("MSG back 7 "));
    let answer: serde_json::Value = serde_json::from_str(&client.line().await).unwrap();
    let member = &answer["members"][0];
    assert_eq!(answer["complete"], true);
    assert_eq!(
        (&member["agent"], &member["outcome"]),
        (&"quiet".into(), &"taken".into())
    );
    // The message has no reply subject for its other subscribers.
    let headers = "NATS/1.0\r\nTidings-Assured: 30s\r\nTidings-Applied: Assured=30s\r\n\r\n".len();
    let expected = format!("HMSG a 1 {headers} {}", headers + 2);
    assert_eq!(other.line().await, expected);
    for refused in [
        publish("a", "2s"),
        publish("a back", "2h"),
        publish("a back", "x"),
    ] {
        client.send(refused).await;
        let told = client.line().await;
        assert!(
            told.starts_with("-ERR 'Permissions Violation for Publish to \"a\": "),
            "{told}"
        );
    }
    client.tell("").await;
}

/// Reads the next message, which must have this subject, and parses its JSON.
async fn told(client: &mut Client, subject: &str) -> serde_json::Value {
    let line = client.line().await;
    assert!(line.starts_with(&format!("MSG {subject} ")), "{line}");
    serde_json::from_str(&client.line().await).unwrap()
}

#[tokio::test]
async fn the_node_is_asked_by_message_for_members_topics_and_nodes() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client
        .tell("SUB kb.* workers 1\r\nSUB news 2\r\nSUB _INBOX.r 3\r\n")
        .await;
    client
        .send("PUB $TIDINGS.members.kb.a _INBOX.r 0\r\n\r\n")
        .await;
    let members = told(&mut client, "_INBOX.r").await;
    assert_eq!(members["members"][0]["agent"], "quiet");
    assert_eq!(members["members"][0]["queue"], "workers");
    assert_eq!(members["next"], serde_json::Value::Null);
    let part = r#"{"limit":1}"#;
    client
        .send(format!(
            "PUB $TIDINGS.topics _INBOX.r {}\r\n{part}\r\n",
            part.len()
        ))
        .await;
    let topics = told(&mut client, "_INBOX.r").await;
    assert_eq!(
        (&topics["topics"][0]["topic"], &topics["next"]),
        (&"kb.*".into(), &"kb.*".into())
    );
    let rest = r#"{"after":"kb.*"}"#;
    client
        .send(format!(
            "PUB $TIDINGS.topics _INBOX.r {}\r\n{rest}\r\n",
            rest.len()
        ))
        .await;
    let topics = told(&mut client, "_INBOX.r").await;
    assert_eq!(topics["topics"].as_array().unwrap().len(), 1);
    assert_eq!(topics["topics"][0]["topic"], "news");
    client.send("PUB $TIDINGS.nodes _INBOX.r 0\r\n\r\n").await;
    assert_eq!(
        told(&mut client, "_INBOX.r").await["nodes"][0]["self"],
        true
    );
    for wrong in ["members.a..b", "members", "nothing"] {
        client
            .send(format!("PUB $TIDINGS.{wrong} _INBOX.r 0\r\n\r\n"))
            .await;
        assert!(
            told(&mut client, "_INBOX.r").await["error"].is_string(),
            "{wrong}"
        );
    }
    client.send("PUB $TIDINGS.topics _INBOX.r 1\r\n7\r\n").await;
    assert!(told(&mut client, "_INBOX.r").await["error"].is_string());
    client.send("PUB $TIDINGS.topics 0\r\n\r\n").await;
    assert!(client.line().await.contains("reply subject"));
}

#[tokio::test]
async fn a_topic_is_watched_by_message_until_nobody_listens() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB _INBOX.w 1\r\n").await;
    client
        .send("PUB $TIDINGS.watch.kb.* _INBOX.w 0\r\n\r\n")
        .await;
    let snapshot = told(&mut client, "_INBOX.w").await;
    assert_eq!(
        (&snapshot["event"], &snapshot["more"]),
        (&"snapshot".into(), &false.into())
    );
    let mut other = gateway.client(QUIET).await;
    other.tell("SUB kb.* 1\r\nSUB elsewhere 2\r\n").await;
    assert_eq!(told(&mut client, "_INBOX.w").await["event"], "joined");
    other.tell("UNSUB 1\r\n").await;
    assert_eq!(told(&mut client, "_INBOX.w").await["event"], "left");
    client.tell("UNSUB 1\r\n").await;
    other.tell("SUB kb.* 3\r\n").await;
    // The first watch has ended, so 16 new ones fit.
    client.tell("SUB _INBOX.w 2\r\n").await;
    for _ in 0..16 {
        client
            .send("PUB $TIDINGS.watch.kb.* _INBOX.w 0\r\n\r\n")
            .await;
        assert_eq!(told(&mut client, "_INBOX.w").await["event"], "snapshot");
    }
    client
        .send("PUB $TIDINGS.watch.kb.* _INBOX.w 0\r\n\r\n")
        .await;
    assert!(told(&mut client, "_INBOX.w").await["error"].is_string());
}

#[tokio::test]
async fn snapshot_that_exceeds_a_payload_comes_in_more_parts() {
    const MEMBERS: usize = 1_000;
    let gateway = start().await;
    let mut members = gateway.client(QUIET).await;
    let metadata = format!(r#"{{"a":"{}"}}"#, "x".repeat(950));
    let mut joins: String = (0..MEMBERS)
        .map(|sid| format!("SUB big {sid}\r\n"))
        .collect();
    joins += &format!(
        "PUB $TIDINGS.presence.big {}\r\n{metadata}\r\n",
        metadata.len()
    );
    members.tell(joins).await;
    let mut client = gateway.client(QUIET).await;
    client
        .send("SUB _INBOX.w 1\r\nPUB $TIDINGS.watch.big _INBOX.w 0\r\n\r\n")
        .await;
    let mut count = 0;
    loop {
        let part = told(&mut client, "_INBOX.w").await;
        count += part["members"].as_array().unwrap().len();
        if part["more"] == false {
            break;
        }
    }
    assert_eq!(count, MEMBERS);
}

#[tokio::test]
async fn a_client_acknowledges_an_assured_message_by_answering_it() {
    let gateway = start().await;
    let mut member = gateway.client(QUIET).await;
    member.tell("SUB jobs 1\r\n").await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB _INBOX.a 1\r\n").await;
    let headers = "NATS/1.0\r\nTidings-Assured: 20s\r\nTidings-Wait-For: acknowledged\r\n\r\n";
    let (bytes, all) = (headers.len(), headers.len() + 2);
    let publish = format!("HPUB jobs _INBOX.a {bytes} {all}\r\n{headers}go\r\n");
    client.send(&publish).await;
    let line = member.line().await;
    let answer = line.split(' ').nth(3).unwrap().to_owned();
    assert!(answer.starts_with("$TIDINGS.ack."), "{line}");
    for expected in [
        "NATS/1.0",
        "Tidings-Assured: 20s",
        "Tidings-Wait-For: acknowledged",
        "Tidings-Applied: Assured=20s, Wait-For=acknowledged",
        "",
        "go",
    ] {
        assert_eq!(member.line().await, expected);
    }
    member.tell(format!("PUB {answer} 0\r\n\r\n")).await;
    let outcomes = told(&mut client, "_INBOX.a").await;
    assert_eq!(outcomes["complete"], true);
    assert_eq!(outcomes["members"][0]["outcome"], "acknowledged");
    member.send(format!("PUB {answer} 0\r\n\r\n")).await;
    assert!(
        member
            .line()
            .await
            .contains("no message expects this answer")
    );

    // When the library gathers answers, each member answers with a payload.
    let (asker, _inbox) = gateway.node.session(SessionOptions::default()).unwrap();
    let question = Message::new("jobs".parse().unwrap(), "?");
    let answering = async {
        let line = member.line().await;
        let answer = line.split(' ').nth(3).unwrap().to_owned();
        assert_eq!(member.line().await, "?");
        member.send(format!("PUB {answer} 4\r\nbusy\r\n")).await;
    };
    let (gathered, ()) = tokio::join!(asker.gather(question, Time::of_ms::<20_000>()), answering);
    let gathered = gathered.unwrap();
    assert_eq!((gathered.answers.len(), gathered.silent.len()), (1, 0));
    assert_eq!(gathered.answers[0].message.payload, "busy");
}

#[tokio::test]
async fn gap_subscriber_is_told_of_missed_messages() {
    let mut config = Config::default();
    config.gateway.mailbox.messages_max = Count::of::<4>();
    config.gateway.mailbox.overflow = tidings::config::Overflow::DropNewest;
    let gateway = start_with(config).await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB a 1\r\nSUB $TIDINGS.gaps 2\r\n").await;
    let (session, _inbox) = gateway.node.session(SessionOptions::default()).unwrap();
    let mut published = 0_u64;
    loop {
        let message = Message::new("a".parse().unwrap(), vec![b'x'; 100_000]);
        published += 1;
        if session.broadcast(message).unwrap().dropped > 0 {
            break;
        }
    }
    let mut received = 0;
    loop {
        let line = client.line().await;
        if line.starts_with("MSG a 1 ") {
            received += 1;
        } else if line.starts_with("HMSG $TIDINGS.gaps 2 ") {
            break;
        }
    }
    assert_eq!(client.line().await, "NATS/1.0 100 Gap");
    assert_eq!(client.line().await, "");
    let gap: serde_json::Value = serde_json::from_str(&client.line().await).unwrap();
    assert_eq!(
        (&gap["event"], &gap["messages"]),
        (&"missed".into(), &1.into())
    );
    assert_eq!(received + 1, published);
    client.tell("UNSUB 2\r\n").await;
}

#[tokio::test]
async fn client_can_set_its_metadata() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client
        .send("SUB a.b 1\r\nSUB a.b 2\r\nSUB back 3\r\n")
        .await;
    client
        .send("PUB $TIDINGS.presence.a.b back 14\r\n{\"does\": \"it\"}\r\n")
        .await;
    let answer = client.line().await;
    assert_eq!(answer, "MSG back 3 13");
    assert_eq!(client.line().await, r#"{"members":2}"#);
    let (scope, pattern) = (Scope::default(), Pattern::parse("a.b").unwrap());
    let said = || {
        let members = gateway.node.members(&scope, &pattern).into_iter();
        let said = members.map(|member| member.metadata.to_string());
        said.collect::<Vec<_>>()
    };
    assert_eq!(said(), [r#"{"does":"it"}"#; 2]);

    // The answer reports an error, and the metadata stays as it is.
    for (request, problem) in [
        ("presence.a.b back 1\r\n1", "metadata must be a JSON object"),
        ("presence.other back 2\r\n{}", "no such subscription"),
        ("presence.a..b back 2\r\n{}", "empty"),
        ("nothing back 0\r\n", "has no service of this name"),
    ] {
        client.send(format!("PUB $TIDINGS.{request}\r\n")).await;
        assert!(client.line().await.starts_with("MSG back 3 "));
        let answer = client.line().await;
        assert!(answer.starts_with(r#"{"error":"#), "{answer}");
        assert!(answer.contains(problem), "{answer}");
    }
    assert_eq!(said(), [r#"{"does":"it"}"#; 2]);

    // Without a reply subject, the error comes as `-ERR`.
    client.send("PUB $TIDINGS.presence.other 2\r\n{}\r\n").await;
    let refused = client.line().await;
    assert!(
        refused.starts_with("-ERR 'Permissions Violation for Publish to \"$TIDINGS."),
        "{refused}"
    );
    client
        .send("PUB $TIDINGS.presence.a.b 0\r\n\r\nPING\r\n")
        .await;
    assert_eq!(client.line().await, "PONG");
    assert_eq!(said(), ["{}"; 2]);
}

#[tokio::test]
async fn subscription_begins_with_the_metadata_that_was_sent_for_it() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    let next = ["Tidings-Subscription: next"];
    client.tell("SUB a earlier\r\n").await;
    client
        .tell(agent::publish("$TIDINGS.presence.a", &next, r#"{"n":1}"#))
        .await;
    client
        .tell("SUB b other\r\nSUB a crew next\r\nSUB a later\r\n")
        .await;
    let metadata_of = |topic| {
        let pattern = Pattern::parse(topic).unwrap();
        let mut members = gateway.node.members(&Scope::default(), &pattern);
        members.sort_by_key(|member| member.queue.is_none());
        let metadata = members.iter().map(|member| member.metadata.to_string());
        metadata.collect::<Vec<_>>()
    };
    assert_eq!(metadata_of("a"), [r#"{"n":1}"#, "{}", "{}"]);
    assert_eq!(metadata_of("b"), ["{}"]);
}

#[tokio::test]
async fn requests_to_the_node_are_not_broadcast() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client
        .send("SUB > 1\r\nPUB $TIDINGS.presence.> 2\r\n{}\r\nPING\r\n")
        .await;
    assert_eq!(client.line().await, "PONG");
}

#[tokio::test]
async fn a_client_writes_a_stream_and_any_other_reads_it_by_requests() {
    let gateway = start().await;
    let url = format!("nats://{}", gateway.addr);
    let writes = async_nats::connect(&url).await.unwrap();
    let reads = async_nats::connect(&url).await.unwrap();
    let ask = async |client: &async_nats::Client, subject: String, payload: &'static str| {
        let answer = client.request(subject, payload.into()).await.unwrap();
        serde_json::from_slice::<Value>(&answer.payload).unwrap()
    };
    let named = |answer: &Value, what: &str| answer[what].as_str().unwrap().to_owned();
    let opened = ask(&writes, "$TIDINGS.stream.open".into(), "").await;
    let (id, push) = (named(&opened, "stream"), named(&opened, "push"));
    let read = format!("$TIDINGS.stream.{id}");
    let empty = ask(&reads, read.clone(), r#"{"wait":"10ms"}"#).await;
    assert_eq!(empty, json!({ "from": 0, "next": 0, "chunks": [] }));

    let mut live = reads.subscribe(format!("stream.{id}")).await.unwrap();
    reads.flush().await.unwrap();
    let waits = ask(&reads, read.clone(), "");
    let pushes = async {
        writes.publish(push.clone(), "it is ".into()).await.unwrap();
        ask(&writes, push.clone(), "sunny").await
    };
    let (first, pushed) = tokio::join!(waits, pushes);
    assert_eq!(pushed, json!({ "chunks": 2 }));
    assert_eq!(
        (&first["from"], &first["chunks"][0]),
        (&json!(0), &json!("it is "))
    );
    let finished = ask(&writes, named(&opened, "finish"), "").await;
    assert_eq!(finished, json!({ "chunks": 2, "state": "complete" }));
    let rest = ask(&reads, read, r#"{"from":1}"#).await;
    let expected = json!({ "from": 1, "next": 2, "chunks": ["sunny"], "end": "complete" });
    assert_eq!(rest, expected);
    for (offset, end, payload) in [
        ("0", None, "it is "),
        ("1", None, "sunny"),
        ("2", Some("complete"), ""),
    ] {
        let message = timeout(DEADLINE, live.next()).await.unwrap().unwrap();
        let headers = message.headers.unwrap();
        let header = |name: &str| headers.get(name).map(|value| value.as_str());
        assert_eq!(header("Tidings-Stream-Offset"), Some(offset));
        assert_eq!(header("Tidings-Stream-End"), end);
        assert_eq!(message.payload, payload);
    }

    // Unknown streams are an error, and so is writing to
    // a finished stream or to that of another client.
    for (client, subject) in [
        (&reads, push.clone()),
        (&writes, push),
        (&reads, "$TIDINGS.stream.none".to_owned()),
        (&reads, format!("$TIDINGS.stream.{id}9")),
    ] {
        let answer = ask(client, subject.clone(), "").await;
        assert!(answer["error"].is_string(), "{subject}: {answer}");
    }
    let odd = ask(&reads, format!("$TIDINGS.stream.{id}"), r#"{"wait":"2h"}"#).await;
    assert!(odd["error"].is_string(), "{odd}");
}

#[tokio::test]
async fn the_streams_of_a_client_that_is_gone_have_aborted() {
    let gateway = start().await;
    let reads = async_nats::connect(format!("nats://{}", gateway.addr))
        .await
        .unwrap();
    let mut writes = gateway.client(QUIET).await;
    writes
        .send("SUB r 1\r\nPUB $TIDINGS.stream.open r 0\r\n\r\n")
        .await;
    writes.line().await;
    let opened: Value = serde_json::from_str(&writes.line().await).unwrap();
    let (id, fail) = (&opened["stream"], opened["fail"].as_str().unwrap());
    let read = format!("$TIDINGS.stream.{}", id.as_str().unwrap());
    let request = reads.request(read.clone(), "".into());
    let gone = async { drop(writes) };
    let (answer, ()) = tokio::join!(request, gone);
    let answer: Value = serde_json::from_slice(&answer.unwrap().payload).unwrap();
    let aborted = json!({ "from": 0, "next": 0, "chunks": [], "end": "aborted" });
    assert_eq!(answer, aborted);

    let mut another = gateway.client(QUIET).await;
    let late = format!("SUB r 1\r\nPUB {fail} r 0\r\n\r\n");
    another.send(late).await;
    another.line().await;
    assert!(another.line().await.contains("error"));
}
