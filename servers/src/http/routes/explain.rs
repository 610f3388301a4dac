use axum::Json;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use serde::Deserialize;
use tidings::config::Time;
use tidings::{Pattern, Scope};

use crate::api::ExplainAnswer;
use crate::common::caller::Caller;
use crate::http::error::Error;
use crate::http::state::HttpState;

#[derive(Debug, Deserialize)]
pub(super) struct ExplainQuery {
    scope: Option<Scope>,
    /// How long the other nodes may take to answer.
    #[serde(default = "timeout")]
    timeout: Timeout,
}

/// Compares what this node and the others know of a topic. Only a few requests run at a time,
/// because each costs all nodes something.
pub(super) async fn explain(
    State(state): State<HttpState>,
    caller: Caller,
    topic: Result<Path<Pattern>, PathRejection>,
    query: Result<Query<ExplainQuery>, QueryRejection>,
) -> Result<Json<ExplainAnswer>, Error> {
    let Path(topic) = topic?;
    let Query(ExplainQuery { scope, timeout }) = query?;
    let scope = caller.readable_scope(scope)?;
    let _place = state.explainer.acquire().await?;
    let (node, limit) = (state.node, timeout.get());
    let explained = node.explain(scope.clone(), topic.clone(), limit).await;
    Ok(Json(ExplainAnswer::new(scope, topic, explained)))
}

fn timeout() -> Timeout {
    Time::of_ms::<2_000>()
}

type Timeout = Time<1, 8_000>;
