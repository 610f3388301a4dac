//! The routes that examine the answering node.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use crate::api::CheckupAnswer;
use crate::callers::caller::Caller;
use crate::gateway::Gateway;
use crate::http::error::Error;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::Route;
use crate::policy::ShownPolicy;

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /v1/policy",
        "node",
        "getPolicy",
        "Get the cluster's policy",
    )
    .answers(200, "The newest policy that this node knows.")
    .json::<ShownPolicy>()
    .refuses(404, "The node knows no policy.")
    .refuses(500, "The policy has rules that this version cannot read.");
    table.add(route, policy);

    let route = Route::new(
        "POST /v1/checkup",
        "node",
        "checkUp",
        "Test the node against its peers",
    )
    .describe("Tests the node's ports, paths and clock, which takes a few seconds at most.")
    .answers(200, "The results.")
    .json::<CheckupAnswer>();
    table.add(route, check);
}

/// Shows the newest policy that the node knows.
async fn policy(_: Caller, State(state): State<HttpState>) -> Result<Json<ShownPolicy>, Error> {
    let policy = state.node.policies().and_then(|all| all.newest());
    let none = || Error::new(StatusCode::NOT_FOUND, "this node knows no policy");
    let shown = ShownPolicy::of(&policy.ok_or_else(none)?);
    let unreadable = |error| format!("this node cannot read the policy: {error}");
    shown
        .map(Json)
        .map_err(|error| Error::new(StatusCode::INTERNAL_SERVER_ERROR, unreadable(error)))
}

/// Tests the node against its peers.
async fn check(_: Caller, State(state): State<HttpState>) -> Json<CheckupAnswer> {
    let certificate = &state.certificate;
    let (checkup, ()) = tokio::join!(CheckupAnswer::of(&state.node), certificate.check_renewal());

    Json(CheckupAnswer {
        policy_outdated: state.identities.has_outdated_policy(),
        renewal: certificate.renewal(),
        authority: certificate.authority(),
        lacks_seeds: certificate.lacks_seeds(&state.node),
        client_certificate: state
            .gateway
            .as_ref()
            .and_then(Gateway::certificate)
            .map(Into::into),
        settings_needing_restart: state.reloads.needing_restart(),
        failed_reloads: state.reloads.failed(),
        faulty_key_sets: state.identities.logins().faulty_key_sets(),
        ..checkup
    })
}
