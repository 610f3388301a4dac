//! Publishing and watching over HTTP.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tidings::config::{Count, Limits, MailboxConfig, Overflow};
use tidings::{Config, Delivery, Inbox, Metadata, Pattern, Scope, Session, SessionOptions};
use tidings_servers::HttpConfig;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::DEADLINE;
use crate::http::HttpServer;

impl HttpServer {
    /// Opens a session in this scope that subscribes to these patterns.
    fn subscriber(&self, scope: &str, patterns: &[&str]) -> (Session, Inbox) {
        let options = SessionOptions {
            scope: scope.parse().unwrap(),
            ..SessionOptions::default()
        };
        let (session, inbox) = self.node.session(options).unwrap();
        for pattern in patterns {
            session.subscribe(&pattern.parse().unwrap()).unwrap();
        }
        (session, inbox)
    }

    async fn post(&self, path: &str, headers: &[(&str, &str)], body: &str) -> (u16, Value) {
        let mut request = crate::http_client().post(format!("http://{}{path}", self.addr));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = request.body(body.to_owned()).send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }

    async fn watch(&self, query: &str) -> Events {
        let url = format!("http://{}/v1/watch{query}", self.addr);
        let answer = crate::http_get(url).await.unwrap();
        assert_eq!(answer.status().as_u16(), 200);
        assert_eq!(answer.headers()["content-type"], "text/event-stream");
        Events {
            answer,
            text: String::new(),
        }
    }
}

struct Events {
    answer: reqwest::Response,
    text: String,
}

impl Events {
    /// Returns the data of the next event, or `None` at the end.
    async fn next(&mut self) -> Option<Value> {
        timeout(DEADLINE, self.wait()).await.expect("an event")
    }

    async fn wait(&mut self) -> Option<Value> {
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let event = event.to_owned();
                self.text = rest.to_owned();
                let Some(lines) = event.strip_prefix("event: ") else {
                    assert_eq!(event, ":", "a comment");
                    continue;
                };
                let (name, data) = lines.split_once("\ndata: ").unwrap();
                let data: Value = serde_json::from_str(data).unwrap();
                assert_eq!(data["event"], name);
                return Some(data);
            }
            let more = self.answer.chunk().await.unwrap();
            self.text += std::str::from_utf8(&more?).unwrap();
        }
    }

    /// Returns the topics of all members in the snapshot, from all its parts.
    async fn snapshot(&mut self) -> Vec<String> {
        let mut topics = Vec::new();
        loop {
            let part = self.next().await.unwrap();
            assert_eq!(part["event"], "snapshot", "{part}");
            for member in part["members"].as_array().unwrap() {
                topics.push(member["topic"].as_str().unwrap().to_owned());
            }
            if part["more"] == false {
                topics.sort();
                return topics;
            }
        }
    }

    /// Returns the name and the topic of the next change.
    async fn change(&mut self) -> (String, String) {
        let event = self.next().await.unwrap();
        let text = |field: &str| event[field].as_str().unwrap_or_default().to_owned();
        (text("event"), text("topic"))
    }
}

async fn payload(inbox: &mut Inbox) -> String {
    match timeout(DEADLINE, inbox.recv()).await.unwrap().unwrap() {
        Delivery::Message { message, .. } => String::from_utf8(message.payload.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    }
}

fn change(event: &str, topic: &str) -> (String, String) {
    (event.to_owned(), topic.to_owned())
}

#[tokio::test]
async fn http_post_publishes_and_reports_the_recipients() {
    let server = HttpServer::start().await;
    let (_session, mut inbox) = server.subscriber("default", &["a", "*"]);
    let (_other, mut elsewhere) = server.subscriber("staging", &["a"]);
    let (status, receipt) = server.post("/v1/topics/a", &[], r#"{"c":18}"#).await;
    assert_eq!(
        (status, receipt),
        (
            200,
            json!({ "local": 2, "nodes": 0, "held": 0, "dropped": 0 })
        )
    );
    assert_eq!(payload(&mut inbox).await, r#"{"c":18}"#);
    assert_eq!(payload(&mut inbox).await, r#"{"c":18}"#);

    let staging = server
        .post("/v1/topics/a?scope=staging", &[], "there")
        .await;
    assert_eq!(staging.1["local"], 1);
    assert_eq!(payload(&mut elsewhere).await, "there");

    let kinds = [("content-type", "text/plain"), ("tidings-trace", "7")];
    server.post("/v1/topics/a?reach=local", &kinds, "").await;
    let Delivery::Message { message, .. } = inbox.recv().await.unwrap() else {
        panic!("no message");
    };
    assert_eq!(message.headers.get("Content-Type"), Some("text/plain"));
    assert_eq!(message.headers.get("Tidings-Trace"), Some("7"));
    assert!(message.payload.is_empty());

    let nobody = server.post("/v1/topics/nobody.here", &[], "x").await;
    assert_eq!(
        nobody,
        (
            200,
            json!({ "local": 0, "nodes": 0, "held": 0, "dropped": 0 })
        )
    );
    let own = server.post("/v1/topics/a?node=n1", &[], "direct").await;
    assert_eq!(own.1["local"], 2);
}

#[tokio::test]
async fn http_post_can_name_a_member_or_get_the_outcome_for_each() {
    let server = HttpServer::start().await;
    let (_one, mut first) = server.subscriber("default", &["a"]);
    let (_other, mut second) = server.subscriber("default", &["a"]);
    let members = server
        .node
        .members(&Scope::default(), &"a".parse().unwrap());
    let ids: Vec<_> = members.iter().map(|one| one.member.to_string()).collect();
    for (id, text) in ids.iter().zip(["one", "two"]) {
        let path = format!("/v1/topics/a?member={id}");
        let (status, receipt) = server.post(&path, &[], text).await;
        assert_eq!((status, &receipt["local"]), (200, &json!(1)));
    }
    let (status, answer) = server.post("/v1/topics/a?assured=5s", &[], "all").await;
    assert_eq!((status, &answer["complete"]), (200, &json!(true)));
    let outcomes = answer["members"].as_array().unwrap();
    let mut told: Vec<_> = outcomes
        .iter()
        .map(|one| one["member"].as_str().unwrap())
        .collect();
    told.sort_unstable();
    assert_eq!(told, ids);
    assert!(outcomes.iter().all(|one| one["outcome"] == "taken"));
    let mut heard = Vec::new();
    for inbox in [&mut first, &mut second] {
        heard.push(payload(inbox).await);
        assert_eq!(payload(inbox).await, "all");
    }
    heard.sort_unstable();
    assert_eq!(heard, ["one", "two"], "each of them one");
}

#[tokio::test]
async fn invalid_http_post_is_refused_with_a_reason_and_reaches_nobody() {
    let config = Config {
        limits: Limits {
            payload_bytes_max: Count::of::<100>(),
            ..Limits::default()
        },
        ..Config::default()
    };
    let server = HttpServer::start_with(config, HttpConfig::default()).await;
    let (_session, mut inbox) = server.subscriber("default", &[">"]);
    let long = "x".repeat(101);
    for (path, headers, body, expected) in [
        ("/v1/topics/a", &[][..], &*long, (413, "payload_bytes_max")),
        ("/v1/topics/a.*", &[], "x", (400, "wildcard")),
        ("/v1/topics/a..b", &[], "x", (400, "empty token")),
        (
            "/v1/topics/$TIDINGS.presence.a",
            &[],
            "{}",
            (400, "reserved for the node"),
        ),
        ("/v1/topics/a?scope=a/b", &[], "x", (400, "scope")),
        ("/v1/topics/a?reach=all", &[], "x", (400, "reach")),
        ("/v1/topics/a?node=n7", &[], "x", (404, "n7")),
        (
            "/v1/topics/a?node=n1&reach=local",
            &[],
            "x",
            (400, "only one"),
        ),
        ("/v1/topics/a?member=me", &[], "x", (400, "\"me\"")),
        (
            "/v1/topics/a?member=01b8dac5-b60c-7410-9636-cbfd696b393a",
            &[],
            "x",
            (404, "no member"),
        ),
        ("/v1/topics/a?assured=1h", &[], "x", (400, "1h")),
        (
            "/v1/topics/a?assured=1s&reach=local",
            &[],
            "x",
            (400, "all members"),
        ),
        ("/v1/topics/a", &[("tidings-node", "n7")], "x", (404, "n7")),
        (
            "/v1/topics/a",
            &[("tidings-reach", "x")],
            "x",
            (400, "reach"),
        ),
        // Web pages: of another site, from a file, and one under the node's own name.
        (
            "/v1/topics/a",
            &[("origin", "http://evil")],
            "x",
            (403, "page"),
        ),
        ("/v1/topics/a", &[("origin", "null")], "x", (403, "page")),
        (
            "/v1/topics/a",
            &[("sec-fetch-site", "same-origin")],
            "x",
            (403, "page"),
        ),
    ] {
        let (status, answer) = server.post(path, headers, body).await;
        let reason = answer["error"].as_str().unwrap();
        assert_eq!(status, expected.0, "{path}: {answer}");
        assert!(reason.contains(expected.1), "{path}: {reason}");
    }
    server.post("/v1/topics/a", &[], "last").await;
    assert_eq!(payload(&mut inbox).await, "last", "nothing came before");
}

#[tokio::test]
async fn http_posts_arrive_in_order_and_wait_for_slow_readers() {
    let server = HttpServer::start().await;
    let options = SessionOptions {
        mailbox: MailboxConfig {
            messages_max: Count::of::<8>(),
            overflow: Overflow::DropNewest,
            ..MailboxConfig::default()
        },
        ..SessionOptions::default()
    };
    let (session, mut inbox) = server.node.session(options).unwrap();
    session.subscribe(&"a".parse().unwrap()).unwrap();
    let read = async {
        for number in 0..100 {
            assert_eq!(payload(&mut inbox).await, number.to_string());
            // Slower than the publisher.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let publish = async {
        for number in 0..100 {
            // Each message uses a new connection, as with curl.
            let body = number.to_string();
            let receipt = server.post("/v1/topics/a", &[], &body).await.1;
            assert_eq!(receipt["dropped"], 0, "at {number}");
        }
    };
    tokio::join!(read, publish);
}

#[tokio::test]
async fn a_slow_body_keeps_nobody_out() {
    let http = HttpConfig {
        http_connections_max: Count::of::<4>(),
        ..HttpConfig::default()
    };
    let server = HttpServer::start_with(Config::default(), http).await;
    let mut slow = Vec::new();
    for _ in 0..8 {
        let mut stream = TcpStream::connect(server.addr).await.unwrap();
        let head = "POST /v1/topics/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\nx";
        stream.write_all(head.as_bytes()).await.unwrap();
        slow.push(stream);
    }
    for _ in 0..4 {
        assert_eq!(server.post("/v1/topics/a", &[], "x").await.0, 200);
    }
}

#[tokio::test]
async fn http_watch_sends_a_snapshot_and_then_each_change() {
    let server = HttpServer::start().await;
    let (session, _inbox) = server.subscriber("default", &["kb.updates", "weather.sf", ">"]);
    let (_other, _elsewhere) = server.subscriber("staging", &["kb.updates"]);
    let mut all = server.watch("").await;
    let mut topic = server.watch("?topic=kb.updates").await;
    let mut pattern = server.watch("?topic=weather.*&scope=default").await;
    let mut scope = server.watch("?scope=staging").await;
    let mut nodes = server.watch("?nodes=true").await;
    let everything = [">", "kb.updates", "kb.updates", "weather.sf"];
    assert_eq!(all.snapshot().await, everything);
    assert_eq!(topic.snapshot().await, [">", "kb.updates"]);
    assert_eq!(pattern.snapshot().await, [">", "weather.sf"]);
    assert_eq!(scope.snapshot().await, ["kb.updates"]);
    let first = nodes.next().await.unwrap();
    assert_eq!(first["nodes"][0]["node"], "n1");
    assert_eq!(first["members"], json!([]));

    let joined = session.subscribe(&"weather.ny".parse().unwrap()).unwrap();
    assert_eq!(all.change().await, change("joined", "weather.ny"));
    assert_eq!(pattern.change().await, change("joined", "weather.ny"));
    let metadata = Metadata::parse(r#"{"c":18}"#).unwrap();
    session.update(joined, metadata).unwrap();
    assert_eq!(all.change().await, change("updated", "weather.ny"));
    let updated = pattern.next().await.unwrap();
    assert_eq!(updated["metadata"], json!({ "c": 18 }));
    session.unsubscribe(joined).unwrap();
    assert_eq!(all.change().await, change("left", "weather.ny"));
    let (_late, _inbox) = server.subscriber("staging", &["late"]);
    assert_eq!(scope.change().await, change("joined", "late"));
    session.subscribe(&"kb.>".parse().unwrap()).unwrap();
    assert_eq!(topic.change().await, change("joined", "kb.>"));

    for wrong in ["?topic=a..b", "?scope=", "?nodes=true&topic=a", "?nodes=x"] {
        let url = format!("http://{}/v1/watch{wrong}", server.addr);
        let status = crate::http_get(url).await.unwrap().status();
        assert_eq!(status.as_u16(), 400, "{wrong}");
    }
}

#[tokio::test]
async fn long_snapshot_has_parts_and_misses_no_change() {
    let server = HttpServer::start().await;
    let patterns: Vec<_> = (0..2_500).map(|n| format!("t.{n:04}")).collect();
    let patterns: Vec<_> = patterns.iter().map(String::as_str).collect();
    let (session, _inbox) = server.subscriber("default", &patterns);
    let mut events = server.watch("?topic=t.*").await;
    // Subscribe after the start of the watch and before its snapshot is read.
    session.subscribe(&"t.late".parse().unwrap()).unwrap();
    assert_eq!(events.snapshot().await, patterns);
    assert_eq!(events.change().await, change("joined", "t.late"));
}

#[tokio::test]
async fn watchers_are_not_idle_and_leave_half_of_the_connections_to_others() {
    let http = HttpConfig {
        http_connections_max: Count::of::<8>(),
        ..HttpConfig::default()
    };
    let server = HttpServer::start_with(Config::default(), http).await;
    let mut watchers = Vec::new();
    for _ in 0..4 {
        let mut events = server.watch("").await;
        assert!(events.snapshot().await.is_empty());
        watchers.push(events);
    }
    let url = format!("http://{}/v1/watch", server.addr);
    let refused = crate::http_get(url).await.unwrap();
    assert_eq!(refused.status().as_u16(), 503);
    let mut silent = Vec::new();
    for _ in 0..16 {
        silent.push(TcpStream::connect(server.addr).await.unwrap());
        let answer = crate::http_get(format!("http://{}/livez", server.addr)).await;
        assert_eq!(answer.unwrap().status().as_u16(), 200);
    }
    let (_session, _inbox) = server.subscriber("default", &["a"]);
    for events in &mut watchers {
        assert_eq!(events.change().await, change("joined", "a"));
    }
    // A watcher that disconnects makes room.
    watchers.pop();
    let deadline = Instant::now() + DEADLINE;
    loop {
        let again = crate::http_get(format!("http://{}/v1/watch", server.addr)).await;
        if again.unwrap().status().as_u16() == 200 {
            break;
        }
        assert!(Instant::now() < deadline, "its place is not free again");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn stalled_http_watcher_later_gets_the_net_change() {
    let server = HttpServer::start().await;
    let (session, _inbox) = server.subscriber("default", &["first"]);
    let mut events = server.watch("").await;
    let long = "x".repeat(200);
    let topics: Vec<Pattern> = (0..500)
        .map(|number| format!("{long}.{number}").parse().unwrap())
        .collect();
    // If the node sent each change, that would be some 20 MB, several times what the sockets hold.
    for _ in 0..60 {
        let joined = session.subscribe_many(&topics).into_iter();
        tokio::time::sleep(Duration::from_millis(15)).await;
        session.unsubscribe_many(joined.map(Result::unwrap));
        tokio::time::sleep(Duration::from_millis(15)).await;
    }
    session.subscribe(&"last".parse().unwrap()).unwrap();
    let deadline = Instant::now() + DEADLINE;
    let mut members = BTreeSet::from_iter(events.snapshot().await);
    let mut told = 0;
    while !members.contains("last") {
        let (event, topic) = events.change().await;
        assert!(Instant::now() < deadline, "not told in time: {told} so far");
        let is_change = match &*event {
            "joined" => members.insert(topic),
            "left" => members.remove(&topic),
            _ => false,
        };
        assert!(is_change, "{event}");
        told += 1;
        assert!(told < 36_000, "all of 60,000 changes are kept");
    }
    assert_eq!(members, ["first", "last"].map(String::from).into());
}

#[tokio::test]
async fn a_node_ends_while_somebody_watches_and_publishes() {
    let server = HttpServer::start().await;
    let (_session, _inbox) = server.subscriber("default", &["a"]);
    let mut events = server.watch("").await;
    assert_eq!(events.snapshot().await, ["a"]);
    server.post("/v1/topics/a", &[], "x").await;
    let left = timeout(DEADLINE, server.node.leave());
    let (left, end) = tokio::join!(left, events.next());
    left.expect("it has left");
    assert_eq!(end, None);
}

#[tokio::test]
async fn topics_are_listed_by_scope_in_pages() {
    let server = HttpServer::start().await;
    let (_session, _inbox) = server.subscriber("staging", &["a", "b", "c"]);
    let (_before, _its) = server.subscriber("abc", &["z"]);
    let (_after, _others) = server.subscriber("tz", &["a"]);
    let (mut path, mut seen) = ("/v1/topics?scope=staging&limit=2".to_owned(), Vec::new());
    loop {
        let answer = crate::http_get(format!("http://{}{path}", server.addr)).await;
        let answer = answer.unwrap();
        let next = answer.headers().get("link").cloned();
        let page: Vec<Value> = answer.json().await.unwrap();
        seen.extend(
            page.iter()
                .map(|topic| topic["topic"].as_str().unwrap().to_owned()),
        );
        let Some(next) = next else { break };
        let next = next.to_str().unwrap().split_once('>').unwrap().0;
        path = next.strip_prefix('<').unwrap().to_owned();
    }
    assert_eq!(seen, ["a", "b", "c"]);
}

#[tokio::test]
async fn headers_make_a_message_assured_and_require_members() {
    let server = HttpServer::start().await;
    let headers = [("Tidings-Assured", "50ms"), ("Tidings-Min-Members", "1")];
    let (status, refusal) = server.post("/v1/topics/a", &headers, "").await;
    assert_eq!(status, 404, "{refusal}");
    let _subscriber = server.subscriber("default", &["a"]);
    let (_, outcomes) = server.post("/v1/topics/a", &headers, "").await;
    assert_eq!(outcomes["members"].as_array().map(Vec::len), Some(1));
    let two = "/v1/topics/a?assured=50ms&min_members=2";
    assert_eq!(server.post(two, &[], "").await.0, 404);
}
