//! HTTP for people, scripts and monitoring: the node's view of the cluster, its metrics, and ways
//! to publish and follow messages, and to submit jobs and work on them.
//!
//! Answers are JSON, and errors are `{"error": "…"}`. `/metrics` has the text format of Prometheus,
//! or OpenMetrics if the caller prefers that. All data comes from published snapshots. Long answers are
//! paged and built by separate threads, a few at a time. The number of connections is bounded, and
//! so is their age. Watchers keep their connections, but get at most half of them. So no request
//! holds up the node, and no caller keeps others out.
//!
//! HTTP never decides what a caller may do: the library does.

mod attempts;
mod browsers;
mod caller;
mod claimants;
mod config;
mod drops;
mod error;
mod extract;
mod feeds;
mod host_policy;
mod monitor;
mod openapi;
mod overview;
mod process_usage;
mod route_table;
mod routes;
mod server;
mod sharing;
mod stall_timeout;
mod state;
#[cfg(test)]
mod tests;
mod tokens;
mod web_page;

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use tokio::net::TcpListener;

use crate::callers::long_answers::LongAnswerPool;
use crate::callers::long_requests::LongRequestSlots;
use crate::gateway::{Clients, Gateway};
use crate::listeners::acceptor::{self, Acceptor};
use crate::listeners::descriptors;
use crate::mcp::Mcp;
use crate::reloads::Reloads;
use crate::tls::status::CertificateStatus;
use crate::token_revocations::Revoker;
pub use config::{HttpConfig, MetricsConfig};
use error::Error;
use feeds::Feeds;
use host_policy::HostPolicy;
use overview::Overviews;
use route_table::RouteTable;
use sharing::HostSessions;
use state::HttpState;
use tidings::Node;

/// The findings of a [sidecar](crate::Sidecar) that HTTP reports. All clones share one state.
#[derive(Debug, Clone, Default)]
pub(crate) struct SidecarStatus {
    pub(crate) certificate: CertificateStatus,
    pub(crate) reloads: Reloads,
}

/// Serves HTTP on this listener until the node stops.
///
/// `GET /` is a page that shows the cluster, and `GET /v1/openapi.json` describes all routes.
///
/// `clients` are the clients that it reports. Like the client gateway, HTTP keeps the node running:
/// it ends with [`Node::leave`] or when its token is cancelled.
///
/// With a `gateway`, its clients can connect by WebSocket under `/nats`. They count as clients of the
/// gateway and not as connections of HTTP.
pub fn serve(
    node: &Node,
    listener: TcpListener,
    config: HttpConfig,
    clients: &Clients,
    gateway: Option<Gateway>,
) {
    let revoker = Revoker::spawn(node, config.identities.logins());
    let status = SidecarStatus::default();
    serve_all(node, listener, config, clients, gateway, status, revoker);
}

pub(crate) fn serve_all(
    node: &Node,
    listener: TcpListener,
    config: HttpConfig,
    clients: &Clients,
    gateway: Option<Gateway>,
    status: SidecarStatus,
    revoker: Revoker,
) {
    let listens = listener.local_addr().ok();
    let ip = listens.map(|addr| addr.ip());
    let readers = clients.config().origins.clone();
    let hosts = HostPolicy::new(ip, &config, readers);
    let connections = descriptors::http_slots(config.http_connections_max.get());
    let acceptor = Acceptor::new(listener, acceptor::slots(connections));
    let builder = LongAnswerPool::new();

    if config.metrics.has_names() {
        // The first call starts the counting.
        node.usage();
    }
    config.identities.logins().start(node);
    let state = HttpState {
        node: node.clone(),
        mcp: Mcp::new(node, config.mcp),
        hosts: Arc::new(HostSessions::new(clients.shared_calls().clone())),
        overviews: Overviews::start(node, clients, &status.certificate, &builder),
        certificate: status.certificate,
        reloads: status.reloads,
        builder,
        explainer: LongAnswerPool::new(),
        publishers: Arc::default(),
        watchers: LongRequestSlots::among(node, connections),
        feeds: Feeds::start(node),
        attempts: Arc::default(),
        claimants: Arc::default(),
        clients: clients.clone(),
        gateway,
        listens,
        usage: Arc::default(),
        identities: config.identities,
        revoker,
        scope: config.scope,
        metrics: config.metrics,
    };
    node.spawn(server::run(
        node.clone(),
        acceptor,
        router().with_state(state),
        hosts,
    ));
}

fn router() -> Router<HttpState> {
    let mut table = RouteTable::default();
    routes::add_routes(&mut table);
    monitor::add_routes(&mut table);
    web_page::add_routes(&mut table);
    table
        .into_router()
        .fallback(async || Error::new(StatusCode::NOT_FOUND, "unknown path"))
        .method_not_allowed_fallback(async || {
            let problem = "this path does not support the method; the `Allow` header lists those that it does";
            Error::new(StatusCode::METHOD_NOT_ALLOWED, problem)
        })
}
