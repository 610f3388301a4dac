//! Monitoring data for the tools of NATS.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tidings::config::{Count, MailboxConfig, Overflow};
use tidings::{Config, LocalCluster, Node};
use tidings_servers::auth::{Identities, IdentitiesConfig};
use tidings_servers::gateway::{Clients, Gateway};
use tidings_servers::{GatewayConfig, HttpConfig, http};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::DEADLINE;
use crate::client::Client;
use crate::clock::SteadyClock;

/// A node with a client gateway and HTTP.
struct MonitoredNode {
    node: Node,
    clients: Clients,
    client: SocketAddr,
    http: SocketAddr,
}

impl MonitoredNode {
    async fn start(config: GatewayConfig) -> Self {
        let node = Node::start(Config::default(), None).await.unwrap();
        Self::of(node, config).await
    }

    async fn of(node: Node, config: GatewayConfig) -> Self {
        let listen = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (listener, http) = (listen().await, listen().await);
        let (client, http_addr) = (listener.local_addr().unwrap(), http.local_addr().unwrap());
        let gateway = Gateway::new(&node, config, Some(client)).unwrap();
        gateway.serve(listener);
        let clients = gateway.clients().clone();
        http::serve(&node, http, HttpConfig::default(), &clients, None);
        Self {
            node,
            clients,
            client,
            http: http_addr,
        }
    }

    async fn asked(&self, path: &str) -> (u16, Value) {
        let answer = crate::http_get(format!("http://{}{path}", self.http))
            .await
            .unwrap();
        (answer.status().as_u16(), answer.json().await.unwrap())
    }

    async fn get(&self, path: &str) -> Value {
        let (status, answer) = self.asked(path).await;
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    /// Repeats the request until the answer meets the condition.
    async fn get_until(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let wait = async {
            loop {
                let answer = self.get(path).await;
                if holds(&answer) {
                    return answer;
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(DEADLINE, wait).await.expect("it comes to hold")
    }

    async fn client(&self, name: &str) -> Client {
        let mut client = Client::open(self.client).await;
        client.line().await;
        let connect = format!(
            "CONNECT {{\"verbose\":false,\"name\":\"{name}\",\"lang\":\"rust\",\"version\":\"1.2\"}}\r\n"
        );
        client.tell(&connect).await;
        client
    }
}

fn names(connz: &Value) -> Vec<&str> {
    let connections = connz["connections"].as_array().unwrap().iter();
    connections
        .map(|one| one["name"].as_str().unwrap())
        .collect()
}

#[tokio::test]
async fn connections_are_listed_with_what_they_have_sent_and_got() {
    let monitored = MonitoredNode::start(GatewayConfig::default()).await;
    let mut planner = monitored.client("planner").await;
    let mut reader = monitored.client("reader").await;
    planner.tell("SUB own 1\r\n").await;
    reader
        .tell("SUB news.* 1\r\nSUB other 2\r\nUNSUB 2\r\n")
        .await;
    planner
        .tell("PUB news.a 5\r\nhello\r\nPUB nobody 3\r\nabc\r\n")
        .await;
    assert_eq!(reader.line().await, "MSG news.a 1 5");

    let connz = monitored
        .get_until("/connz", |connz| connz["connections"][1]["out_msgs"] == 1)
        .await;
    assert_eq!(
        (&connz["num_connections"], &connz["total"]),
        (&json!(2), &json!(2))
    );
    assert_eq!(
        (&connz["offset"], &connz["limit"]),
        (&json!(0), &json!(1024))
    );
    let one = &connz["connections"][0];
    for (field, expected) in [
        ("cid", json!(1)),
        ("kind", json!("Client")),
        ("type", json!("nats")),
        ("ip", json!("127.0.0.1")),
        ("name", json!("planner")),
        ("lang", json!("rust")),
        ("version", json!("1.2")),
        ("account", json!("default")),
        ("in_msgs", json!(2)),
        ("in_bytes", json!(8)),
        ("out_msgs", json!(0)),
        ("out_bytes", json!(0)),
        ("pending_bytes", json!(0)),
        ("subscriptions", json!(1)),
    ] {
        assert_eq!(one[field], expected, "{field}");
    }
    assert!(one.get("subscriptions_list").is_none() && one.get("stop").is_none());
    let two = &connz["connections"][1];
    assert_eq!(
        (&two["out_bytes"], &two["subscriptions"]),
        (&json!(5), &json!(1))
    );

    let listed = monitored.get("/connz?subs=1&cid=2").await;
    assert_eq!(
        listed["connections"][0]["subscriptions_list"],
        json!(["news.*"])
    );
    assert_eq!(listed["total"], 1);
    assert_eq!(
        names(&monitored.get("/connz?sort=msgs_to").await),
        ["reader", "planner"]
    );
    assert_eq!(
        names(&monitored.get("/connz?sort=bytes_from").await),
        ["planner", "reader"]
    );
    assert_eq!(
        names(&monitored.get("/connz?offset=1&limit=1").await),
        ["reader"]
    );
    for wrong in ["sort=size", "limit=x", "state=half", "sort=stop", "subs=2"] {
        assert_eq!(
            monitored.asked(&format!("/connz?{wrong}")).await.0,
            400,
            "{wrong}"
        );
    }

    let varz = monitored.get("/varz").await;
    for (field, expected) in [
        ("connections", json!(2)),
        ("total_connections", json!(2)),
        ("in_msgs", json!(2)),
        ("in_bytes", json!(8)),
        ("out_msgs", json!(1)),
        ("out_bytes", json!(5)),
        ("subscriptions", json!(2)),
        ("slow_consumers", json!(0)),
        ("port", json!(monitored.client.port())),
        ("http_port", json!(monitored.http.port())),
        ("max_payload", json!(1 << 20)),
    ] {
        assert_eq!(varz[field], expected, "{field}");
    }
    let subsz = monitored.get("/subsz?subs=1").await;
    assert_eq!(
        (&subsz["num_subscriptions"], &subsz["total"]),
        (&json!(2), &json!(2))
    );
    assert_eq!(subsz["subscriptions_list"][1]["subject"], "news.*");

    drop(reader);
    let gone = monitored
        .get_until("/connz?state=closed", |connz| connz["total"] == 1)
        .await;
    let gone = &gone["connections"][0];
    assert_eq!(
        (&gone["name"], &gone["reason"]),
        (&json!("reader"), &json!("Client Closed"))
    );
    assert!(gone["stop"].is_string() && gone["out_msgs"] == 1);
    assert_eq!(monitored.get("/connz?state=any").await["total"], 2);
    // The totals include clients that have disconnected.
    assert_eq!(monitored.get("/varz").await["out_bytes"], 5);
    drop(planner);
}

#[tokio::test]
async fn slow_consumer_is_disconnected_and_counted_and_others_lose_nothing() {
    let _clock = SteadyClock::start();
    let config = GatewayConfig {
        mailbox: MailboxConfig {
            bytes_max: Count::of::<{ 1 << 20 }>(),
            overflow: Overflow::Disconnect,
            ..MailboxConfig::default()
        },
        ..GatewayConfig::default()
    };
    let monitored = MonitoredNode::start(config).await;
    let mut slow = monitored.client("slow").await;
    slow.tell("SUB news 1\r\n").await;
    let mut neighbour = monitored.client("neighbour").await;
    neighbour.tell("SUB news 1\r\n").await;
    let mut publisher = monitored.client("publisher").await;
    let payload = "x".repeat(100_000);
    let publish = format!("PUB news 100000\r\n{payload}\r\n").repeat(300);
    let mut reading = JoinSet::new();
    reading.spawn(async move {
        for _ in 0..300 {
            assert_eq!(neighbour.line().await, "MSG news 1 100000");
            assert_eq!(neighbour.line().await.len(), 100_000);
        }
        neighbour
    });
    publisher.tell(&publish).await;
    let read = timeout(DEADLINE, reading.join_next()).await.unwrap();
    let _neighbour = read.unwrap().unwrap();
    let gone = monitored
        .get_until("/connz?state=closed", |connz| connz["total"] == 1)
        .await;
    let gone = &gone["connections"][0];
    assert_eq!(gone["name"], "slow");
    assert_eq!(gone["reason"], "Slow Consumer (Pending Bytes)");
    assert_eq!(monitored.get("/varz").await["slow_consumers"], 1);
    assert_eq!(monitored.get("/varz").await["connections"], 2);
    let metrics = crate::http_get(format!("http://{}/metrics", monitored.http))
        .await
        .unwrap();
    let metrics = metrics.text().await.unwrap();
    assert!(
        metrics.contains("\ntidings_slow_consumers_total 1\n"),
        "{metrics}"
    );
    assert!(metrics.contains("\ntidings_clients 2\n"), "{metrics}");
    drop(slow);
}

#[tokio::test]
async fn number_of_listed_connections_is_bounded() {
    let monitored = MonitoredNode::start(GatewayConfig::default()).await;
    for _ in 0..1_030 {
        drop(TcpStream::connect(monitored.client).await.unwrap());
    }
    let closed = monitored
        .get_until("/connz?state=closed", |connz| connz["total"] == 1_000)
        .await;
    assert_eq!(closed["connections"].as_array().unwrap().len(), 1_000);
    monitored
        .get_until("/varz", |varz| {
            varz["connections"] == 0 && varz["total_connections"] == 1_030
        })
        .await;
    let listed = monitored.get("/connz?state=closed&limit=0").await;
    assert_eq!(listed["limit"], 1_024);
}

#[tokio::test]
async fn links_are_listed_as_routes_and_health_ends_when_the_node_drains() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let monitored = MonitoredNode::of(cluster.nodes()[0].clone(), GatewayConfig::default()).await;
    let routez = monitored
        .get_until("/routez", |routez| routez["num_routes"] == 1)
        .await;
    let route = &routez["routes"][0];
    assert_eq!(
        (&route["remote_name"], &route["ip"]),
        (&json!("n2"), &json!("127.0.0.1"))
    );
    assert!(route["did_solicit"].is_boolean() && route["rtt"].is_string());
    assert_eq!(monitored.get("/healthz").await, json!({ "status": "ok" }));

    assert_eq!(monitored.get("/v1/drain").await["draining"], false);
    let url = format!("http://{}/v1/drain", monitored.http);
    let client = crate::http_client();
    let by_page = client
        .post(&url)
        .header("origin", "http://localhost")
        .send();
    assert_eq!(by_page.await.unwrap().status(), 403);
    let asked = client.post(&url).send().await.unwrap();
    assert_eq!(asked.status(), 202);
    timeout(DEADLINE, monitored.clients.drain_asked())
        .await
        .unwrap();
    monitored.clients.drain().await;
    let (status, health) = monitored.asked("/healthz").await;
    assert_eq!((status, &health["status"]), (503, &json!("unavailable")));
    assert_eq!(monitored.asked("/readyz").await.0, 503);
    assert_eq!(monitored.get("/v1/nodes").await[0]["draining"], true);
    monitored.node.leave().await;
}

#[tokio::test]
async fn subscriptions_are_listed_with_what_they_have_received() {
    let monitored = MonitoredNode::start(GatewayConfig::default()).await;
    let mut client = monitored.client("one").await;
    client
        .tell("SUB a.* first\r\nSUB b workers 2\r\nUNSUB 2 9\r\n")
        .await;
    let mut other = monitored.client("two").await;
    other.tell("SUB c 3\r\nPUB a.b 1\r\nx\r\n").await;
    client.expect(&["MSG a.b first 1", "x"]).await;
    let first = json!({ "subject": "a.*", "sid": "first", "msgs": 1, "cid": 1 });
    let second =
        json!({ "subject": "b", "qgroup": "workers", "sid": "2", "msgs": 0, "max": 9, "cid": 1 });
    let connz = monitored.get("/connz?subs=detail").await;
    let one = &connz["connections"][0];
    assert!(one.get("subscriptions_list").is_none());
    let listed = one["subscriptions_list_detail"].as_array().unwrap();
    assert!(
        listed.len() == 2 && listed.contains(&first) && listed.contains(&second),
        "{one}"
    );

    let mut all = Vec::new();
    for offset in 0..4 {
        let subsz = monitored
            .get(&format!("/subsz?subs=1&limit=1&offset={offset}"))
            .await;
        assert_eq!(subsz["total"], 3);
        all.extend(subsz["subscriptions_list"].as_array().unwrap().clone());
    }
    let with_account = |mut subscription: Value| {
        subscription["account"] = "default".into();
        subscription
    };
    let third = json!({ "subject": "c", "sid": "3", "msgs": 0, "cid": 2 });
    assert!(
        all.len() == 3
            && [first, second, third]
                .map(with_account)
                .iter()
                .all(|own| all.contains(own)),
        "{all:?}"
    );
}

#[tokio::test]
async fn reason_for_the_end_of_a_connection_has_the_name_of_the_nats_server() {
    let identities: IdentitiesConfig = toml::from_str(
        "[[identities]]\nname = 'a'\nrole = 'all'\nanonymous = true\n[roles.all]\nwork = '>'",
    )
    .unwrap();
    let config = GatewayConfig {
        identities: Identities::new(&identities).unwrap(),
        ..GatewayConfig::default()
    };
    let monitored = MonitoredNode::start(config).await;
    for (number, (input, reason)) in [
        (
            "CONNECT {\"user\":\"b\",\"pass\":\"c\"}",
            "Authentication Failure",
        ),
        ("CONNECT {\"protocol\":7}", "Bad Client Protocol Version"),
        (
            "CONNECT {\"no_responders\":true}",
            "No Responders Requires Headers",
        ),
        ("HELLO", "Protocol Violation"),
        ("PUB a x", "Protocol Violation"),
        ("PUB a 9999999", "Maximum Message Payload Exceeded"),
    ]
    .into_iter()
    .enumerate()
    {
        let mut client = Client::open(monitored.client).await;
        client.send(format!("{input}\r\n")).await;
        client.rest().await;
        let closed = monitored
            .get_until("/connz?state=closed", |connz| connz["total"] == number + 1)
            .await;
        assert_eq!(closed["connections"][number]["reason"], reason, "{input}");
    }
}

#[tokio::test]
async fn varz_tells_how_clients_connect() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let config = GatewayConfig {
        websocket: Some("127.0.0.1:8443".parse().unwrap()),
        origins: vec!["https://app.example".into()],
        ..GatewayConfig::default()
    };
    let first = MonitoredNode::of(first.clone(), config).await;
    let alone = first.get("/varz").await;
    assert!(alone.get("connect_urls").is_none() && alone.get("auth_required").is_none());
    assert_eq!(alone["tls_timeout"], 2.0);
    let expected = json!({
        "host": "127.0.0.1",
        "port": 8443,
        "no_tls": true,
        "allowed_origins": ["https://app.example"],
    });
    assert_eq!(alone["websocket"], expected);
    let second = MonitoredNode::of(second.clone(), GatewayConfig::default()).await;
    let urls = [first.client.to_string(), second.client.to_string()];
    first
        .get_until("/varz", |varz| varz["connect_urls"] == json!(urls))
        .await;
}

/// Tools of NATS depend on the names and JSON types of the fields. The folder `nats` holds the
/// answers of nats-server 2.9.10 with one client, without fields that make no sense here.
#[tokio::test]
async fn fields_have_the_names_and_types_of_the_nats_server() {
    let monitored = MonitoredNode::start(GatewayConfig::default()).await;
    let mut client = monitored.client("one").await;
    client.tell("SUB a 1\r\n").await;
    for (path, theirs) in [
        ("/varz", include_str!("nats/varz.json")),
        ("/connz?subs=1", include_str!("nats/connz.json")),
        ("/subsz?subs=1", include_str!("nats/subsz.json")),
        ("/routez", include_str!("nats/routez.json")),
        ("/healthz", include_str!("nats/healthz.json")),
    ] {
        let theirs: Value = serde_json::from_str(theirs).unwrap();
        alike(path, &theirs, &monitored.get(path).await);
    }
}

/// Checks that `ours` has all fields of `theirs`, with the same types.
fn alike(place: &str, theirs: &Value, ours: &Value) {
    match (theirs, ours) {
        (Value::Object(theirs), Value::Object(ours)) => {
            for (name, value) in theirs {
                let place = format!("{place} {name}");
                let own = ours
                    .get(name)
                    .unwrap_or_else(|| panic!("{place} is not there"));
                alike(&place, value, own);
            }
        }
        (Value::Array(theirs), Value::Array(ours)) => {
            if let Some(one) = theirs.first() {
                assert!(!ours.is_empty(), "{place} is empty");
                alike(place, one, &ours[0]);
            }
        }
        (Value::Number(theirs), Value::Number(ours)) => {
            // A field with whole numbers must not have a fraction here.
            assert!(
                theirs.is_f64() || !ours.is_f64(),
                "{place}: {theirs} and {ours}"
            );
        }
        (theirs, ours) => {
            let kind = |value: &Value| std::mem::discriminant(value);
            assert_eq!(kind(theirs), kind(ours), "{place}: {theirs} and {ours}");
        }
    }
}
