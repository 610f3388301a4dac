use std::sync::Arc;
use std::time::Duration;

use async_nats::ConnectOptions;
use futures::StreamExt;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, RootCertStore, ServerConfig};
use tidings::config::Time;
use tidings_servers::{GatewayConfig, TlsConfig, gateway};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::client::TlsStream;

use super::authority::{Authority, handshake};
use crate::DEADLINE;
use crate::client::{Client, QUIET, closed};
use crate::clock::SteadyClock;
use crate::test_gateway::TestGateway;

async fn gate(tls: TlsConfig) -> TestGateway {
    TestGateway::open(GatewayConfig {
        tls,
        ..GatewayConfig::default()
    })
    .await
}

/// Connects a client that switches to TLS after the INFO.
async fn upgraded(
    gate: &TestGateway,
    config: ClientConfig,
) -> std::io::Result<Client<TlsStream<TcpStream>>> {
    let mut client = gate.plain().await;
    client.info().await;
    handshake(config, client.into_inner())
        .await
        .map(Client::new)
}

#[tokio::test]
async fn a_client_is_greeted_in_plain_and_goes_on_with_tls() {
    let authority = Authority::new();
    let gate = gate(authority.tls()).await;
    let mut client = gate.plain().await;
    let info = client.info().await;
    assert_eq!(info["tls_required"], true);
    assert_eq!(info["client_ip"], "127.0.0.1");
    assert_eq!(info.get("tls_verify"), None);
    assert_eq!(info.get("tls_available"), None);
    let stream = handshake(authority.client(None), client.into_inner())
        .await
        .unwrap();
    let mut client = Client::new(stream);
    client
        .send("CONNECT {\"tls_required\":true,\"verbose\":false}\r\nPING\r\n")
        .await;
    client.expect(&["PONG"]).await;
    client.expect_served().await;
}

#[tokio::test]
async fn certificate_and_key_may_have_a_byte_order_mark() {
    let authority = Authority::new();
    let tls = authority.tls();
    for file in tls.cert.iter().chain(&tls.key) {
        let text = std::fs::read_to_string(file).unwrap();
        std::fs::write(file, format!("\u{feff}{text}")).unwrap();
    }
    let gate = gate(tls).await;
    let client = upgraded(&gate, authority.client(None)).await;
    client.unwrap().expect_served().await;
}

#[tokio::test]
async fn both_versions_of_tls_are_spoken() {
    let authority = Authority::new();
    let gate = gate(authority.tls()).await;
    for version in [&TLS12, &TLS13] {
        let mut roots = RootCertStore::empty();
        roots.add(authority.certificate()).unwrap();
        let provider = default_provider();
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        upgraded(&gate, config).await.unwrap().expect_served().await;
    }
}

#[tokio::test]
async fn client_gets_its_preferred_key_exchange_without_a_retry() {
    let authority = Authority::new();
    let gate = gate(authority.tls()).await;
    for groups in [
        &[X25519, SECP256R1, SECP384R1][..],
        &[X25519MLKEM768, X25519, SECP384R1],
        &[SECP256R1, SECP384R1],
        &[SECP384R1, X25519],
        &[SECP384R1],
    ] {
        let mut roots = RootCertStore::empty();
        roots.add(authority.certificate()).unwrap();
        let mut provider = default_provider();
        provider.kx_groups = groups.to_vec();
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = upgraded(&gate, config).await.unwrap().into_inner();
        let (_, session) = stream.get_ref();
        let group = session.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), groups[0].name());
        assert_eq!(session.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[tokio::test]
async fn large_message_passes_through_tls() {
    let authority = Authority::new();
    let gate = gate(authority.tls()).await;
    let mut client = upgraded(&gate, authority.client(None)).await.unwrap();
    client.send(QUIET).await;
    client.send("SUB big 1\r\n").await;
    let payload: String = ('a'..='z').cycle().take(1_000_000).collect();
    for _ in 0..8 {
        client
            .send(format!("PUB big {}\r\n{payload}\r\n", payload.len()))
            .await;
        client.expect(&["MSG big 1 1000000", &payload]).await;
    }
}

#[tokio::test]
async fn last_messages_arrive_from_a_client_that_ends_without_notice() {
    let authority = Authority::new();
    let gate = gate(authority.tls()).await;
    let mut subscriber = upgraded(&gate, authority.client(None)).await.unwrap();
    subscriber.send(QUIET).await;
    subscriber.tell("SUB a 1\r\n").await;
    for _ in 0..10 {
        let mut publisher = upgraded(&gate, authority.client(None)).await.unwrap();
        publisher.expect_served().await;
        publisher.send("PUB a 4\r\nlast\r\n").await;
        let (socket, _) = publisher.into_inner().into_inner();
        drop(socket);
        subscriber.expect(&["MSG a 1 4", "last"]).await;
    }
}

#[tokio::test]
async fn a_client_that_stays_in_plain_is_told_that_tls_is_required() {
    let authority = Authority::new();
    let gate = gate(authority.tls()).await;
    let mut client = gate.plain().await;
    client.info().await;
    client.send(QUIET).await;
    client
        .expect(&["-ERR 'Secure Connection - TLS Required'"])
        .await;
    client.expect_closed_or_reset().await;
}

#[tokio::test]
async fn a_client_may_stay_in_plain_where_that_is_allowed() {
    let _clock = SteadyClock::start();
    let authority = Authority::new();
    let gate = gate(TlsConfig {
        allow_non_tls: true,
        timeout: Time::of_ms::<300>(),
        ..authority.tls()
    })
    .await;
    let mut plain = gate.plain().await;
    let info = plain.info().await;
    assert_eq!(info["tls_available"], true);
    assert_eq!(info.get("tls_required"), None);
    sleep(Duration::from_millis(400)).await;
    plain.expect_served().await;
    let mut client = upgraded(&gate, authority.client(None)).await.unwrap();
    client.expect_served().await;
}

#[tokio::test]
async fn client_that_requires_tls_may_have_it_from_a_proxy() {
    let authority = Authority::new();
    let gate = gate(TlsConfig::default()).await;
    let (cert, key) = authority.issue("proxy");
    let provider = default_provider();
    let config = ServerConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![CertificateDer::from_pem_file(cert).unwrap()],
            PrivateKeyDer::from_pem_file(key).unwrap(),
        )
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, node) = (listener.local_addr().unwrap(), gate.addr);
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let (client, _) = listener.accept().await.unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let mut client = acceptor.accept(client).await.unwrap();
        let mut node = TcpStream::connect(node).await.unwrap();
        let _ = copy_bidirectional(&mut client, &mut node).await;
    });
    let options = ConnectOptions::new().require_tls(true).tls_first();
    let options = options.add_root_certificates(authority.ca());
    let url = format!("tls://localhost:{}", proxy.port());
    let client = timeout(DEADLINE, options.connect(url)).await.unwrap();
    client.unwrap().flush().await.unwrap();
}

#[tokio::test]
async fn handshake_first_puts_tls_before_the_greeting() {
    let authority = Authority::new();
    let gate = gate(TlsConfig {
        handshake_first: true,
        ..authority.tls()
    })
    .await;
    let stream = TcpStream::connect(gate.addr).await.unwrap();
    let mut client = Client::new(handshake(authority.client(None), stream).await.unwrap());
    assert_eq!(client.info().await["tls_required"], true);
    client.expect_served().await;
    // A client that waits for INFO gets an error in the end.
    let mut waiting = gate.plain().await;
    waiting
        .expect(&["-ERR 'Secure Connection - TLS Required'"])
        .await;
    waiting.expect_closed_or_reset().await;
}

#[tokio::test]
async fn client_without_a_valid_certificate_is_refused() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let gate = gate(TlsConfig {
        ca: Some(ours.ca()),
        ..ours.tls()
    })
    .await;
    let mut client = gate.plain().await;
    assert_eq!(client.info().await["tls_verify"], true);

    let mut client = upgraded(&gate, ours.client(Some("planner"))).await.unwrap();
    client.expect_served().await;
    for config in [ours.client(None), theirs.client_of(&ours, Some("stranger"))] {
        // With TLS 1.3, the client finishes the handshake
        // before the server has checked its certificate.
        if let Ok(refused) = upgraded(&gate, config).await {
            refused
                .into_inner()
                .read_to_end(&mut Vec::new())
                .await
                .unwrap_err();
        }
    }
    client.send("PING\r\n").await;
    client.expect(&["PONG"]).await;
}

#[tokio::test]
async fn a_certificate_may_be_optional_but_not_wrong() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let gate = gate(TlsConfig {
        ca: Some(ours.ca()),
        verify: false,
        ..ours.tls()
    })
    .await;
    for name in [None, Some("planner")] {
        let mut client = upgraded(&gate, ours.client(name)).await.unwrap();
        client.expect_served().await;
    }
    let config = theirs.client_of(&ours, Some("stranger"));
    if let Ok(refused) = upgraded(&gate, config).await {
        refused
            .into_inner()
            .read_to_end(&mut Vec::new())
            .await
            .unwrap_err();
    }
}

#[tokio::test]
async fn unfinished_tls_handshake_times_out_and_delays_nobody() {
    let _clock = SteadyClock::start();
    let authority = Authority::new();
    let gate = gate(TlsConfig {
        timeout: Time::of_ms::<300>(),
        ..authority.tls()
    })
    .await;
    let mut neighbour = upgraded(&gate, authority.client(None)).await.unwrap();
    neighbour.expect_served().await;
    // One client sends nothing, one stops within the handshake, and one sends it byte by byte.
    let mut silent = gate.plain().await;
    silent.info().await;
    let mut half = gate.plain().await;
    half.info().await;
    half.send([22, 3, 1, 2, 0, 1]).await;
    let mut slow = gate.plain().await;
    slow.info().await;
    let mut slow = slow.into_inner();
    let drip = async {
        let hello = [22, 3, 1, 2, 0].into_iter().chain(std::iter::repeat(1));
        for byte in hello {
            if slow.write_all(&[byte]).await.is_err() {
                break;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, drip).await.expect("the server closes");
    silent
        .expect(&["-ERR 'Secure Connection - TLS Required'"])
        .await;
    silent.expect_closed_or_reset().await;
    half.expect_closed_or_reset().await;
    neighbour.send("PING\r\n").await;
    neighbour.expect(&["PONG"]).await;
}

#[tokio::test]
async fn invalid_tls_data_ends_only_its_own_connection() {
    let authority = Authority::new();
    let gate = gate(authority.tls()).await;
    let mut neighbour = upgraded(&gate, authority.client(None)).await.unwrap();
    neighbour.expect_served().await;
    for junk in [
        &[22; 4096][..],
        &[22, 3, 3, 0xff, 0xff, 0, 0],
        &[22, 3, 1, 0, 0],
    ] {
        let mut stranger = gate.plain().await;
        stranger.info().await;
        stranger.send(junk).await;
        let mut stream = stranger.into_inner();
        stream.shutdown().await.unwrap();
        closed(stream).await;
    }
    // Break a TLS connection that worked so far.
    let mut broken = upgraded(&gate, authority.client(None)).await.unwrap();
    let topic = broken.expect_served().await;
    let (mut stream, _) = broken.into_inner().into_inner();
    stream.write_all(&[23, 3, 3, 0, 40]).await.unwrap();
    stream.write_all(&[0; 40]).await.unwrap();
    closed(stream).await;
    gate.members_become(&topic, 0).await;
    neighbour.send("PING\r\n").await;
    neighbour.expect(&["PONG"]).await;
}

#[tokio::test]
async fn slow_tls_client_is_disconnected() {
    let authority = Authority::new();
    let mut config = GatewayConfig {
        tls: authority.tls(),
        ..GatewayConfig::default()
    };
    config.mailbox.messages_max = tidings::config::Count::of::<8>();
    let gate = TestGateway::open(config).await;
    let mut lazy = upgraded(&gate, authority.client(None)).await.unwrap();
    lazy.send(QUIET).await;
    lazy.send("SUB flood 1\r\nPING\r\n").await;
    lazy.expect(&["PONG"]).await;
    let mut publisher = upgraded(&gate, authority.client(None)).await.unwrap();
    publisher.send(QUIET).await;
    let message = format!("PUB flood 100000\r\n{}\r\n", "x".repeat(100_000));
    let flood = async {
        while gate.members("flood") > 0 {
            publisher.send(&message).await;
        }
    };
    timeout(DEADLINE, flood).await.expect("it is cut off");
    let mut words = Vec::new();
    let _ = lazy.into_inner().read_to_end(&mut words).await;
    assert!(words.starts_with(b"MSG flood 1 100000\r\nxxx"));
    publisher.send("PING\r\n").await;
    publisher.expect(&["PONG"]).await;
}

#[tokio::test]
async fn reload_uses_a_renewed_certificate_and_keeps_connections() {
    let authority = Authority::new();
    let tls = authority.tls();
    let gate = gate(tls.clone()).await;
    let mut before = upgraded(&gate, authority.client(None)).await.unwrap();
    before.expect_served().await;
    let shown = |client: Client<TlsStream<TcpStream>>| {
        let stream = client.into_inner();
        stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
    };
    let first = shown(upgraded(&gate, authority.client(None)).await.unwrap());

    authority.issue("server");
    let unchanged = shown(upgraded(&gate, authority.client(None)).await.unwrap());
    assert_eq!(unchanged, first);
    gate.gateway.reload().await.unwrap();
    let second = shown(upgraded(&gate, authority.client(None)).await.unwrap());
    assert_ne!(second, first);

    // A file that cannot be read changes nothing.
    std::fs::write(tls.key.unwrap(), "no key").unwrap();
    let error = gate.gateway.reload().await.unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("gateway.tls.key: cannot read "),
        "{error}"
    );
    let still = shown(upgraded(&gate, authority.client(None)).await.unwrap());
    assert_eq!(still, second);
    before.send("PING\r\n").await;
    before.expect(&["PONG"]).await;
}

#[test]
fn incomplete_tls_settings_are_refused_at_startup() {
    let authority = Authority::new();
    let other_key = authority.issue("other").1;
    let problem = |change: fn(&mut TlsConfig, std::path::PathBuf)| {
        let mut tls = authority.tls();
        change(&mut tls, other_key.clone());
        let config = GatewayConfig {
            tls,
            ..GatewayConfig::default()
        };
        gateway::check_tls(&config).unwrap_err().to_string()
    };
    let of_no_use = "gateway.tls.key: is missing, but `cert` is set";
    assert_eq!(problem(|tls, _| tls.key = None), of_no_use);
    let of_no_use = "gateway.tls.cert: is missing, but `key` or `ca` is set";
    assert_eq!(problem(|tls, _| tls.cert = None), of_no_use);
    let not_together = "gateway.tls: the certificate and its key cannot be used";
    assert_eq!(problem(|tls, other| tls.key = Some(other)), not_together);
    let empty = problem(|tls, key| tls.cert = Some(key));
    assert!(empty.starts_with("gateway.tls.cert: ") && empty.ends_with("contains no certificate"));
    let missing = problem(|tls, _| tls.ca = Some("/nowhere/ca.pem".into()));
    assert_eq!(missing, "gateway.tls.ca: cannot read /nowhere/ca.pem");
    let both = problem(|tls, _| (tls.handshake_first, tls.allow_non_tls) = (true, true));
    assert!(
        both.starts_with("gateway.tls.handshake_first: cannot be combined with allow_non_tls"),
        "{both}"
    );
}

#[tokio::test]
async fn async_nats_publishes_and_subscribes_over_tls() {
    let authority = Authority::new();
    for handshake_first in [false, true] {
        let gate = gate(TlsConfig {
            ca: Some(authority.ca()),
            handshake_first,
            ..authority.tls()
        })
        .await;
        let (cert, key) = authority.issue("planner");
        let mut options = ConnectOptions::new()
            .require_tls(true)
            .add_root_certificates(authority.ca())
            .add_client_certificate(cert, key);
        if handshake_first {
            options = options.tls_first();
        }
        let url = format!("tls://localhost:{}", gate.addr.port());
        let client = options.connect(url).await.unwrap();
        let mut inbox = client.subscribe("a.*").await.unwrap();
        client.publish("a.b", "hello".into()).await.unwrap();
        let message = timeout(DEADLINE, inbox.next()).await.unwrap().unwrap();
        assert_eq!(message.payload, "hello");
    }
}
