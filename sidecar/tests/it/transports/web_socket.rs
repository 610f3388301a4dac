use std::net::SocketAddr;

use async_nats::ConnectOptions;
use futures::StreamExt;
use tidings::config::{Count, Time};
use tidings_servers::{Config, GatewayConfig, Sidecar};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::authority::{Authority, handshake};
use crate::DEADLINE;
use crate::client::{closed, unique_topic};
use crate::clock::SteadyClock;
use crate::test_gateway::TestGateway;

const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
const FINAL: u8 = 0x80;
const QUIET: &str = "CONNECT {\"verbose\":false}\r\n";

/// A client that sends and reads single WebSocket frames.
struct Socket<S = TcpStream> {
    stream: BufReader<S>,
    /// Protocol text that was received but not read by the test yet.
    text: String,
}

impl Socket {
    /// Connects a client and reads its INFO.
    async fn open(addr: SocketAddr, path: &str) -> Self {
        let stream = TcpStream::connect(addr).await.unwrap();
        let mut socket = Self::ask(stream, path, "").await.unwrap();
        assert!(socket.line().await.starts_with("INFO {"));
        socket
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket<S> {
    /// Asks for an upgrade to WebSocket, with these additional
    /// headers. Returns the status if it is refused.
    async fn ask(stream: S, path: &str, headers: &str) -> Result<Self, u16> {
        let mut stream = BufReader::new(stream);
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let byte = timeout(DEADLINE, stream.read_u8())
                .await
                .expect("an answer");
            head.push(byte.unwrap());
        }
        let head = String::from_utf8(head).unwrap();
        match head.split(' ').nth(1).unwrap().parse().unwrap() {
            101 => Ok(Self {
                stream,
                text: String::new(),
            }),
            status => Err(status),
        }
    }

    async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.raw(frame(FINAL | BINARY, bytes)).await;
    }

    async fn raw(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.unwrap();
        self.stream.flush().await.unwrap();
    }

    /// Reads the next frame. Returns its opcode and payload, or `None` if the server has closed.
    async fn frame(&mut self) -> Option<(u8, Vec<u8>)> {
        timeout(DEADLINE, async {
            let first = self.stream.read_u8().await.ok()?;
            assert_eq!(first & 0xf0, FINAL, "whole, and without extensions");
            let length = match self.stream.read_u8().await.ok()? {
                126 => u64::from(self.stream.read_u16().await.ok()?),
                127 => self.stream.read_u64().await.ok()?,
                length => u64::from(length),
            };
            let mut payload = vec![0; usize::try_from(length).unwrap()];
            self.stream.read_exact(&mut payload).await.ok()?;
            Some((first & 15, payload))
        })
        .await
        .expect("the server says something")
    }

    /// Reads the next line of the protocol, which may span several frames.
    async fn line(&mut self) -> String {
        loop {
            if let Some((line, rest)) = self.text.split_once("\r\n") {
                let line = line.to_owned();
                self.text = rest.to_owned();
                return line;
            }
            let (kind, payload) = self.frame().await.expect("a line");
            assert_eq!(kind, BINARY);
            self.text += std::str::from_utf8(&payload).unwrap();
        }
    }

    async fn expect(&mut self, lines: &[&str]) {
        for expected in lines {
            assert_eq!(self.line().await, *expected);
        }
    }

    /// Checks that the server closes with this code.
    async fn expect_closed(&mut self, code: u16) {
        let (kind, payload) = self.frame().await.expect("a frame that closes");
        assert_eq!((kind, payload), (CLOSE, code.to_be_bytes().to_vec()));
        assert_eq!(self.frame().await, None);
    }

    async fn expect_served(&mut self) {
        let topic = unique_topic();
        self.send(QUIET).await;
        self.send(format!(
            "SUB {topic} 7\r\nPUB {topic} 5\r\nhello\r\nPING\r\n"
        ))
        .await;
        let message = format!("MSG {topic} 7 5");
        self.expect(&[&message, "hello", "PONG"]).await;
    }
}

/// Builds a masked frame, as a client sends it.
fn frame(first: u8, payload: impl AsRef<[u8]>) -> Vec<u8> {
    let payload = payload.as_ref();
    let mut frame = vec![first];
    match payload.len() {
        bytes @ ..126 => frame.push(0x80 | bytes as u8),
        bytes @ ..=0xffff => {
            frame.push(0x80 | 126);
            frame.extend((bytes as u16).to_be_bytes());
        }
        bytes => {
            frame.push(0x80 | 127);
            frame.extend((bytes as u64).to_be_bytes());
        }
    }
    let mask = [0x37, 0xfa, 0x21, 0x3d];
    frame.extend(mask);
    frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(a, b)| a ^ b));
    frame
}

async fn gate() -> TestGateway {
    TestGateway::open(GatewayConfig::default()).await
}

#[tokio::test]
async fn websocket_clients_connect_over_http_and_over_their_own_listener() {
    let gate = gate().await;
    let (http, own) = (gate.http().await, gate.web_socket().await);
    for (addr, path) in [(http, "/nats"), (own, "/"), (own, "/any/path?at=all")] {
        Socket::open(addr, path).await.expect_served().await;
    }
    let stream = TcpStream::connect(http).await.unwrap();
    let elsewhere = Socket::ask(stream, "/v1/nodes", "").await;
    assert_eq!(elsewhere.err(), Some(200), "the other routes still work");
}

#[tokio::test]
async fn websocket_that_the_owners_proxy_has_forwarded_is_refused() {
    let gate = gate().await;
    for addr in [gate.http().await, gate.web_socket().await] {
        let stream = TcpStream::connect(addr).await.unwrap();
        let forwarded = Socket::ask(stream, "/nats", "X-Forwarded-For: 10.0.0.7\r\n");
        let mut client = forwarded.await.unwrap();
        assert!(client.line().await.starts_with("INFO {"));
        client.send("PING\r\n").await;
        let refusal = client.line().await;
        assert!(refusal.contains("that a proxy forwards"), "{refusal}");
    }
}

#[tokio::test]
async fn operations_may_be_split_across_websocket_frames() {
    let gate = gate().await;
    let addr = gate.web_socket().await;
    let mut client = Socket::open(addr, "/").await;
    client.send(QUIET).await;
    client.send("SUB a 1\r\n").await;
    // One byte in each frame, text and binary, with empty frames in between.
    for (at, byte) in b"PUB a 5\r\nhello\r\n".iter().enumerate() {
        let kind = if at % 2 == 0 { TEXT } else { BINARY };
        client.raw(frame(FINAL | kind, [*byte])).await;
        client.raw(frame(FINAL | kind, [])).await;
    }
    client.expect(&["MSG a 1 5", "hello"]).await;
    // A fragmented message with a ping between its parts, sent byte by byte.
    let mut bytes = frame(TEXT, "PUB a 5\r\nwo");
    bytes.extend(frame(FINAL | PING, "still there?"));
    bytes.extend(frame(0, "rl"));
    bytes.extend(frame(FINAL, "d\r\n"));
    for byte in bytes {
        client.raw([byte]).await;
    }
    assert_eq!(client.frame().await, Some((PONG, b"still there?".to_vec())));
    client.expect(&["MSG a 1 5", "world"]).await;
    // One frame with several operations, each larger than any buffer.
    let payload = "x".repeat(900_000);
    let operations = format!("PUB a 900000\r\n{payload}\r\n").repeat(3);
    client.send(operations).await;
    for _ in 0..3 {
        client.expect(&["MSG a 1 900000", &payload]).await;
    }
}

#[tokio::test]
async fn only_configured_origins_may_open_a_websocket() {
    let gate = TestGateway::open(GatewayConfig {
        origins: vec!["https://app.example".to_owned()],
        ..GatewayConfig::default()
    })
    .await;
    let (http, own) = (gate.http().await, gate.web_socket().await);
    let asked = async |addr, headers| {
        let stream = TcpStream::connect(addr).await.unwrap();
        Socket::ask(stream, "/nats", headers).await.err()
    };
    for addr in [http, own] {
        let evil = "Origin: https://evil.example\r\nSec-Fetch-Site: cross-site\r\n";
        assert_eq!(asked(addr, evil).await, Some(403));
        // With DNS rebinding, the page still has an origin that is not allowed.
        let rebound = "Origin: http://localhost\r\nSec-Fetch-Site: same-origin\r\n";
        assert_eq!(asked(addr, rebound).await, Some(403));
        let known = "Origin: https://app.example\r\nSec-Fetch-Site: cross-site\r\n";
        assert_eq!(asked(addr, known).await, None);
        assert_eq!(asked(addr, "Upgrade: h2c\r\n").await, None);
        assert_eq!(
            asked(addr, "Sec-WebSocket-Extensions: permessage-deflate\r\n").await,
            None
        );
    }
}

#[tokio::test]
async fn websocket_close_that_arrives_with_a_message_is_answered() {
    let gate = gate().await;
    let mut client = Socket::open(gate.web_socket().await, "/").await;
    client.expect_served().await;
    let message = frame(FINAL | BINARY, "PUB last 0\r\n\r\n");
    let close = frame(FINAL | CLOSE, 1001_u16.to_be_bytes());
    client.raw([message, close].concat()).await;
    client.expect_closed(1001).await;
}

#[tokio::test]
async fn websocket_close_is_answered_and_a_violation_ends_only_its_own_connection() {
    let gate = gate().await;
    let addr = gate.web_socket().await;
    let mut neighbour = Socket::open(addr, "/").await;
    neighbour.expect_served().await;

    let mut polite = Socket::open(addr, "/").await;
    polite.send(QUIET).await;
    polite
        .raw(frame(FINAL | CLOSE, 1001_u16.to_be_bytes()))
        .await;
    polite.expect_closed(1001).await;

    let mut wrong = Socket::open(addr, "/").await;
    wrong.send(QUIET).await;
    wrong.send("FROB\r\n").await;
    wrong.expect(&["-ERR 'Unknown Protocol Operation'"]).await;
    wrong.expect_closed(1008).await;

    let unmasked = vec![FINAL | BINARY, 4, b'P', b'I', b'N', b'G'];
    let huge = [&[FINAL | BINARY, 0xff][..], &[0xff; 8], &[0; 4]].concat();
    for broken in [
        unmasked,
        huge,
        frame(FINAL | 0x40 | BINARY, "compressed"),
        frame(FINAL | 3, "of no kind"),
        frame(FINAL, "a part of nothing"),
        [frame(TEXT, "PI"), frame(FINAL | TEXT, "NG")].concat(),
        frame(FINAL | PING, [0; 126]),
        frame(PING, "in parts"),
    ] {
        let mut client = Socket::open(addr, "/").await;
        client.send(QUIET).await;
        client.raw(broken).await;
        client.expect_closed(1000).await;
    }
    neighbour.send("PING\r\n").await;
    neighbour.expect(&["PONG"]).await;
}

#[tokio::test]
async fn huge_websocket_frame_is_served_as_it_arrives() {
    let gate = gate().await;
    let addr = gate.web_socket().await;
    let mut client = Socket::open(addr, "/").await;
    // The frame claims the maximum length. The operations in it are served as they arrive.
    let head = [&[FINAL | BINARY, 0xff, 0x7f][..], &[0xff; 7], &[0; 4]].concat();
    client.raw(head).await;
    client.raw(QUIET).await;
    for _ in 0..100 {
        client.raw("PING\r\n").await;
        client.expect(&["PONG"]).await;
    }
}

#[tokio::test]
async fn stalled_websocket_frame_or_handshake_is_closed() {
    let _clock = SteadyClock::start();
    let gate = TestGateway::open(GatewayConfig {
        operation_timeout: Time::of_ms::<200>(),
        connect_timeout: Time::of_ms::<200>(),
        ..GatewayConfig::default()
    })
    .await;
    let addr = gate.web_socket().await;
    let mut half = Socket::open(addr, "/").await;
    half.send(QUIET).await;
    let whole = frame(FINAL | BINARY, "PUB a 5\r\nhello\r\n");
    half.raw(&whole[..whole.len() - 4]).await;
    half.expect(&["-ERR 'Stale Connection'"]).await;
    half.expect_closed(1008).await;

    let mut silent = Socket::open(addr, "/").await;
    silent.expect(&["-ERR 'Authentication Timeout'"]).await;
    silent.expect_closed(1008).await;

    let mut slow = TcpStream::connect(addr).await.unwrap();
    slow.write_all(b"GET / HTTP/1.1\r\nHost: loc")
        .await
        .unwrap();
    closed(slow).await;
}

#[tokio::test]
async fn websocket_ping_flood_delays_nobody() {
    let gate = gate().await;
    let addr = gate.web_socket().await;
    let mut neighbour = Socket::open(addr, "/").await;
    neighbour.expect_served().await;
    let mut flooder = Socket::open(addr, "/").await;
    flooder.send(QUIET).await;
    let pings = frame(FINAL | PING, "").repeat(10_000);
    // The client reads nothing. Only its last ping is answered, so no answers pile up.
    for _ in 0..200 {
        flooder.raw(&pings).await;
    }
    neighbour.send("PING\r\n").await;
    neighbour.expect(&["PONG"]).await;
    flooder.send("PING\r\n").await;
    let mut pongs = 0;
    loop {
        match flooder.frame().await.expect("it is there still") {
            (PONG, _) => pongs += 1,
            (kind, payload) => break assert_eq!((kind, &payload[..]), (BINARY, &b"PONG\r\n"[..])),
        }
    }
    assert!(pongs > 0);
}

#[tokio::test]
async fn slow_websocket_client_is_disconnected() {
    let mut config = GatewayConfig::default();
    config.mailbox.messages_max = Count::of::<8>();
    let gate = TestGateway::open(config).await;
    let addr = gate.web_socket().await;
    let mut lazy = Socket::open(addr, "/").await;
    lazy.send(QUIET).await;
    lazy.send("SUB flood 1\r\nPING\r\n").await;
    lazy.expect(&["PONG"]).await;
    let mut publisher = Socket::open(addr, "/").await;
    publisher.send(QUIET).await;
    let message = format!("PUB flood 100000\r\n{}\r\n", "x".repeat(100_000));
    let flood = async {
        while gate.members("flood") > 0 {
            publisher.send(&message).await;
        }
    };
    timeout(DEADLINE, flood).await.expect("it is cut off");
    publisher.send("PING\r\n").await;
    publisher.expect(&["PONG"]).await;
}

#[tokio::test]
async fn stopping_node_closes_websocket_clients_and_listeners() {
    let any = Some("127.0.0.1:0".parse().unwrap());
    let gateway = GatewayConfig {
        websocket: any,
        ..GatewayConfig::default()
    };
    let config = Config {
        client: None,
        http: any,
        gateway,
        ..Config::default()
    };
    let sidecar = Sidecar::start(config, None).await.unwrap();
    let mut own = Socket::open(sidecar.web_socket_addr().unwrap(), "/").await;
    own.expect_served().await;
    let mut http = Socket::open(sidecar.http_addr().unwrap(), "/nats").await;
    http.expect_served().await;
    let told = async {
        own.expect_closed(1001).await;
        http.expect_closed(1001).await;
    };
    tokio::join!(sidecar.node().leave(), told);
}

#[tokio::test]
async fn http_refuses_websockets_without_a_client_gateway() {
    let config = Config {
        client: None,
        http: Some("127.0.0.1:0".parse().unwrap()),
        ..Config::default()
    };
    let sidecar = Sidecar::start(config, None).await.unwrap();
    let stream = TcpStream::connect(sidecar.http_addr().unwrap())
        .await
        .unwrap();
    assert_eq!(Socket::ask(stream, "/nats", "").await.err(), Some(404));
}

#[tokio::test]
async fn websockets_do_not_count_as_http_connections() {
    let gate = gate().await;
    let addr = gate.http().await;
    let mut first = Socket::open(addr, "/nats").await;
    first.expect_served().await;
    // More clients than HTTP has connections, because upgraded connections do not count.
    let mut others = Vec::new();
    for _ in 0..70 {
        let mut other = Socket::open(addr, "/nats").await;
        other.expect_served().await;
        others.push(other);
    }
    first.send("PING\r\n").await;
    first.expect(&["PONG"]).await;
}

#[tokio::test]
async fn async_nats_publishes_and_subscribes_by_web_socket_in_plain_and_with_tls() {
    let authority = Authority::new();
    let plain = gate().await;
    let secure = TestGateway::open(GatewayConfig {
        tls: authority.tls(),
        ..GatewayConfig::default()
    })
    .await;
    let urls = [
        format!("ws://{}/nats", plain.http().await),
        format!("ws://{}", plain.web_socket().await),
        format!("wss://{}", secure.web_socket().await),
    ];
    for url in urls {
        let mut options = ConnectOptions::new();
        if url.starts_with("wss") {
            options = options.add_root_certificates(authority.ca());
        }
        let client = options.connect(&url).await.unwrap();
        let mut inbox = client.subscribe("a.*").await.unwrap();
        for size in [0, 10, 100_000, 1_000_000] {
            let payload = "x".repeat(size);
            client.publish("a.b", payload.clone().into()).await.unwrap();
            let message = timeout(DEADLINE, inbox.next()).await.unwrap().unwrap();
            assert_eq!(message.payload, payload, "{url}");
        }
    }
}

#[tokio::test]
async fn info_announces_tls_only_where_it_is_available() {
    let authority = Authority::new();
    let gate = TestGateway::open(GatewayConfig {
        tls: authority.tls(),
        ..GatewayConfig::default()
    })
    .await;
    let stream = TcpStream::connect(gate.web_socket().await).await.unwrap();
    let stream = handshake(authority.client(None), stream).await.unwrap();
    let mut secure = Socket::ask(stream, "/", "").await.unwrap();
    let info = secure.line().await;
    assert!(info.contains("\"tls_required\":true"), "{info}");
    secure.expect_served().await;
    // A WebSocket connection cannot switch to TLS, so INFO does not offer it.
    let stream = TcpStream::connect(gate.http().await).await.unwrap();
    let mut plain = Socket::ask(stream, "/nats", "").await.unwrap();
    let info = plain.line().await;
    assert!(
        !info.contains("tls_") && info.contains("\"client_ip\":\"127.0.0.1\""),
        "{info}"
    );
    plain.expect_served().await;
}
