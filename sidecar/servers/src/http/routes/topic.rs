use axum::Json;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get};
use serde::Deserialize;
use tidings::topics::DescribeError;
use tidings::{Pattern, Scope, Topic};

use super::publish::publish;
use crate::api::{DescribeRequest, TopicAnswer};
use crate::common::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{JsonBody, Path, Query};
use crate::http::state::HttpState;

/// Returns the routes of one topic. [`HostPolicy`](crate::http::host_policy::HostPolicy)
/// keeps web pages from those that change something.
pub(super) fn routes() -> MethodRouter<HttpState> {
    get(show)
        .put(describe)
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
        .post(publish)
}

#[derive(Debug, Deserialize)]
pub(super) struct ScopeQuery {
    pub(super) scope: Option<Scope>,
}

async fn show(
    State(HttpState { node, .. }): State<HttpState>,
    caller: Caller,
    Path(pattern): Path<Pattern>,
    Query(ScopeQuery { scope }): Query<ScopeQuery>,
) -> Result<Json<TopicAnswer>, Error> {
    let scope = caller.readable_scope(scope)?;
    let view = node.view();
    Ok(Json(TopicAnswer::new(view.topic(&scope, &pattern), &view)))
}

async fn describe(
    State(HttpState { node, .. }): State<HttpState>,
    caller: Caller,
    Path(topic): Path<Topic>,
    Query(ScopeQuery { scope }): Query<ScopeQuery>,
    body: Result<JsonBody<DescribeRequest>, Error>,
) -> Result<Json<TopicAnswer>, Error> {
    caller.check_describe(&topic)?;
    // The answer shows the topic, so the caller must be allowed to see it.
    let scope = caller.readable_scope(Some(caller.publish_scope(scope)?))?;
    let JsonBody(request) = body?;
    let info = request.try_into().map_err(Error::bad_request)?;
    node.describe_topic(&scope, &topic, info)
        .map_err(|error| match error {
            DescribeError::Full { .. } => Error::new(StatusCode::INSUFFICIENT_STORAGE, error),
            _ => Error::bad_request(error),
        })?;
    let view = node.view();
    let summary = view.topic(&scope, &Pattern::from(&topic));
    Ok(Json(TopicAnswer::new(summary, &view)))
}

/// Enough for the longest description, even if every character of its schema is escaped.
const REQUEST_BYTES_MAX: usize = 64 << 10;
