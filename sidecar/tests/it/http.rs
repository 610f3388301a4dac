//! HTTP as scripts, browsers and Prometheus use it.

use std::assert_matches;
use std::net::SocketAddr;

use serde_json::{Value, json};
use tidings::config::Count;
use tidings::streams::{Followed, StreamEnd, StreamId, StreamOptions};
use tidings::{AgentName, Config, Message, Metadata, Node, Pattern, SessionOptions, Topic};
use tidings_servers::gateway::Clients;
use tidings_servers::{GatewayConfig, HttpConfig, http};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::DEADLINE;

/// A node that serves HTTP.
pub(crate) struct HttpServer {
    pub(crate) node: Node,
    pub(crate) addr: SocketAddr,
}

impl HttpServer {
    pub(crate) async fn start() -> Self {
        Self::start_with(Config::default(), HttpConfig::default()).await
    }

    pub(crate) async fn start_with(config: Config, http: HttpConfig) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let config = Config {
            name: Some("n1".parse().unwrap()),
            ..config
        };
        let node = Node::start(config, None).await.unwrap();
        let clients = Clients::new(&node, GatewayConfig::default(), None);
        http::serve(&node, listener, http, &clients, None);
        Self { node, addr }
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, String) {
        let response = crate::http_get(format!("http://{}{path}", self.addr))
            .await
            .unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }

    /// Sends these bytes, and returns the answer up to the end of the connection.
    async fn answer(&self, request: &str) -> String {
        let mut stream = self.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        let read = stream.read_to_string(&mut answer);
        timeout(DEADLINE, read).await.expect("an end").unwrap();
        answer
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.addr).await.unwrap()
    }

    async fn json(&self, path: &str) -> (u16, Value) {
        let (status, text) = self.get(path).await;
        (status, serde_json::from_str(&text).unwrap())
    }
}

#[tokio::test]
async fn the_view_is_served_as_json() {
    let server = HttpServer::start().await;
    let incarnation = server.node.incarnation();
    let nodes = json!([{
        "node": "n1", "incarnation": incarnation, "addr": null, "live": true, "self": true,
        "clients": [], "draining": false, "link": null,
    }]);
    assert_eq!(server.json("/v1/nodes").await, (200, nodes));
    assert_eq!(server.json("/v1/topics").await, (200, json!([])));

    let agent = AgentName::nearest("planner");
    let options = SessionOptions {
        agent,
        ..SessionOptions::default()
    };
    let (session, _inbox) = server.node.session(options).unwrap();
    let weather = session
        .subscribe(&Pattern::parse("resource:weather:sf").unwrap())
        .unwrap();
    let wild = session.subscribe(&Pattern::parse("kb.>").unwrap()).unwrap();
    let topics = json!([
        { "scope": "default", "topic": "kb.>", "members": 1, "local": 1 },
        { "scope": "default", "topic": "resource:weather:sf", "members": 1, "local": 1 },
    ]);
    assert_eq!(server.json("/v1/topics").await, (200, topics));
    let is = |member: &dyn ToString| {
        let member = member.to_string();
        (
            200,
            json!([{ "node": "n1", "member": member, "agent": "planner", "metadata": {}, "queue": null }]),
        )
    };
    let members = server.json("/v1/topics/resource:weather:sf/members").await;
    assert_eq!(members, is(&weather));
    let does = Metadata::parse(r#"{"does": "forecasts"}"#).unwrap();
    session.update(weather, does).unwrap();
    let (_, members) = server.json("/v1/topics/resource:weather:sf/members").await;
    assert_eq!(members[0]["metadata"], json!({ "does": "forecasts" }));
    session.update(weather, Metadata::default()).unwrap();
    let members = server
        .json("/v1/topics/resource%3Aweather%3Asf/members?scope=default")
        .await;
    assert_eq!(members, is(&weather));
    assert_eq!(server.json("/v1/topics/kb.%3E/members").await, is(&wild));
    // Subscribers of a matching pattern receive messages on this topic.
    assert_eq!(
        server.json("/v1/topics/kb.updates/members").await,
        is(&wild)
    );
    let elsewhere = server
        .json("/v1/topics/kb.updates/members?scope=other")
        .await;
    assert_eq!(elsewhere, (200, json!([])));
    assert_eq!(
        server.json("/v1/topics/unknown/members").await,
        (200, json!([]))
    );
}

#[tokio::test]
async fn failed_http_request_gets_a_reason() {
    let server = HttpServer::start().await;
    for (path, expected) in [
        ("/v1/topics/a..b/members", 400),
        ("/v1/topics/a%20b/members", 400),
        ("/v1/topics/%FF/members", 400),
        ("/v1/topics/a/members?scope=", 400),
        ("/v1/topics/a..b/explain", 400),
        ("/v1/topics/a/explain?scope=", 400),
        ("/v1/topics/a/explain?timeout=1h", 400),
        ("/v1/topics/a..b", 400),
        ("/v1/overview?scope=", 400),
        ("/page/nothing.js", 404),
    ] {
        let (status, body) = server.json(path).await;
        assert_eq!(status, expected, "{path}: {body}");
        assert!(
            body["error"]
                .as_str()
                .is_some_and(|error| !error.is_empty()),
            "{path}: {body}"
        );
    }
    let url = format!("http://{}/v1/nodes", server.addr);
    let response = crate::http_client().post(url).send().await.unwrap();
    assert_eq!(response.status().as_u16(), 405);
}

#[tokio::test]
async fn node_without_seeds_is_ready() {
    let server = HttpServer::start().await;
    assert_eq!(server.get("/livez").await.0, 200);
    assert_eq!(server.get("/readyz").await.0, 200);
}

#[tokio::test]
async fn metrics_count_delivered_and_lost_messages() {
    let server = HttpServer::start().await;
    let (session, mut inbox) = server.node.session(SessionOptions::default()).unwrap();
    session
        .subscribe(&Pattern::parse("secret.topic").unwrap())
        .unwrap();
    let topic = Topic::parse("secret.topic").unwrap();
    for _ in 0..3 {
        session.broadcast(Message::new(topic.clone(), "x")).unwrap();
    }
    inbox.recv().await.unwrap();
    let url = format!("http://{}/metrics", server.addr);
    let response = crate::http_get(&url).await.unwrap();
    let text = response.text().await.unwrap();
    for line in [
        "tidings_broadcasts_total 3",
        r#"tidings_messages_sent_total{to="local"} 3"#,
        "tidings_messages_delivered_total 1",
        "tidings_broadcast_duration_seconds_count 3",
        "tidings_broadcast_subscribers_count 3",
        "tidings_sessions 1",
        "tidings_members 1",
        "tidings_topics 1",
        "tidings_peers 0",
        "tidings_links 0",
        r#"tidings_messages_dropped_total{reason="session_ended"} 0"#,
        r#"tidings_messages_dropped_total{reason="outbound_full"} 0"#,
        r#"tidings_gossip_messages_total{direction="in"} 0"#,
    ] {
        assert!(text.lines().any(|own| own == line), "no {line} in\n{text}");
    }
    assert!(text.contains("tidings_start_time_seconds "));
    assert!(!text.contains("secret"), "a topic became a label");
    // The format allows only one description of each family.
    let mut described: Vec<_> = text
        .lines()
        .filter(|line| line.starts_with("# TYPE"))
        .collect();
    let families = described.len();
    described.sort_unstable();
    described.dedup();
    assert_eq!(described.len(), families);

    drop((session, inbox));
    let text = crate::http_get(&url).await.unwrap().text().await.unwrap();
    let lost = r#"tidings_messages_dropped_total{reason="session_ended"} 2"#;
    assert!(
        text.lines().any(|line| line == lost),
        "no {lost} in\n{text}"
    );
}

#[tokio::test]
async fn long_lists_have_pages_with_links_to_the_next() {
    let server = HttpServer::start().await;
    let (session, _inbox) = server.node.session(SessionOptions::default()).unwrap();
    let mut expected = Vec::new();
    for number in 0..25 {
        let topic = format!("t/{number:02}.>");
        session.subscribe(&Pattern::parse(&topic).unwrap()).unwrap();
        expected.push(topic);
    }
    let mut members: Vec<_> = (0..25)
        .map(|_| session.subscribe(&Pattern::parse("a?b").unwrap()).unwrap())
        .map(|member| member.to_string())
        .collect();
    members.sort();
    expected.insert(0, "a?b".into());

    let pages = async |first: &str, key: &str| {
        let (mut path, mut sizes, mut seen) = (first.to_owned(), Vec::new(), Vec::new());
        loop {
            let response = crate::http_get(format!("http://{}{path}", server.addr)).await;
            let response = response.unwrap();
            assert_eq!(response.headers()["content-type"], "application/json");
            let link = response.headers().get("link").cloned();
            let page: Vec<Value> = response.json().await.unwrap();
            sizes.push(page.len());
            let name = |item: &Value| item[key].as_str().unwrap().to_owned();
            seen.extend(page.iter().map(name));
            let Some(link) = link else {
                return (sizes, seen);
            };
            let (next, relation) = link.to_str().unwrap().split_once('>').unwrap();
            assert_eq!(relation, "; rel=\"next\"");
            path = next.strip_prefix('<').unwrap().to_owned();
        }
    };
    let (sizes, topics) = pages("/v1/topics?limit=10", "topic").await;
    assert_eq!((sizes, topics), (vec![10, 10, 6], expected.clone()));
    assert_eq!(pages("/v1/topics", "topic").await, (vec![26], expected));
    let path = "/v1/topics/a%3Fb/members?limit=5";
    let (sizes, seen) = pages(path, "member").await;
    assert_eq!((sizes, seen), (vec![5; 5], members));
    for wrong in ["limit=0", "limit=10001", "limit=x", "after=x"] {
        assert_eq!(
            server.json(&format!("/v1/topics?{wrong}")).await.0,
            400,
            "{wrong}"
        );
    }
}

#[tokio::test]
async fn web_pages_of_other_sites_get_nothing() {
    let server = HttpServer::start_with(
        Config::default(),
        HttpConfig {
            http_hosts: vec!["node.internal".into()],
            ..HttpConfig::default()
        },
    )
    .await;
    let status = async |headers: &str| {
        let request = format!("GET /v1/nodes HTTP/1.1\r\n{headers}connection: close\r\n\r\n");
        let answer = server.answer(&request).await;
        let is_told = answer.contains("incarnation");
        (answer[9..12].to_owned(), is_told)
    };
    let own_name = format!("node.internal:{}", server.addr.port());
    for good in ["localhost", "127.0.0.1:8222", &own_name] {
        let told = status(&format!("host: {good}\r\n")).await;
        assert_eq!(told, ("200".into(), true), "{good}");
    }
    for forwarded in [
        "host: node.internal",
        "host: localhost\r\nx-forwarded-for: 10.0.0.7",
    ] {
        let told = status(&format!("{forwarded}\r\n")).await;
        assert_eq!(told, ("403".into(), false), "{forwarded}");
    }
    let told = status("host: evil.example\r\n").await;
    assert_eq!(told, ("421".into(), false));
    let told = status("host: localhost\r\nsec-fetch-site: cross-site\r\n").await;
    assert_eq!(told, ("403".into(), false));
}

#[tokio::test]
async fn silent_http_connections_block_nobody() {
    let server = HttpServer::start_with(
        Config::default(),
        HttpConfig {
            http_connections_max: Count::of::<4>(),
            ..HttpConfig::default()
        },
    )
    .await;
    let mut silent = Vec::new();
    for number in 0..20 {
        let mut stream = server.connect().await;
        if number % 2 == 0 {
            stream
                .write_all(b"GET /livez HTTP/1.1\r\nhost: loc")
                .await
                .unwrap();
        }
        silent.push(stream);
    }
    for _ in 0..10 {
        assert_eq!(server.get("/livez").await.0, 200);
    }
    // The oldest connection made room.
    let mut rest = Vec::new();
    let read = silent[0].read_to_end(&mut rest);
    let _ = timeout(DEADLINE, read).await.expect("it has been closed");
    assert!(rest.is_empty());
}

#[tokio::test]
async fn incomplete_http_request_is_closed() {
    let server = HttpServer::start().await;
    let mut half = server.connect().await;
    half.write_all(b"GET /livez HTTP/1.1\r\nhost: loc")
        .await
        .unwrap();
    let mut silent = server.connect().await;
    let mut idle = server.connect().await;
    idle.write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
        .await
        .unwrap();
    for stream in [&mut half, &mut silent, &mut idle] {
        let mut rest = Vec::new();
        timeout(DEADLINE, stream.read_to_end(&mut rest))
            .await
            .expect("an end")
            .unwrap();
    }
}

#[tokio::test]
async fn topic_description_is_set_and_shown() {
    let server = HttpServer::start().await;
    let client = crate::http_client();
    let put = async |path: &str, body: Value| {
        let url = format!("http://{}{path}", server.addr);
        let answer = client.put(url).json(&body).send().await.unwrap();
        (answer.status().as_u16(), answer.json().await.unwrap())
    };
    let (_, before) = server.json("/v1/topics/kb.updates").await;
    let empty = json!({ "scope": "default", "topic": "kb.updates", "members": 0, "local": 0 });
    assert_eq!(before, empty);

    let told = json!({ "description": "pages that changed", "owner": "kb" });
    let (status, answer): (_, Value) = put("/v1/topics/kb.updates", told).await;
    assert_eq!(status, 200, "{answer}");
    assert_eq!(answer["info"]["owner"], "kb");
    assert_eq!(answer["info"]["set_on"], "n1");
    assert_eq!(
        server.json("/v1/topics/kb.updates").await,
        (200, answer.clone())
    );
    let described = server.json("/v1/topics?described=true").await;
    assert_eq!(described, (200, json!([answer])));
    assert_eq!(
        server.json("/v1/topics").await,
        (200, json!([])),
        "it has no members"
    );
    let elsewhere = server.json("/v1/topics/kb.updates?scope=other").await;
    assert_eq!(elsewhere.1["info"], Value::Null);

    // An invalid request is refused and changes nothing.
    for (path, body, problem) in [
        ("/v1/topics/kb.*", json!({}), "wildcard"),
        ("/v1/topics/kb", json!({ "owners": "x" }), "unknown field"),
        (
            "/v1/topics/kb",
            json!({ "owner": "a\nb" }),
            "the owner of a topic",
        ),
        (
            "/v1/topics/kb",
            json!({ "owner": "x".repeat(300) }),
            "1 to 256 bytes",
        ),
        (
            "/v1/topics/kb",
            json!({ "owner": "x".repeat(70_000) }),
            "length limit",
        ),
    ] {
        let (status, answer) = put(path, body).await;
        assert!((400..500).contains(&status), "{status} {answer}");
        let error = answer["error"].as_str().unwrap();
        assert!(error.contains(problem), "{error}");
    }
    let (_, answer) = put("/v1/topics/kb.updates", json!({})).await;
    assert_eq!(answer, empty, "what is not given is told no more");
    assert_eq!(server.json("/v1/topics?described=true").await.1, json!([]));
}

/// Reads from a connection until this text arrives. Returns everything that was read.
pub(crate) async fn read_until(stream: &mut TcpStream, text: &str) -> String {
    let mut read = Vec::new();
    let reading = async {
        while !String::from_utf8_lossy(&read).contains(text) {
            assert_ne!(stream.read_buf(&mut read).await.unwrap(), 0, "it ended");
        }
    };
    let read_all = timeout(DEADLINE, reading).await;
    let read = String::from_utf8_lossy(&read).into_owned();
    read_all.unwrap_or_else(|_| panic!("no {text:?} in {read:?}"));
    read
}

#[tokio::test]
async fn browser_resumes_a_stream_of_events() {
    let server = HttpServer::start().await;
    let (session, _inbox) = server.node.session(SessionOptions::default()).unwrap();
    let mut writer = session.stream(StreamOptions::default()).unwrap();
    writer.push("it is\n").unwrap();
    let id = writer.id().to_string();
    let path = format!("/v1/streams/{id}");
    let mut early = server.connect().await;
    let ask = |path: &str, headers: &str| {
        format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n")
    };
    early.write_all(ask(&path, "").as_bytes()).await.unwrap();
    let first = read_until(&mut early, "id: 1\n\n").await;
    assert!(first.contains("content-type: text/event-stream"), "{first}");
    assert!(first.contains("data: it is\ndata: \nid: 1\n\n"), "{first}");
    writer.push("sunny").unwrap();
    read_until(&mut early, "data: sunny\nid: 2\n\n").await;
    writer.fail("enough");
    let end = r#"data: {"error":"enough","offset":2,"state":"failed"}"#;
    read_until(&mut early, end).await;

    let rest = format!("data: sunny\nid: 2\n\nevent: end\n{end}\nid: end\n\n");
    let late = server.answer(&ask(&path, "last-event-id: 1\r\n")).await;
    let whole = format!("data: it is\ndata: \nid: 1\n\n{rest}");
    assert_eq!(server.get(&path).await, (200, whole));
    assert!(late.contains("sunny") && !late.contains("it is"), "{late}");
    assert_eq!(server.get(&format!("{path}?from=1")).await, (200, rest));
    let again = ask(&path, "connection: close\r\nlast-event-id: end\r\n");
    let again = server.answer(&again).await;
    assert!(again.starts_with("HTTP/1.1 204"), "it comes no more");
    for (path, status) in [
        ("/v1/streams/n1".to_owned(), 400),
        (format!("{path}0"), 404),
        (format!("{path}?scope=other"), 404),
        (format!("{path}?from=x"), 400),
    ] {
        assert_eq!(server.get(&path).await.0, status, "{path}");
    }
}

#[tokio::test]
async fn http_writer_that_waits_for_its_reader_fails_without_one() {
    let server = HttpServer::start().await;
    // The last bytes find no room, so the node reads the whole body before it answers.
    let full = "x".repeat(4 << 20);
    for (time, body, expected) in [
        ("soon", "", "HTTP/1.1 400"),
        ("1ms", &full, r#""state":"failed""#),
    ] {
        let mut caller = server.connect().await;
        let head = format!(
            "POST /v1/streams?wait_for_reader={time} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n",
            body.len() + 1
        );
        // An incomplete character becomes a chunk of its own.
        caller
            .write_all(&[head.as_bytes(), body.as_bytes(), b"\xe2"].concat())
            .await
            .unwrap();
        read_until(&mut caller, expected).await;
    }
}

#[tokio::test]
async fn http_body_is_streamed_and_an_incomplete_one_aborts() {
    let server = HttpServer::start().await;
    let (session, _inbox) = server.node.session(SessionOptions::default()).unwrap();
    for is_whole in [true, false] {
        let mut caller = server.connect().await;
        let head =
            "POST /v1/streams HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n";
        caller.write_all(head.as_bytes()).await.unwrap();
        let answer = read_until(&mut caller, "\r\n\r\n").await;
        assert!(answer.starts_with("HTTP/1.1 201"), "{answer}");
        let named = answer
            .lines()
            .find_map(|l| l.strip_prefix("tidings-stream: "));
        let id = StreamId::parse(named.unwrap()).unwrap();
        assert!(answer.contains(&format!("location: /v1/streams/{id}")));
        let mut following = session.follow(&id, 0).unwrap();
        // The second part ends within a character, so the node waits for the rest of it.
        let parts: [(&[u8], &str); 3] = [
            (b"3\r\nit \r\n", "it "),
            (b"4\r\nis\xe2\x82\r\n", "is"),
            (b"1\r\n\xac\r\n", "\u{20ac}"),
        ];
        for (part, expected) in parts {
            caller.write_all(part).await.unwrap();
            let next = timeout(DEADLINE, following.next()).await.unwrap().unwrap();
            assert_matches!(&next, Followed::Chunk { bytes, .. } if bytes == expected);
        }
        if is_whole {
            caller.write_all(b"0\r\n\r\n").await.unwrap();
            let told = format!(r#"{{"chunks":3,"state":"complete","stream":"{id}"}}"#);
            read_until(&mut caller, &told).await;
        }
        drop(caller);
        let end = timeout(DEADLINE, following.next()).await.unwrap().unwrap();
        let expected = if is_whole {
            StreamEnd::Complete
        } else {
            StreamEnd::Aborted
        };
        assert_eq!(end, Followed::End(expected));
    }
}
