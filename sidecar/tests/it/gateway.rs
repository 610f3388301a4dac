//! The client gateway over TCP, tested with raw protocol text and with a client library.

pub(crate) mod agent;
mod answers;
mod claims;
mod first_requests;
mod jobs;
mod limits;
mod protocol;
mod refusals;
mod services;
mod stopping;
mod storing;
mod streams;
mod subscriptions;

use std::time::Duration;

use futures::StreamExt;
use serde_json::{Value, json};
use tidings::config::{Count, Time};
use tidings::{LocalCluster, Message, Pattern, Scope, SessionOptions};
use tidings_servers::{Config, GatewayConfig, HttpConfig, http};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::DEADLINE;
use crate::client::Client;
use crate::clock::SteadyClock;
use crate::test_gateway::TestGateway;

const QUIET: &str = r#"{"verbose":false,"headers":true,"name":"quiet"}"#;

/// Starts a node with a gateway.
async fn start() -> TestGateway {
    start_with(Config::default()).await
}

async fn start_with(config: Config) -> TestGateway {
    TestGateway::open_on(config.node, config.gateway).await
}

impl TestGateway {
    /// Connects a client and sends these options, unless they are empty.
    async fn client(&self, options: &str) -> Client {
        let mut client = self.plain().await;
        assert!(client.line().await.starts_with("INFO {"));
        if !options.is_empty() {
            client.send(format!("CONNECT {options}\r\n")).await;
        }
        client
    }
}
