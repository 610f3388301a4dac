//! The NATS client of all tests that send and read raw protocol text.
//!
//! Unlike a client library, it sends any bytes and shows exactly what the server sends. A method
//! panics if the connection fails or the server takes longer than a minute, which fails the test.
//! Where the server may close the connection, use the methods that begin with `try_`.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A `CONNECT` that turns `+OK` off and headers on.
pub const QUIET: &str = "CONNECT {\"verbose\":false,\"headers\":true}\r\n";

/// How long a client waits for the server. Only a failing test waits that long.
const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until the server has closed or reset the connection, and returns its remaining output.
pub async fn closed(mut stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut rest = Vec::new();
    let read = timeout(DEADLINE, stream.read_to_end(&mut rest)).await;
    // Closing a socket with unread input resets the connection.
    let _ = read.expect("the server closes");
    rest
}

/// Returns a topic that no other test of this process uses.
pub fn unique_topic() -> String {
    static LAST: AtomicU32 = AtomicU32::new(0);
    format!("unique.{}", LAST.fetch_add(1, Relaxed))
}

/// A client that sends and reads raw protocol text over any stream.
#[derive(Debug)]
pub struct Client<S = TcpStream> {
    /// The connection, for tests that control single reads and writes.
    pub stream: BufReader<S>,
}

impl Client {
    /// Connects over TCP, and leaves the server's `INFO` unread.
    pub async fn open(addr: SocketAddr) -> Self {
        Self::new(TcpStream::connect(addr).await.expect("the server listens"))
    }

    /// Connects over TCP to an address such as `127.0.0.1:4222`, and reads the server's `INFO`.
    pub async fn connect(addr: &str) -> Self {
        let mut client = Self::open(addr.parse().expect("an IP address with a port")).await;
        client.info().await;
        client
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Uses an established connection, such as a TLS stream or a Unix socket.
    pub fn new(stream: S) -> Self {
        Self {
            stream: BufReader::new(stream),
        }
    }

    /// Returns the connection, and discards any buffered output of the server.
    pub fn into_inner(self) -> S {
        self.stream.into_inner()
    }

    /// Sends these bytes.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes).await.expect("the connection is open");
    }

    /// Sends these bytes, and returns an error if the server has closed the connection.
    pub async fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.stream.write_all(bytes.as_ref()).await?;
        self.stream.flush().await
    }

    /// Reads the next line, without its end. Returns an empty line if the server has closed.
    pub async fn line(&mut self) -> String {
        self.try_line().await.expect("the server sends a line")
    }

    /// Like [`line`](Self::line), but returns an error if the server has reset the connection.
    pub async fn try_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        let read = timeout(DEADLINE, self.stream.read_line(&mut line)).await;
        read.expect("the server says something")?;
        Ok(line.trim_end_matches("\r\n").to_owned())
    }

    /// Reads the server's `INFO`.
    pub async fn info(&mut self) -> Value {
        let line = self.line().await;
        let info = line.strip_prefix("INFO ");
        let info = info.and_then(|json| serde_json::from_str(json).ok());
        info.unwrap_or_else(|| panic!("expected INFO, but got {line:?}"))
    }

    /// Sends operations that have no answer, and waits until the server has applied them.
    pub async fn tell(&mut self, bytes: impl AsRef<[u8]>) {
        self.send(bytes).await;
        self.send("PING\r\n").await;
        let mut line = self.line().await;
        // The server pings a worker that has been quiet for some seconds.
        while line == "PING" {
            line = self.line().await;
        }
        assert_eq!(line, "PONG");
    }

    /// Sends operations, and returns the server's lines until it has applied them or has closed.
    pub async fn ask(&mut self, text: &str) -> Vec<String> {
        // If the server has closed the connection, its last lines say why.
        let _ = self.try_send(format!("{text}PING\r\n")).await;
        self.until("PONG").await
    }

    /// Returns the lines before the first one that begins with `last`, and consumes that line, too.
    /// It also stops at an empty line and at the end of the connection.
    pub async fn until(&mut self, last: &str) -> Vec<String> {
        let mut lines = Vec::new();
        loop {
            let line = self.try_line().await.unwrap_or_default();
            if line.is_empty() || line.starts_with(last) {
                return lines;
            }
            lines.push(line);
        }
    }

    /// Reads until the server has closed.
    pub async fn rest(&mut self) -> String {
        let mut rest = String::new();
        let read = timeout(DEADLINE, self.stream.read_to_string(&mut rest)).await;
        let read = read.expect("the server closes");
        read.expect("the server sends text and does not reset the connection");
        rest
    }

    /// Checks that the server sends these lines next.
    pub async fn expect(&mut self, lines: &[&str]) {
        for expected in lines {
            assert_eq!(self.line().await, *expected);
        }
    }

    /// Checks that the server sends these bytes next.
    pub async fn expect_bytes(&mut self, expected: &[u8]) {
        let mut bytes = vec![0; expected.len()];
        let read = timeout(DEADLINE, self.stream.read_exact(&mut bytes)).await;
        let read = read.expect("the server says something");
        read.expect("the connection is open");
        assert_eq!(
            bytes.escape_ascii().to_string(),
            expected.escape_ascii().to_string()
        );
    }

    /// Checks that the server closes without further output.
    pub async fn expect_closed(&mut self) {
        assert_eq!(self.rest().await, "");
    }

    /// Like [`expect_closed`](Self::expect_closed), but the connection may also be reset. That
    /// happens if the server closes a socket with unread input.
    pub async fn expect_closed_or_reset(&mut self) {
        let rest = closed(&mut self.stream).await;
        assert_eq!(String::from_utf8_lossy(&rest), "");
    }

    /// Checks that the client is served: it subscribes to a new topic and receives what it
    /// publishes there. Returns the topic.
    pub async fn expect_served(&mut self) -> String {
        let topic = unique_topic();
        self.send(QUIET).await;
        self.send(format!(
            "SUB {topic} 7\r\nPUB {topic} 5\r\nhello\r\nPING\r\n"
        ))
        .await;
        let message = format!("MSG {topic} 7 5");
        self.expect(&[&message, "hello", "PONG"]).await;
        topic
    }
}
