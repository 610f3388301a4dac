use axum::Json;
use axum::extract::State;

use crate::api::CheckupAnswer;
use crate::common::caller::Caller;
use crate::http::state::HttpState;

/// Tests the node against its peers.
pub(super) async fn check(_: Caller, State(state): State<HttpState>) -> Json<CheckupAnswer> {
    Json(CheckupAnswer::of(&state.node).await)
}
