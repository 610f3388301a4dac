//! What a node says about itself before a client has authenticated.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How a listener receives a new connection.
#[derive(Debug)]
pub(crate) enum Greeting {
    Node(NodeInfo),
    /// It closes the connection, as a node does while it stops.
    Closed,
    /// It waits for the client, as a node with `handshake_first` does.
    Silent,
    NatsServer,
    OtherProgram,
}

/// The fields of INFO that describe the node.
#[derive(Debug, Deserialize)]
pub(crate) struct NodeInfo {
    #[serde(rename = "tidings")]
    pub(crate) version: String,
    #[serde(rename = "tidings_http")]
    pub(crate) http: Option<SocketAddr>,
    #[serde(default)]
    pub(crate) auth_required: bool,
    #[serde(default)]
    pub(super) tls_required: bool,
}

impl Greeting {
    /// Reads the first line of a new connection.
    pub(crate) async fn read(stream: TcpStream, wait: Duration) -> Self {
        let mut line = Vec::new();
        let mut stream = BufReader::new(stream.take(LINE_BYTES_MAX));
        let read = timeout(wait, stream.read_until(b'\n', &mut line)).await;
        match line.strip_prefix(b"INFO ") {
            Some(info) => serde_json::from_slice(info).map_or(Self::NatsServer, Self::Node),
            None if !line.is_empty() => Self::OtherProgram,
            None if read.is_ok() => Self::Closed,
            None => Self::Silent,
        }
    }
}

/// Returns the address of a listener of the node at `host`. It is never one of another machine,
/// because the caller sends its credentials there.
pub(crate) fn on_host(listener: SocketAddr, host: IpAddr) -> Option<SocketAddr> {
    match listener.ip() {
        ip if ip.is_unspecified() || ip == host => Some(SocketAddr::new(host, listener.port())),
        ip => (ip.is_loopback() && host.is_loopback()).then_some(listener),
    }
}

/// Whether the node at this address has no identities, and does not admit this user.
pub(crate) async fn refuses_this_user(node: SocketAddr, wait: Duration) -> bool {
    let asking = async {
        let mut stream = TcpStream::connect(node).await?;
        stream
            .write_all(b"CONNECT {\"verbose\":false}\r\nPING\r\n")
            .await?;
        let mut lines = BufReader::new(stream.take(LINE_BYTES_MAX)).lines();
        let _greeting = lines.next_line().await?;
        lines.next_line().await
    };
    let answer = timeout(wait, asking).await;
    matches!(answer, Ok(Ok(Some(line))) if line.starts_with("-ERR 'Authorization Violation: "))
}

const LINE_BYTES_MAX: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_cannot_send_its_client_to_another_machine() {
        let reached = |listener: &str| on_host(listener.parse().unwrap(), [10, 0, 0, 1].into());
        assert_eq!(reached("0.0.0.0:80"), "10.0.0.1:80".parse().ok());
        assert_eq!(reached("10.0.0.2:80"), None);
        assert_eq!(reached("127.0.0.1:80"), None);
    }
}
