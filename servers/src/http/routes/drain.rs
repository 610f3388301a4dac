use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};

use crate::api::DrainAnswer;
use crate::http::caller::ClusterObserver;
use crate::http::error::Error;
use crate::http::server::RemoteAddr;
use crate::http::state::HttpState;

/// Reports whether clients are being sent to other nodes.
pub(super) async fn state(_: ClusterObserver, State(state): State<HttpState>) -> Json<DrainAnswer> {
    Json(answer(&state, state.clients.is_draining()))
}

/// Asks that clients be sent to other nodes and that the node then leave. Only a caller on this
/// machine may do so: permission to look at a node is not enough to end it.
pub(super) async fn drain(
    _: ClusterObserver,
    State(state): State<HttpState>,
    Extension(RemoteAddr(remote)): Extension<RemoteAddr>,
) -> Result<(StatusCode, Json<DrainAnswer>), Error> {
    if !remote.ip().to_canonical().is_loopback() {
        let problem = "a node can be drained only from its own machine, over loopback";
        return Err(Error::new(StatusCode::FORBIDDEN, problem));
    }
    state.clients.ask_to_drain();
    Ok((StatusCode::ACCEPTED, Json(answer(&state, true))))
}

fn answer(state: &HttpState, draining: bool) -> DrainAnswer {
    DrainAnswer {
        node: state.node.name().clone(),
        draining,
        clients: state.clients.connected(),
    }
}
