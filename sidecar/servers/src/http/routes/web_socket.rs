use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;

use crate::auth::ClientOrigin;
use crate::gateway::{Upgrade, WebSocket};
use crate::http::error::Error;
use crate::http::route_table::RouteTable;
use crate::http::stall_timeout::StallTimeout;
use crate::http::state::HttpState;
use crate::interface::route::Route;

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /nats",
        "protocols",
        "connectWebSocket",
        "Connect a NATS client by WebSocket",
    )
    .lenient()
    .describe(
        "Upgrades the connection to WebSocket version 13. The client then speaks the NATS \
         client protocol, and sends its credentials in `CONNECT`.",
    )
    .answers(101, "The connection is now a WebSocket.")
    .refuses(400, "The request is not a WebSocket upgrade of version 13.")
    .refuses(
        403,
        "The request comes from a web page whose origin is not in `gateway.origins`.",
    )
    .refuses(404, "The node has no client gateway.")
    .refuses(503, "Too many clients are connected.");
    table.add(route, connect);
}

/// Lets a client of the gateway connect by WebSocket.
async fn connect(
    State(state): State<HttpState>,
    Extension(origin): Extension<ClientOrigin>,
    mut request: Request,
) -> Result<Response, Error> {
    let Some(gateway) = state.gateway else {
        let problem = "this node has no client gateway";
        return Err(Error::new(StatusCode::NOT_FOUND, problem));
    };
    let upgrade = Upgrade::new(&mut request, gateway.config());
    let upgrade = upgrade.map_err(|(status, problem)| Error::new(status, problem))?;
    let (parts, ()) = upgrade.response.into_parts();
    if !gateway.serve_upgraded(upgrade.connection, origin, socket) {
        return Err(Error::unavailable("too many clients are connected"));
    }
    Ok(Response::from_parts(parts, Body::empty()))
}

/// Returns the TCP socket below the server's own, and the bytes that the server has read ahead.
fn socket(upgraded: Upgraded) -> Option<WebSocket> {
    let parts = upgraded.downcast::<TokioIo<StallTimeout>>().ok()?;
    let stream = parts.io.into_inner().into_inner();
    Some(WebSocket::plain(stream, parts.read_buf))
}
