use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use crate::common::caller::Caller;
use crate::http::error::Error;
use crate::http::state::HttpState;
use crate::policy::ShownPolicy;

/// Shows the newest policy that the node knows.
pub(super) async fn show(
    _: Caller,
    State(state): State<HttpState>,
) -> Result<Json<ShownPolicy>, Error> {
    let policy = state.node.policies().and_then(|all| all.newest());
    let none = || Error::new(StatusCode::NOT_FOUND, "this node knows no policy");
    let shown = ShownPolicy::of(&policy.ok_or_else(none)?);
    let unreadable = |error| format!("this node cannot read the policy: {error}");
    shown
        .map(Json)
        .map_err(|error| Error::new(StatusCode::INTERNAL_SERVER_ERROR, unreadable(error)))
}
