//! Commands that move from one node to another.

use std::fs;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::process::{Node, Running, complaint, lines, path, printed, tidings};
use crate::DEADLINE;
use crate::transports::authority::Authority;

/// A node that a test plays.
struct FakeNode(TcpListener);

impl FakeNode {
    async fn start(ip: &str) -> Self {
        Self(TcpListener::bind((ip, 0)).await.unwrap())
    }

    /// Returns an INFO that requires TLS and names this node.
    fn named(&self) -> String {
        let addr = self.0.local_addr().unwrap();
        info(&json!({ "tls_required": true, "connect_urls": [addr] }))
    }

    /// Starts a command that waits here for one message.
    fn subscriber(&self, authority: &Authority) -> Running {
        let server = format!("u:secret@localhost:{}", self.0.local_addr().unwrap().port());
        let mut command = tidings(&["sub", "--server", &server, "--count", "1", "t"]);
        command.env("SSL_CERT_FILE", authority.ca());
        Running::start(command)
    }

    async fn greet(&self, plain: &str) -> TcpStream {
        let (mut stream, _) = timeout(DEADLINE, self.0.accept()).await.unwrap().unwrap();
        stream.write_all(plain.as_bytes()).await.unwrap();
        stream
    }

    /// Says `plain`, starts TLS, takes the subscription, says `encrypted` and closes.
    async fn serve(&self, authority: &Authority, plain: &str, encrypted: &str) {
        let stream = authority.acceptor().accept(self.greet(plain).await).await;
        let (mut stream, mut line) = (BufStream::new(stream.unwrap()), String::new());
        while !line.ends_with("PING\r\n") {
            assert!(stream.read_line(&mut line).await.unwrap() > 0);
        }
        let answer = format!("PONG\r\n{encrypted}");
        stream.write_all(answer.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
    }
}

fn info(fields: &Value) -> String {
    format!("INFO {fields}\r\n")
}

const MESSAGE: &str = "MSG t 1 7\r\ngenuine\r\n";

#[tokio::test]
async fn subscriber_believes_nothing_that_came_before_tls() {
    let authority = Authority::new();
    let node = FakeNode::start("127.0.0.1").await;
    let stranger = FakeNode::start("127.0.0.1").await;
    let mut subscriber = node.subscriber(&authority);
    let forged = stranger.named() + "MSG t 1 6\r\nforged\r\n";
    let serve = async {
        node.serve(&authority, &forged, "").await;
        // After this failure, the subscriber tries a node that it knows of.
        drop(node.greet("").await);
        node.serve(&authority, &forged, MESSAGE).await;
    };
    tokio::select! {
        () = serve => assert_eq!(lines(subscriber.stdout()), ["genuine"]),
        _ = stranger.0.accept() => panic!("it went to the stranger"),
    }
}

#[tokio::test]
async fn subscriber_keeps_tls_and_the_certified_name_when_it_moves() {
    let authority = Authority::new();
    let first = FakeNode::start("127.0.0.1").await;
    // The certificate does not contain this address.
    let second = FakeNode::start("127.0.0.2").await;
    let mut subscriber = first.subscriber(&authority);
    first
        .serve(&authority, &first.named(), &second.named())
        .await;
    let fail = async {
        loop {
            drop(first.0.accept().await);
        }
    };
    let serve = async {
        let mut plain = second.greet(&info(&json!({}))).await;
        let sent = plain.read(&mut [0]).await.unwrap();
        assert_eq!(sent, 0, "the password went out without TLS");
        second.serve(&authority, &second.named(), MESSAGE).await;
    };
    tokio::select! {
        () = serve => assert_eq!(lines(subscriber.stdout()), ["genuine"]),
        never = fail => never,
    }
}

#[tokio::test]
async fn commands_that_an_older_node_would_misread_ask_for_an_upgrade() {
    let node = FakeNode::start("127.0.0.1").await;
    let server = node.0.local_addr().unwrap().to_string();
    let greeting = info(&json!({ "tidings_job_times": true })) + "PONG\r\n";
    for command in ["claim t", "get t", "job submit t x", "stream write"] {
        let arguments: Vec<_> = command.split(' ').chain(["--server", &server]).collect();
        let command = Running::start(tidings(&arguments));
        let _connection = node.greet(&greeting).await;
        command.says("upgrade it");
        assert_eq!(command.end().0, Some(1));
    }
}

#[test]
fn publisher_passes_over_a_full_node() {
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "tidings.toml");
    fs::write(&config, "limits.sessions_max = 1").unwrap();
    let (full, other) = (Node::start(&["--config", &config]), Node::start(&[]));
    let _occupant = full.subscriber(&["t"]);
    let mut subscriber = other.subscriber(&["--count", "1", "t"]);
    let both = format!("{},{}", full.client, other.client);
    printed(&["pub", "--server", &both, "t", "x"]);
    assert_eq!(lines(subscriber.stdout()), ["x"]);
}

#[test]
fn drain_and_ready_never_move_to_another_node() {
    let (first, second) = (Node::start(&[]), Node::start(&[]));
    let both = format!("{},{}", first.http, second.http);
    for command in ["ready", "drain"] {
        let refused = complaint(tidings(&[command, "--http", &both]));
        assert!(refused.contains("names several nodes"), "{refused}");
    }
}
