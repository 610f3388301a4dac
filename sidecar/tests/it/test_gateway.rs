//! A client gateway on a free port, in the process of the test.

use std::net::SocketAddr;

use tidings::{Config, Node, Pattern, Scope};
use tidings_servers::gateway::{Clients, Gateway, UnixSocketListener};
use tidings_servers::{FileMode, GatewayConfig, HttpConfig, http};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::DEADLINE;
use crate::client::Client;

/// A node and its gateway.
pub(crate) struct TestGateway {
    pub(crate) node: Node,
    pub(crate) gateway: Gateway,
    /// The address of the TCP listener.
    pub(crate) addr: SocketAddr,
}

impl TestGateway {
    pub(crate) async fn open(config: GatewayConfig) -> Self {
        Self::open_on(Config::default(), config).await
    }

    pub(crate) async fn open_on(node: Config, config: GatewayConfig) -> Self {
        let node = Node::start(node, None).await.unwrap();
        Self::of(&node, config).await
    }

    /// Opens the gateway of a node that already runs.
    pub(crate) async fn of(node: &Node, config: GatewayConfig) -> Self {
        let (listener, addr) = listen().await;
        let gateway = Gateway::new(node, config, Some(addr)).unwrap();
        gateway.serve(listener);
        Self {
            node: node.clone(),
            gateway,
            addr,
        }
    }

    pub(crate) fn clients(&self) -> &Clients {
        self.gateway.clients()
    }

    /// Opens a TCP connection without TLS.
    pub(crate) async fn plain(&self) -> Client {
        Client::open(self.addr).await
    }

    /// Opens a listener for WebSocket only, and returns its address.
    pub(crate) async fn web_socket(&self) -> SocketAddr {
        let (listener, addr) = listen().await;
        self.gateway.serve_web_socket(listener);
        addr
    }

    /// Opens a listener for HTTP, which also serves WebSocket, and returns its address.
    pub(crate) async fn http(&self) -> SocketAddr {
        let (listener, addr) = listen().await;
        let (config, gateway) = (HttpConfig::default(), Some(self.gateway.clone()));
        http::serve(
            &self.node,
            listener,
            config,
            self.gateway.clients(),
            gateway,
        );
        addr
    }

    pub(crate) async fn unix(&self, path: &std::path::Path) {
        let listener = UnixSocketListener::bind(path, FileMode::OWNER)
            .await
            .unwrap();
        self.gateway.serve_unix(listener);
    }

    /// Waits until the topic has this number of members.
    pub(crate) async fn members_become(&self, topic: &str, count: usize) {
        let wait = async {
            while self.members(topic) != count {
                sleep(std::time::Duration::from_millis(5)).await;
            }
        };
        let in_time = timeout(DEADLINE, wait).await;
        let members = self.members(topic);
        assert!(
            in_time.is_ok(),
            "{topic} has {members} members, not {count}"
        );
    }

    pub(crate) fn members(&self, topic: &str) -> usize {
        let (scope, pattern) = (Scope::default(), Pattern::parse(topic).unwrap());
        self.node.local_members(&scope, &pattern).len()
    }
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    (listener, addr)
}
