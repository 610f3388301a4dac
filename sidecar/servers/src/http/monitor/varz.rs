use std::net::SocketAddr;
use std::thread::available_parallelism;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};
use tidings::NodeId;

use super::format::{format_duration, format_time};
use crate::callers::caller::Caller;
use crate::gateway::{GatewayConfig, NATS_VERSION, TlsOffer};
use crate::http::error::Error;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::Route;

/// Settings and statistics under the field names of the NATS server. Only the main fields are listed
/// here.
#[derive(Serialize, JsonSchema)]
struct Varz {
    /// The node's name and incarnation.
    server_id: String,
    #[schemars(extend("format" = "date-time"))]
    now: String,
    server_name: NodeId,
    /// The version of the NATS server whose client protocol the node speaks.
    version: &'static str,
    /// The version of Tidings.
    tidings: &'static str,
    connections: usize,
    subscriptions: usize,
    in_msgs: u64,
    out_msgs: u64,
    in_bytes: u64,
    out_bytes: u64,
    slow_consumers: u64,
    routes: u64,
    mem: u64,
    cpu: f64,
    /// Whether the node is draining.
    lame_duck_mode: bool,
    #[serde(flatten)]
    others: Map<String, Value>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /varz",
        "monitoring",
        "getVarz",
        "Get settings and statistics for NATS tools",
    )
    .lenient()
    .answers(200, "The settings and statistics.")
    .json::<Varz>();
    table.add(route, varz);
}

/// Reports settings and statistics of the node.
async fn varz(_: Caller, State(state): State<HttpState>) -> Result<Json<Varz>, Error> {
    let builder = state.builder.clone();
    Ok(builder.build(move || Json(answer(&state))).await?)
}

/// The fields have the names of the NATS server. Sections that a node lacks are empty.
fn answer(state: &HttpState) -> Varz {
    let (node, clients) = (&state.node, &state.clients);
    let (gateway, limits) = (clients.config(), &node.config().limits);
    let (started, now) = (node.started_unix(), node.unix_time());
    let age = now.saturating_sub(started);
    let totals = clients.totals();
    let links = node.stats().transport.map_or(0, |links| links.links);
    let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let cores = available_parallelism().map_or(1, usize::from);
    let host =
        |addr: Option<SocketAddr>| addr.map_or_else(String::new, |addr| addr.ip().to_string());
    let port = |addr: Option<SocketAddr>| addr.map_or(0, |addr| addr.port());
    let settings = json!({
        "proto": 1,
        "go": "none",
        "host": host(clients.listens()),
        "port": port(clients.listens()),
        "max_connections": limits.sessions_max.get(),
        "max_subscriptions": limits.subscriptions_per_session_max.get(),
        "ping_interval": nanoseconds(gateway.ping_interval.get()),
        "ping_max": gateway.pings_out_max.get(),
        "http_host": host(state.listens),
        "http_port": port(state.listens),
        "http_base_path": "",
        "https_port": 0,
        "auth_timeout": gateway.connect_timeout.get().as_secs_f64(),
        "max_control_line": gateway.line_bytes_max.get(),
        "max_payload": limits.payload_bytes_max.get(),
        "max_pending": gateway.mailbox.bytes_max.get(),
        "cluster": { "name": node.cluster().as_str() },
        "gateway": {},
        "leaf": {},
        "mqtt": {},
        "websocket": web_socket(gateway),
        "jetstream": {},
        "tls_timeout": gateway.tls.timeout.get().as_secs_f64(),
        "write_deadline": 0,
        "config_load_time": format_time(started),
    });
    let tls = TlsOffer::new(&gateway.tls);
    let urls = &clients.announcement().connect_urls;
    let is_set = |flag: bool| flag.then_some(true);
    let optional = json!({
        "auth_required": is_set(gateway.identities.requires_credentials()),
        "tls_required": is_set(tls.tls_required),
        "tls_verify": is_set(tls.tls_verify),
        "connect_urls": Some(urls).filter(|urls| !urls.is_empty()),
    });
    let activity = json!({
        "start": format_time(started),
        "uptime": format_duration(age),
        "cores": cores,
        "gomaxprocs": cores,
        "total_connections": totals.connections,
        "remotes": links,
        "leafnodes": 0,
    });
    // One `json!` cannot hold so many fields.
    let parts = [settings, optional, activity].into_iter();
    let others = parts
        .filter_map(|part| part.as_object().cloned())
        .flatten()
        .filter(|(_, value)| !value.is_null())
        .collect();
    Varz {
        server_id: state.id(),
        now: format_time(now),
        server_name: node.name().clone(),
        version: NATS_VERSION,
        tidings: env!("CARGO_PKG_VERSION"),
        connections: clients.connected(),
        subscriptions: totals.subscriptions,
        in_msgs: totals.counts.in_msgs,
        out_msgs: totals.counts.out_msgs,
        in_bytes: totals.counts.in_bytes,
        out_bytes: totals.counts.out_bytes,
        slow_consumers: totals.slow_consumers,
        routes: links,
        mem: state.usage.memory_bytes(),
        cpu: state.usage.cpu_percent(age),
        lame_duck_mode: clients.is_draining(),
        others,
    }
}

/// Describes the listener for WebSocket alone, if there is one.
fn web_socket(gateway: &GatewayConfig) -> Value {
    let Some(addr) = gateway.websocket else {
        return json!({});
    };
    let mut description = json!({ "host": addr.ip().to_string(), "port": addr.port() });
    if gateway.tls.cert.is_none() {
        description["no_tls"] = true.into();
    }
    if !gateway.origins.is_empty() {
        description["allowed_origins"] = gateway.origins.clone().into();
    }
    description
}
