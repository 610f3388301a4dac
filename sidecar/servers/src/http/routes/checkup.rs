use axum::Json;
use axum::extract::State;

use crate::api::CheckupAnswer;
use crate::common::caller::Caller;
use crate::http::state::HttpState;

/// Tests the node against its peers.
pub(super) async fn check(_: Caller, State(state): State<HttpState>) -> Json<CheckupAnswer> {
    let certificate = &state.certificate;
    let (checkup, ()) = tokio::join!(CheckupAnswer::of(&state.node), certificate.check_renewal());
    Json(CheckupAnswer {
        renewal: certificate.renewal(),
        authority: certificate.authority(),
        ..checkup
    })
}
