//! Clients that move to other nodes: the addresses that they receive, and what happens to them when
//! their own node drains or leaves.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use serde_json::Value;
use tidings::config::Time;
use tidings::{LocalCluster, Node, Pattern, Scope};
use tidings_servers::{Config, GatewayConfig};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::DEADLINE;
use crate::client::Client;
use crate::clock::SteadyClock;
use crate::test_gateway::TestGateway;

const CONNECT: &str = "CONNECT {\"verbose\":false,\"protocol\":1}\r\nPING\r\n";

impl TestGateway {
    /// Connects a client that accepts further INFO. Also returns its first INFO.
    async fn moving_client(&self) -> (Client, Value) {
        let mut client = self.plain().await;
        let greeting = client.info().await;
        client.send(CONNECT).await;
        assert_eq!(client.line().await, "PONG");
        client.info().await;
        (client, greeting)
    }

    /// Waits until the node knows of this number of members in the whole cluster.
    async fn cluster_members_become(&self, topic: &str, count: usize) {
        let pattern = Pattern::parse(topic).unwrap();
        until(|| self.node.members(&Scope::default(), &pattern).len() == count).await;
    }
}

async fn until(mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, wait).await.expect("it comes to hold");
}

async fn two() -> (LocalCluster, TestGateway, TestGateway) {
    two_with(GatewayConfig::default()).await
}

async fn two_with(config: GatewayConfig) -> (LocalCluster, TestGateway, TestGateway) {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let gateways = (
        TestGateway::of(first, config.clone()).await,
        TestGateway::of(second, config).await,
    );
    (cluster, gateways.0, gateways.1)
}

fn urls(info: &Value) -> Vec<String> {
    let urls = info["connect_urls"].as_array();
    let urls = urls.into_iter().flatten();
    urls.map(|url| url.as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn clients_that_want_it_learn_of_nodes_that_come_and_go() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let gateway = TestGateway::of(first, GatewayConfig::default()).await;
    let (mut client, greeting) = gateway.moving_client().await;
    assert!(greeting.get("connect_urls").is_none(), "there is no other");
    let (mut old, _) = gateway.moving_client().await;
    old.tell("CONNECT {\"protocol\":0}\r\n").await;
    let mut early = gateway.plain().await;
    early.info().await;
    early
        .send("CONNECT {\"verbose\":false,\"protocol\":1}\r\n")
        .await;

    let other = TestGateway::of(second, GatewayConfig::default()).await;
    let both = [gateway.addr.to_string(), other.addr.to_string()];
    let info = client.info().await;
    assert_eq!(urls(&info), both);
    assert!(info.get("ldm").is_none() && info["client_id"] == greeting["client_id"]);
    // A client without its first PONG gets the new INFO after it.
    early.send("PING\r\n").await;
    assert_eq!(early.line().await, "PONG");
    assert_eq!(urls(&early.info().await), both);
    assert_eq!(urls(&gateway.moving_client().await.1), both);

    second.leave().await;
    // Clients would ignore an empty list, and keep the address that is gone.
    assert_eq!(urls(&client.info().await), both[..1]);
    old.tell("").await;
}

#[tokio::test]
async fn clients_and_nodes_see_the_advertised_address() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    let config = GatewayConfig {
        advertise: serde_json::from_str(r#"["gate.example:1","[::1]:2"]"#).unwrap(),
        ..GatewayConfig::default()
    };
    let hidden = GatewayConfig {
        advertise: serde_json::from_str(r#""none""#).unwrap(),
        ..GatewayConfig::default()
    };
    let first = TestGateway::of(first, config).await;
    let second = TestGateway::of(second, hidden).await;
    let own = first.moving_client().await.1;
    assert_eq!(
        (&own["host"], &own["port"]),
        (&"gate.example".into(), &1.into())
    );
    assert!(urls(&own).is_empty(), "the other one hides");
    until(|| second.node.nodes()[0].listeners.addrs().len() == 2).await;
    let told = urls(&second.moving_client().await.1);
    assert_eq!(told, ["gate.example:1", "[::1]:2"]);
}

#[tokio::test]
async fn draining_node_delivers_pending_messages_before_it_closes_clients() {
    let _clock = SteadyClock::start();
    let config = GatewayConfig {
        lame_duck_grace: Time::of_ms::<300>(),
        lame_duck_duration: Time::of_ms::<200>(),
        ..GatewayConfig::default()
    };
    let (_cluster, first, second) = two_with(config).await;
    until(|| first.node.nodes()[1].listeners.addrs().len() == 1).await;
    let (mut slow, _) = first.moving_client().await;
    slow.tell("SUB news 1\r\n").await;
    let (mut publisher, _) = second.moving_client().await;
    second.cluster_members_become("news", 1).await;
    // More than the sockets hold, so that most of it waits on the node until the client reads.
    let payload = "x".repeat(100_000);
    let publish = format!("PUB news 100000\r\n{payload}\r\n").repeat(100);
    publisher.tell(&publish).await;
    let (mut own, greeting) = first.moving_client().await;
    assert_eq!(urls(&greeting).len(), 2);

    let clients = first.clients().clone();
    let mut draining = JoinSet::new();
    draining.spawn(async move { clients.drain().await });
    let info = own.info().await;
    assert_eq!(
        (&info["ldm"], urls(&info)),
        (&true.into(), vec![second.addr.to_string()])
    );
    assert!(
        TcpStream::connect(first.addr).await.is_err(),
        "nobody new is let in"
    );
    // The other node must not send its clients here.
    let told = publisher.info().await;
    assert!(
        urls(&told) == [second.addr.to_string()] && told.get("ldm").is_none(),
        "{told}"
    );
    assert!(first.clients().is_draining());
    // Within the grace period, the client is served as usual.
    own.tell("PUB answers 2\r\n42\r\n").await;
    assert_eq!(own.rest().await, "", "then it is closed without an error");

    let mut got = 0;
    let mut ldm = 0;
    loop {
        let line = slow.line().await;
        match line.split(' ').next().unwrap() {
            "" => break,
            "MSG" => {
                assert_eq!(slow.line().await, payload);
                got += 1;
            }
            "INFO" => ldm += usize::from(line.contains("\"ldm\":true")),
            _ => panic!("{line}"),
        }
    }
    assert_eq!((got, ldm), (100, 1));
    timeout(DEADLINE, draining.join_all()).await.unwrap();
    assert_eq!(first.clients().connected(), 0);
    let stats = first.node.stats();
    assert_eq!((stats.dropped_session_ended, stats.sessions), (0, 0));
    second.cluster_members_become("news", 0).await;
}

#[tokio::test]
async fn a_node_that_leaves_at_once_says_so_to_its_clients() {
    let (_cluster, first, second) = two().await;
    until(|| first.node.nodes()[1].listeners.addrs().len() == 1).await;
    let (mut client, _) = first.moving_client().await;
    first.node.leave().await;
    let info = client.info().await;
    assert_eq!(info["ldm"], true);
    assert!(urls(&info).contains(&second.addr.to_string()));
    assert_eq!(client.rest().await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn stock_clients_move_to_another_node_when_theirs_drains_and_lose_nothing_that_was_confirmed()
{
    let config = GatewayConfig {
        lame_duck_grace: Time::of_ms::<100>(),
        lame_duck_duration: Time::of_ms::<100>(),
        ..GatewayConfig::default()
    };
    let (cluster, first, second) = two_with(config).await;
    until(|| first.node.nodes()[1].listeners.addrs().len() == 1).await;
    let connect = async |addr: SocketAddr| {
        let options = async_nats::ConnectOptions::new();
        let options = options.request_timeout(Some(Duration::from_secs(1)));
        let client = options.connect(addr.to_string()).await.unwrap();
        client.flush().await.unwrap();
        client
    };
    let (publisher, mover) = (connect(first.addr).await, connect(first.addr).await);
    let stays = connect(second.addr).await;
    let mut all = stays.subscribe("work").await.unwrap();
    let mut moved = mover.subscribe("moved").await.unwrap();
    stays.flush().await.unwrap();
    mover.flush().await.unwrap();
    first.cluster_members_become("work", 1).await;

    let clients = first.clients().clone();
    let mut draining = JoinSet::new();
    draining.spawn(async move { clients.drain().await });
    // The client publishes throughout the drain. It waits until each message is confirmed, and
    // otherwise publishes it again. A flush confirms nothing, because the node may not have read
    // the socket yet. If the node answers a request, it has read everything before it.
    for number in 0..300 {
        loop {
            publisher
                .publish("work", number.to_string().into())
                .await
                .unwrap();
            if publisher.request("$TIDINGS.nodes", "".into()).await.is_ok() {
                break;
            }
        }
        sleep(Duration::from_millis(2)).await;
    }
    timeout(DEADLINE, draining.join_all()).await.unwrap();
    assert_eq!(
        publisher.server_info().server_name,
        second.node.name().as_str()
    );

    let mut seen = BTreeSet::new();
    let mut last = None;
    while seen.len() < 300 {
        let Ok(message) = timeout(DEADLINE, all.next()).await else {
            let missing = (0..300).filter(|number| !seen.contains(number));
            panic!("{:?} are missing", missing.collect::<Vec<_>>());
        };
        let number: i32 = std::str::from_utf8(&message.unwrap().payload)
            .unwrap()
            .parse()
            .unwrap();
        assert!(last.is_none_or(|last| number >= last), "in order");
        last = Some(number);
        seen.insert(number);
    }
    second.cluster_members_become("moved", 1).await;
    until(|| second.clients().connected() == 3).await;
    stays.publish("moved", "here".into()).await.unwrap();
    let message = timeout(DEADLINE, moved.next()).await.unwrap().unwrap();
    assert_eq!(message.payload, "here");
    cluster.leave().await;
}

#[tokio::test]
async fn without_clients_a_node_has_drained_at_once() {
    let node = Node::start(Config::default().node, None).await.unwrap();
    let config = GatewayConfig {
        lame_duck_grace: Time::of_ms::<600_000>(),
        ..GatewayConfig::default()
    };
    let gateway = TestGateway::of(&node, config).await;
    timeout(DEADLINE, gateway.clients().drain()).await.unwrap();
    node.leave().await;
}
