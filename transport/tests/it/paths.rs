//! Links through relays, over TCP and through a proxy, between real endpoints.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_bounds::Count;
use tidings_transport::{Config, LinkPath, Local};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;

use crate::cluster::firewall::Firewall;
use crate::cluster::{Cluster, Node, eventually, linked, local, name, number, numbered};

struct Guarded {
    node: Node,
    firewall: Firewall,
}

impl Guarded {
    fn start(cluster: &Cluster, node: &str, config: Config) -> Self {
        let firewall = Firewall {
            needs_proxy: config.proxy.is_some(),
            ..Firewall::default()
        };
        let node = Node::start_on(
            Arc::new(firewall.clone()),
            cluster.identity(node),
            config,
            local(),
        );
        Self { node, firewall }
    }

    fn block(&self, peer: &Node) {
        self.firewall
            .blocked
            .lock()
            .insert(peer.transport.local_addr().port());
    }

    fn unblock(&self) {
        self.firewall.blocked.lock().clear();
    }
}

fn without_tcp() -> Config {
    Config {
        tcp: false,
        ..Config::default()
    }
}

fn path(from: &Node, to: &Node) -> Option<LinkPath> {
    Some(from.link_to(to)?.up?.path)
}

fn keep_all(nodes: &[&Node]) {
    for node in nodes {
        nodes.iter().for_each(|peer| node.keep(peer));
    }
}

/// Sends numbered frames until the link takes a path that `is_expected`, and some more after that.
async fn send_until(
    from: &Node,
    to: &Node,
    sent: &mut u32,
    is_expected: impl Fn(LinkPath) -> bool,
) {
    let mut send = || {
        from.send(to, 0, numbered(*sent, 300));
        *sent += 1;
    };
    eventually("the link takes the path", || {
        send();
        path(from, to).is_some_and(&is_expected)
    })
    .await;
    (0..1_000).for_each(|_| send());
    eventually("all frames arrive", || {
        to.frames_from(from).len() >= *sent as usize
    })
    .await;
    assert!(to.frames_from(from).iter().map(number).eq(0..*sent));
}

#[tokio::test]
async fn link_moves_to_a_relay_to_another_and_back_without_loss() {
    let cluster = Cluster::new("c");
    let a = Guarded::start(&cluster, "a", without_tcp());
    let [b, r1, r2] = ["b", "r1", "r2"].map(|node| cluster.start_with(node, without_tcp()));
    keep_all(&[&a.node, &b, &r1, &r2]);
    let sent = &mut 0;
    send_until(&a.node, &b, sent, |path| path == LinkPath::Direct).await;

    a.block(&b);
    send_until(&a.node, &b, sent, |path| path != LinkPath::Direct).await;
    let (first, second) = match path(&a.node, &b) == Some(LinkPath::Relay(name("r1"))) {
        true => (r1, r2),
        false => (r2, r1),
    };
    assert!(first.transport.stats().relay_bytes_forwarded > 0);
    a.block(&first);
    drop(first);
    let via_second = LinkPath::Relay(second.transport.name().clone());
    send_until(&a.node, &b, sent, |path| path == via_second).await;
    assert_eq!(second.transport.stats().frames_received, 0);

    a.unblock();
    send_until(&a.node, &b, sent, |path| path == LinkPath::Direct).await;
}

#[tokio::test]
async fn node_that_does_not_relay_is_passed_over() {
    let cluster = Cluster::new("c");
    let refusing = Config {
        relay_bytes_per_second_max: Count::of::<0>(),
        ..without_tcp()
    };
    let a = Guarded::start(&cluster, "a", refusing.clone());
    let [b, closed] = ["b", "closed"].map(|node| cluster.start_with(node, refusing.clone()));
    a.block(&b);
    keep_all(&[&a.node, &b, &closed]);
    let is_missing = || {
        a.node
            .link_to(&b)
            .is_some_and(|link| link.missing.is_some())
    };
    eventually("the link is reported as missing", is_missing).await;

    let open = cluster.start_with("open", without_tcp());
    keep_all(&[&a.node, &b, &open]);
    send_until(&a.node, &b, &mut 0, |path| {
        path == LinkPath::Relay(name("open"))
    })
    .await;
    assert_eq!(closed.transport.stats().relay_bytes_forwarded, 0);
}

#[tokio::test]
async fn nodes_with_the_same_private_address_meet_at_the_addresses_that_a_peer_sees() {
    let cluster = Cluster::new("c");
    let nowhere = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let private = || Local {
        advertise: nowhere.local_addr().ok(),
        ..local()
    };
    let mut seed = cluster.start("seed");
    let [a, mut b] = ["a", "b"].map(|node| cluster.start_at(node, private()));
    for twin in [&a, &b] {
        twin.keep(&seed);
        linked(twin, &seed).await;
        let _ = twin
            .transport
            .gossip_to(&seed.run(), Bytes::from_static(b"hi"));
        assert_eq!(seed.gossip.recv().await.unwrap().0, twin.run());
    }
    let _ = seed
        .transport
        .gossip_to(&b.run(), Bytes::from_static(b"for b"));
    assert_eq!(b.gossip.recv().await.unwrap().1, "for b");

    // Gossip is enough: a large cluster calls a peer live only once it has a link.
    eventually("the twins have a direct link", || {
        let _ = a.transport.gossip_to(&b.run(), Bytes::new());
        path(&a, &b) == Some(LinkPath::Direct)
    })
    .await;
    assert_eq!(a.transport.stats().handshakes_refused, 0);
}

#[tokio::test]
async fn node_without_udp_links_over_tcp_is_relayed_and_returns_to_udp() {
    let cluster = Cluster::new("c");
    let a = Guarded::start(&cluster, "a", Config::default());
    let (seed, far) = (
        cluster.start("seed"),
        cluster.start_with("far", without_tcp()),
    );
    [&seed, &far].into_iter().for_each(|peer| a.block(peer));
    keep_all(&[&a.node, &seed, &far]);
    let sent = &mut 0;
    send_until(&a.node, &seed, sent, |path| path == LinkPath::Tcp).await;
    for (from, to) in [(&a.node, &far), (&far, &a.node)] {
        send_until(from, to, &mut 0, |path| {
            path == LinkPath::Relay(name("seed"))
        })
        .await;
    }

    a.unblock();
    send_until(&a.node, &seed, sent, |path| path == LinkPath::Direct).await;
}

async fn forward(listener: TcpListener, target: SocketAddr) {
    let mut clients = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        clients.spawn(async move {
            copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await
        });
    }
}

#[tokio::test]
async fn link_leaves_tcp_even_if_a_new_tunnel_would_be_ready_before_udp() {
    let cluster = Cluster::new("c");
    let firewall = Firewall {
        delay: Duration::from_millis(500),
        ..Firewall::default()
    };
    // The advertised port of b forwards only TCP, so b alone can move the link.
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let forwarded = Local {
        advertise: port.local_addr().ok(),
        ..local()
    };
    let (a, net) = (cluster.start("a"), Arc::new(firewall.clone()));
    let b = Node::start_on(net, cluster.identity("b"), Config::default(), forwarded);
    let mut serving = JoinSet::new();
    serving.spawn(forward(port, b.transport.local_addr()));
    firewall
        .blocked
        .lock()
        .insert(a.transport.local_addr().port());
    keep_all(&[&a, &b]);
    let sent = &mut 0;
    send_until(&a, &b, sent, |path| path == LinkPath::Tcp).await;

    firewall.blocked.lock().clear();
    send_until(&a, &b, sent, |path| path == LinkPath::Direct).await;
}

#[tokio::test]
async fn relayed_link_moves_to_tcp() {
    let cluster = Cluster::new("c");
    let a = Guarded::start(&cluster, "a", Config::default());
    let [b, relay] = ["b", "relay"].map(|node| cluster.start(node));
    keep_all(&[&a.node, &b, &relay]);
    let sent = &mut 0;
    send_until(&a.node, &b, sent, |path| path == LinkPath::Direct).await;
    a.block(&b);
    send_until(&a.node, &b, sent, |path| path == LinkPath::Tcp).await;
}

// Other systems lack the address 127.0.0.2.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn tunnel_comes_from_the_address_on_which_the_node_listens() {
    let cluster = Cluster::new("c");
    let listen = SocketAddr::from(([127, 0, 0, 2], 0));
    let (seed, firewall) = (cluster.start("seed"), Firewall::default());
    let port = seed.transport.local_addr().port();
    firewall.blocked.lock().insert(port);
    let (identity, local) = (cluster.identity("a"), Local { listen, ..local() });
    let a = Node::start_on(Arc::new(firewall), identity, Config::default(), local);
    a.keep(&seed);
    linked(&a, &seed).await;
    let link = &seed.links_up()[0];
    assert_eq!(
        (&link.path, link.remote.ip()),
        (&LinkPath::Tcp, listen.ip())
    );
}

#[tokio::test]
async fn stranger_gets_no_tunnel() {
    let seed = Cluster::new("c").start("seed");
    let stranger = Guarded::start(&Cluster::new("c"), "stranger", Config::default());
    stranger.block(&seed);
    stranger.node.keep(&seed);
    let failure = || {
        stranger
            .node
            .transport
            .dial_failure(seed.transport.advertise())
            .unwrap_or_default()
    };
    eventually("TLS fails", || {
        failure().contains("over TCP: invalid peer certificate")
    })
    .await;
    assert_eq!(seed.transport.stats().handshakes_admitted, 0);
}

/// Serves `CONNECT` to one target, for the user `me` with the password `p@ss`.
async fn proxy(listener: TcpListener, target: SocketAddr) {
    let mut clients = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        clients.spawn(async move {
            let (mut client, mut head) = (BufReader::new(client), String::new());
            while client.read_line(&mut head).await? > 2 {}
            assert!(
                head.starts_with(&format!("CONNECT {target} HTTP/1.1\r\n")),
                "{head}"
            );
            if !head.contains("Proxy-Authorization: Basic bWU6cEBzcw==\r\n") {
                return client.write_all(b"HTTP/1.1 407 Who?\r\n\r\n").await;
            }
            let mut server = TcpStream::connect(target).await?;
            client
                .write_all(b"HTTP/1.0 200 Connected\r\nVia: test\r\n\r\n")
                .await?;
            copy_bidirectional(&mut client, &mut server).await.map(drop)
        });
    }
}

#[tokio::test]
async fn tunnel_goes_through_the_proxy_and_a_refusal_names_its_cause() {
    let cluster = Cluster::new("c");
    let seed = cluster.start("seed");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let mut serving = JoinSet::new();
    serving.spawn(proxy(listener, seed.transport.local_addr()));
    let [right, wrong] = [("right", "p%40ss"), ("wrong", "secret")].map(|(node, password)| {
        let config = Config {
            proxy: Some(format!("http://me:{password}@{addr}").parse().unwrap()),
            ..Config::default()
        };
        assert!(!format!("{config:?}{}", toml::to_string(&config).unwrap()).contains(password));
        let guarded = Guarded::start(&cluster, node, config);
        guarded.block(&seed);
        guarded.node.keep(&seed);
        guarded.node
    });
    send_until(&right, &seed, &mut 0, |path| path == LinkPath::Tcp).await;
    let failure = || {
        wrong
            .transport
            .dial_failure(seed.transport.advertise())
            .unwrap_or_default()
    };
    eventually("the refusal is reported", || {
        failure().contains("another user or password")
    })
    .await;
    assert!(!failure().contains("secret"));
}

#[tokio::test]
async fn checkup_finds_out_which_ports_peers_reach() {
    let cluster = Cluster::new("c");
    let seed = cluster.start("seed");
    let nowhere = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let hidden = Local {
        advertise: nowhere.local_addr().ok(),
        ..local()
    };
    for (node, expected) in [
        (cluster.start("open"), (true, true)),
        (cluster.start_with("udp", without_tcp()), (true, false)),
        (cluster.start_at("hidden", hidden), (false, false)),
    ] {
        node.keep(&seed);
        linked(&node, &seed).await;
        let peer = node.transport.check_up().await.peers.remove(0);
        assert_eq!(
            peer.open_ports.map(|ports| (ports.udp, ports.tcp)),
            Some(expected)
        );
        assert_eq!(peer.seen_as, Some(node.transport.local_addr()));
        assert!(peer.clock_ahead_ms.unwrap().abs() < 1_000);
    }
}
