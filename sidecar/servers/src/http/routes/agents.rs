use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use tidings::Scope;
use tidings::agents::{AgentFilter, AgentId};

use crate::api::AgentPageAnswer;
use crate::common::caller::Caller;
use crate::common::pager::{self, PageItems};
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::state::HttpState;

#[derive(Debug, Deserialize)]
pub(super) struct AgentsQuery {
    scope: Option<Scope>,
    #[serde(default = "pager::page_items")]
    limit: PageItems,
    after: Option<AgentId>,
}

pub(super) async fn list(
    State(state): State<HttpState>,
    caller: Caller,
    Query(query): Query<AgentsQuery>,
) -> Result<Response, Error> {
    let filter = AgentFilter {
        scope: caller.readable_scopes(query.scope)?,
        after: query.after,
        limit: query.limit.get(),
    };
    let page = state.node.agents(filter).await;
    let build = move || Json(AgentPageAnswer::from(page)).into_response();
    Ok(state.builder.build(build).await?)
}
