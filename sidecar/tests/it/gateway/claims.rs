//! Claims, and reading a kept message.

use super::*;
use crate::http_claims::skip_seconds;

/// Reads the next notice, and answers no PING.
async fn notice(client: &mut Client) -> Value {
    while !client.line().await.starts_with("MSG $TIDINGS.claim ") {}
    serde_json::from_str(&client.line().await).unwrap()
}

#[tokio::test]
async fn silent_holder_loses_its_claim_and_a_closed_connection_releases_it() {
    let gateway = start().await;
    let mut silent = gateway.client(QUIET).await;
    silent.send("SUB $TIDINGS.claim.ttl=2s.planner 1\r\n").await;
    assert_eq!(notice(&mut silent).await["event"], "held");
    let mut standby = gateway.client(QUIET).await;
    standby
        .send("SUB $TIDINGS.claim.ttl=1h.planner 1\r\n")
        .await;
    assert_eq!(notice(&mut standby).await["event"], "held");
    let lines = silent.ask("").await.concat();
    assert!(
        lines.contains(r#""event":"lost","code":"expired""#),
        "{lines}"
    );

    silent
        .send("PUB planner 2\r\nhi\r\nUNSUB 1\r\nSUB $TIDINGS.claim.ttl=1h.planner 1\r\n")
        .await;
    standby.expect(&["MSG planner 1 2", "hi"]).await;
    drop(standby);
    assert_eq!(notice(&mut silent).await["event"], "held");
}

#[tokio::test]
async fn blocked_holder_without_a_ttl_keeps_its_connection_and_its_claim() {
    let mut config = Config::default();
    config.gateway.ping_interval = Time::of_ms::<3_000>();
    config.gateway.operation_timeout = Time::of_ms::<3_000>();
    config.gateway.mailbox.messages_max = Count::of::<10>();
    let gateway = start_with(config).await;
    let mut holder = gateway.client(QUIET).await;
    holder
        .send("SUB $TIDINGS.gaps g\r\nSUB $TIDINGS.claim.planner 1\r\n")
        .await;
    assert_eq!(notice(&mut holder).await["event"], "held");
    holder
        .send("SUB $TIDINGS.claim.ttl=5s.other 2\r\nPUB half 2\r\nh")
        .await;
    assert_eq!(notice(&mut holder).await["event"], "held");
    let (rival, _inbox) = gateway.node.session(SessionOptions::default()).unwrap();
    let message = Message::new("planner".parse().unwrap(), "x");
    for _ in 0..100 {
        rival.broadcast(message.clone()).unwrap();
    }
    skip_seconds(20).await;

    holder.send("i\r\nPING\r\n").await;
    let mut lines = vec![holder.line().await];
    while !lines.contains(&"PONG".into()) {
        lines.push(holder.line().await);
    }
    assert!(lines.concat().contains(r#""event":"missed""#), "{lines:?}");
    let notices = lines
        .iter()
        .filter_map(|line| line.strip_prefix("MSG $TIDINGS.claim "));
    assert!(notices.map(|rest| &rest[..1]).eq(["2"]), "{lines:?}");
    drop(holder);
    let following = timeout(DEADLINE, rival.claim(&message.topic)).await;
    assert!(following.unwrap().is_ok());
}

#[tokio::test]
async fn refused_claim_names_its_cause() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client.send("SUB $TIDINGS.claim.ttl=1h.planner 1\r\n").await;
    notice(&mut client).await;
    for (request, cause) in [
        ("wait=false.planner", "held by quiet"),
        ("wait=false,min_nodes=2.other", "needs 2 nodes"),
        ("ttl=1.5s.other", "such as 1500ms"),
        ("tll=5s.other", "not a setting"),
        ("files.*", "is a pattern"),
        ("other workers", "queue group"),
        ("$TIDINGS.claim", "cannot be claimed"),
    ] {
        client
            .send(format!("UNSUB 2\r\nSUB $TIDINGS.claim.{request} 2\r\n"))
            .await;
        let refusal = notice(&mut client).await;
        assert_eq!(refusal["event"], "refused");
        assert!(
            refusal["error"].as_str().unwrap().contains(cause),
            "{refusal}"
        );
    }
}

#[tokio::test]
async fn holder_keeps_its_claim_while_a_slow_subscriber_holds_it_back() {
    let mut config = Config::default();
    config.node.limits.publish_wait_max = Time::of_ms::<60_000>();
    let gateway = start_with(config).await;
    let mut options = SessionOptions::default();
    options.mailbox.messages_max = Count::of::<200>();
    let (slow, mut inbox) = gateway.node.session(options).unwrap();
    slow.subscribe(&"news".parse().unwrap()).unwrap();
    let mut holder = gateway.client(QUIET).await;
    holder.send("SUB $TIDINGS.claim.ttl=3s.planner 1\r\n").await;
    notice(&mut holder).await;
    holder.send("PUB news 0\r\n\r\n".repeat(4_000)).await;
    let reading = async {
        while inbox.recv().await.is_ok() {
            sleep(Duration::from_millis(3)).await;
        }
    };
    let mut extended_ms = 0;
    let extending = async {
        while extended_ms <= 3_000 {
            let notice = notice(&mut holder).await;
            assert_eq!(notice["event"], "extended");
            extended_ms += notice["ms"].as_u64().unwrap();
        }
    };
    tokio::select! {
    () = reading => panic!("the subscriber was cut off"),
    () = extending => {}
    }
}

/// Returns the headers and the payload of the answer.
async fn get(client: &mut Client) -> String {
    let headers = client
        .ask("PUB $TIDINGS.get.weather _INBOX.1 0\r\n\r\n")
        .await;
    [headers, client.until("PONG").await].concat().concat()
}

#[tokio::test]
async fn get_answers_with_the_kept_message_or_says_that_there_is_none() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB _INBOX.1 1\r\n").await;
    assert!(get(&mut client).await.contains("Tidings-Refused: unknown"));
    let headers = "NATS/1.0\r\nTidings-Keep: true\r\nTidings-Refused: unknown\r\n\r\n";
    client
        .tell(format!(
            "HPUB weather {} {}\r\n{headers}sunny\r\n",
            headers.len(),
            headers.len() + 5
        ))
        .await;
    let answer = get(&mut client).await;
    assert!(
        answer.contains("Tidings-Age") && answer.contains("sunny"),
        "{answer}"
    );
    assert!(!answer.contains("Tidings-Refused"), "{answer}");
}
