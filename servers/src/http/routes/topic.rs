use axum::Json;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get};
use serde::Deserialize;
use tidings::topics::{DescribeError, SchemaError};
use tidings::{Pattern, Scope, Topic};

use super::json_body::JsonBody;
use super::publish::publish;
use crate::api::{DescribeRequest, TopicAnswer};
use crate::common::caller::Caller;
use crate::http::error::Error;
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
    topic: Result<Path<Pattern>, PathRejection>,
    query: Result<Query<ScopeQuery>, QueryRejection>,
) -> Result<Json<TopicAnswer>, Error> {
    let Path(pattern) = topic?;
    let Query(ScopeQuery { scope }) = query?;
    let scope = caller.readable_scope(scope)?;
    let view = node.view();
    Ok(Json(TopicAnswer::new(view.topic(&scope, &pattern), &view)))
}

async fn describe(
    State(HttpState { node, .. }): State<HttpState>,
    caller: Caller,
    topic: Result<Path<Topic>, PathRejection>,
    query: Result<Query<ScopeQuery>, QueryRejection>,
    body: Result<JsonBody<DescribeRequest>, Error>,
) -> Result<Json<TopicAnswer>, Error> {
    let Path(topic) = topic?;
    let Query(ScopeQuery { scope }) = query?;
    caller.check_describe(&topic)?;
    // The answer shows the topic, so the caller must be allowed to see it.
    let scope = caller.readable_scope(Some(caller.publish_scope(scope)?))?;
    let JsonBody(request) = body?;
    let info = request.try_into();
    let info = info.map_err(|error: SchemaError| Error::bad_request(error.to_string()))?;
    let described = node.describe_topic(&scope, &topic, info);
    described.map_err(|error| Error::new(status(&error), error.to_string()))?;
    let view = node.view();
    let summary = view.topic(&scope, &Pattern::from(&topic));
    Ok(Json(TopicAnswer::new(summary, &view)))
}

fn status(error: &DescribeError) -> StatusCode {
    match error {
        DescribeError::Full { .. } => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// Enough for the longest description, even if every character of its schema is escaped.
const REQUEST_BYTES_MAX: usize = 64 << 10;
