use axum::Json;
use axum::extract::State;
use schemars::JsonSchema;
use serde::Serialize;
use tidings::NodeId;

use super::format::format_time;
use crate::callers::caller::Caller;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::Route;

#[derive(Serialize, JsonSchema)]
struct Routez {
    /// The node's name and incarnation.
    server_id: String,
    server_name: NodeId,
    #[schemars(extend("format" = "date-time"))]
    now: String,
    num_routes: usize,
    routes: Vec<NatsRoute>,
}

/// A link under the field names of the NATS server.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct NatsRoute {
    rid: u64,
    remote_id: String,
    remote_name: NodeId,
    /// Whether this node opened the link.
    did_solicit: bool,
    is_configured: bool,
    ip: String,
    port: u16,
    rtt: String,
    pending_size: usize,
    in_msgs: u64,
    out_msgs: u64,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /routez",
        "monitoring",
        "getRoutez",
        "List the links to other nodes for NATS tools",
    )
    .lenient()
    .answers(200, "The links that are up.")
    .json::<Routez>();
    table.add(route, routez);
}

/// Lists the links to other nodes that are up.
async fn routez(_: Caller, State(state): State<HttpState>) -> Json<Routez> {
    let links = state.node.links();
    let routes: Vec<_> = (1_u64..)
        .zip(&links)
        .filter_map(|(number, link)| {
            let up = link.up.as_ref()?;
            Some(NatsRoute {
                rid: number,
                remote_id: format!("{}-{}", link.peer, up.incarnation),
                remote_name: link.peer.clone(),
                did_solicit: up.dialled,
                is_configured: false,
                ip: up.remote.ip().to_string(),
                port: up.remote.port(),
                rtt: format!("{}µs", up.round_trip.as_micros()),
                pending_size: link.queued_bytes,
                in_msgs: link.carried.received,
                out_msgs: link.carried.sent,
            })
        })
        .collect();
    Json(Routez {
        server_id: state.id(),
        server_name: state.node.name().clone(),
        now: format_time(state.node.unix_time()),
        num_routes: routes.len(),
        routes,
    })
}
