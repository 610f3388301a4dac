//! End-to-end tests of the sidecar: clients of NATS, HTTP and MCP, and the command line.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod access;
mod browsers;
mod cli;
#[path = "../../../node/tests/it/clock.rs"]
mod clock;
mod draining;
mod gateway;
mod http;
mod http_bodies;
mod http_claims;
mod http_jobs;
mod http_long_waits;
mod http_publish_watch;
mod http_streams;
mod mcp;
mod metrics;
mod monitoring;
mod operations;
mod test_gateway;
mod tokens;
mod transports;

use std::time::Duration;

use tidings_test_client as client;

/// How long a test waits for an outcome. Only a failing test waits that long.
const DEADLINE: Duration = Duration::from_secs(60);

/// Unlike reqwest's default client, it spends no time on reading the authorities of the system.
fn http_client() -> reqwest::Client {
    tidings_servers::tls::client::http_builder()
        .build()
        .unwrap()
}

async fn http_get(url: impl reqwest::IntoUrl) -> reqwest::Result<reqwest::Response> {
    http_client().get(url).send().await
}
