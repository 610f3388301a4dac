use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use tidings::config::Time;
use tidings::{Pattern, Scope};

use crate::api::ExplainAnswer;
use crate::common::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::state::HttpState;

#[derive(Debug, Deserialize)]
pub(super) struct ExplainQuery {
    scope: Option<Scope>,
    /// How long the other nodes may take to answer.
    timeout: Option<Time<1, 8_000>>,
}

/// Compares what this node and the others know of a topic. Only a few requests run at a time,
/// because each costs all nodes something.
pub(super) async fn explain(
    State(state): State<HttpState>,
    caller: Caller,
    Path(topic): Path<Pattern>,
    Query(ExplainQuery { scope, timeout }): Query<ExplainQuery>,
) -> Result<Json<ExplainAnswer>, Error> {
    let scope = caller.readable_scope(scope)?;
    let _place = state.explainer.acquire().await?;
    let limit = timeout.unwrap_or(Time::of_ms::<2_000>()).get();
    let explained = state.node.explain(scope.clone(), topic.clone(), limit);
    Ok(Json(ExplainAnswer::new(scope, topic, explained.await)))
}
