//! HTTP for people, scripts and monitoring: the node's view of the cluster, its metrics, and ways
//! to publish and follow messages.
//!
//! Answers are JSON, and errors are `{"error": "…"}`. `/metrics` has the text format of Prometheus,
//! or OpenMetrics if the caller prefers that. All data comes from published snapshots. Long answers are
//! paged and built by separate threads, a few at a time. The number of connections is bounded, and
//! so is their age. Watchers keep their connections, but get at most half of them. So no request
//! holds up the node, and no caller keeps others out.
//!
//! HTTP never decides what a caller may do: the library does.

mod browsers;
mod caller;
mod config;
mod drops;
mod error;
mod feeds;
mod host_policy;
mod monitor;
mod overview;
mod process_usage;
mod routes;
mod server;
mod stall_timeout;
mod state;
mod web_page;

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use tokio::net::TcpListener;

use crate::common::long_answers::LongAnswerPool;
use crate::common::long_requests::LongRequestSlots;
use crate::common::publishers::PublisherSessions;
use crate::gateway::{Clients, Gateway};
use crate::listeners::acceptor::{self, Acceptor};
use crate::listeners::descriptors;
use crate::mcp::Mcp;
pub use config::{HttpConfig, MetricsConfig};
use error::Error;
use feeds::Feeds;
use host_policy::HostPolicy;
use overview::Overviews;
use state::HttpState;
use tidings::Node;

/// Serves HTTP on this listener until the node stops.
///
/// - `GET /`: a page that shows the cluster.
/// - `GET /v1/overview` (`?scope=`): nodes, links and the busiest topics every second, as
///   server-sent events.
/// - `GET /v1/nodes`, `/v1/topics`, `/v1/topics/{topic}/members` (`?scope=`): the view of this
///   node. `/v1/topics?described=true` lists the topics that have a description, with or without
///   members.
/// - `GET /v1/topics/{topic}` (`?scope=`): the number of members and the description. `PUT` changes
///   the description.
/// - `GET /v1/topics/{topic}/explain` (`?scope=`, `?timeout=`): whether the nodes agree about a
///   topic.
/// - `GET /v1/topics/{pattern}/messages` (`?scope=`, `?linger=false`): messages, as server-sent
///   events.
/// - `GET /v1/watch` (`?topic=`, `?scope=`, `?nodes=true`): changes, as server-sent events.
/// - `POST /v1/streams` (`?scope=`): writes the body to a new stream as it arrives.
///   `GET /v1/streams/{id}` (`?scope=`, `?from=`): the chunks of a stream, as server-sent events.
/// - `POST /v1/topics/{topic}` (`?scope=`, `?reach=local`, `?node=`): publishes the body.
/// - `GET /v1/policy`: the cluster's policy, without secrets.
/// - `GET /livez`: whether the node runs. `GET /readyz`: whether it has found the cluster.
/// - `GET /metrics`: the metrics of the node.
/// - `GET /varz`, `/connz`, `/subsz`, `/routez`, `/healthz`: data for the tools of NATS, as far as
///   a node has it.
/// - `POST /mcp`: an MCP server through which agents publish, subscribe and receive.
/// - `GET /v1/drain`: whether clients are being sent to other nodes. `POST` from this machine
///   starts that.
///
/// Topics and members come in pages of `?limit=` items (default 1,000, at most 10,000). The `Link`
/// header has the address of the next page with `rel="next"`, except on the last page. Each page
/// shows the present state, so changes between two pages may be missed.
///
/// `clients` are the clients that it reports. Like the client gateway, HTTP keeps the node running:
/// it ends with [`Node::leave`] or when its token is cancelled.
pub fn serve(node: &Node, listener: TcpListener, config: HttpConfig, clients: &Clients) {
    serve_all(node, listener, config, clients, None);
}

/// Serves HTTP like [`serve`], and lets clients of this gateway connect by WebSocket under `/nats`.
/// They count as clients of the gateway and not as connections of HTTP.
pub fn serve_with_gateway(
    node: &Node,
    listener: TcpListener,
    config: HttpConfig,
    gateway: &Gateway,
) {
    let clients = gateway.clients();
    serve_all(node, listener, config, clients, Some(gateway.clone()));
}

fn serve_all(
    node: &Node,
    listener: TcpListener,
    config: HttpConfig,
    clients: &Clients,
    gateway: Option<Gateway>,
) {
    let listens = listener.local_addr().ok();
    let (ip, identities) = (listens.map(|addr| addr.ip()), config.identities.clone());
    let hosts = HostPolicy::new(ip, config.http_hosts, identities);
    let hosts = hosts.with_readers(clients.config().origins.clone());
    let connections = descriptors::http_slots(config.http_connections_max.get());
    let acceptor = Acceptor::new(listener, acceptor::slots(connections));
    let builder = LongAnswerPool::new();
    let publishers = Arc::<PublisherSessions>::default();
    let watchers = LongRequestSlots::among(connections);
    if config.metrics.has_names() {
        // The first call starts the counting.
        node.usage();
    }
    let state = HttpState {
        node: node.clone(),
        mcp: Mcp::new(node, config.mcp, &publishers, &watchers, &builder),
        overviews: Overviews::start(node, clients, &builder),
        builder,
        explainer: LongAnswerPool::new(),
        publishers,
        watchers,
        feeds: Feeds::start(node),
        clients: clients.clone(),
        gateway,
        listens,
        usage: Arc::default(),
        identities: config.identities,
        scope: config.scope,
        metrics: config.metrics,
    };
    node.spawn(server::run(node.clone(), acceptor, router(state), hosts));
}

fn router(state: HttpState) -> Router {
    routes::routes()
        .merge(monitor::routes())
        .merge(web_page::routes())
        .fallback(async || Error::new(StatusCode::NOT_FOUND, "unknown path"))
        .method_not_allowed_fallback(async || {
            let problem = "this path does not support the method; the `Allow` header lists those that it does";
            Error::new(StatusCode::METHOD_NOT_ALLOWED, problem)
        })
        .with_state(state)
}
