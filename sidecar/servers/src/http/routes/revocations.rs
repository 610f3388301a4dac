use axum::Json;
use axum::extract::State;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::api::RevocationAnswer;
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::JsonBody;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::Route;
use crate::token_revocations::RevokeError;

/// A request to revoke the tokens of a user.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RevocationRequest {
    /// A JWT with the `typ` `revocation+jwt` and the claims `sub` and `iat`, signed with a token key.
    /// With `sid` or `jti`, it revokes only the tokens that have the same value in that claim.
    token: String,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "POST /v1/revocations",
        "cluster",
        "revokeUser",
        "Revoke the tokens of a user",
    )
    .describe(
        "Ends the user's connections on all nodes. For as long as a token can last, nodes refuse the \
         user's tokens unless they have a later `iat`. A revocation may also name one login.",
    )
    .takes_json::<RevocationRequest>("The signed revocation.")
    .answers(200, "The revocation is in force, and is stored.")
    .json::<RevocationAnswer>()
    .refuses(400, "The revocation is invalid.")
    .refuses(503, "The node has no room for more revocations, or cannot store this one.");
    table.add(route, revoke);
}

async fn revoke(
    _: Caller,
    State(state): State<HttpState>,
    JsonBody(request): JsonBody<RevocationRequest>,
) -> Result<Json<RevocationAnswer>, Error> {
    let revoked = state.revoker.revoke(&request.token).await;
    revoked.map(Json).map_err(|error| match error {
        RevokeError::Token(_) if !error.is_temporary() => Error::bad_request(error),
        _ => Error::unavailable(error),
    })
}
