//! The routes that show, describe and explain one topic.

use axum::Json;
use axum::extract::{DefaultBodyLimit, State};
use axum::handler::Handler;
use axum::http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::config::Time;
use tidings::topics::DescribeError;
use tidings::{Pattern, Scope, Topic};

use crate::api::{DescribeRequest, ExplainAnswer, TopicAnswer};
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{JsonBody, Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::Route;

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct ScopeQuery {
    /// The scope, if it is not your own.
    pub(super) scope: Option<Scope>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /v1/topics/{topic}",
        "topics",
        "getTopic",
        "Get a topic's description and member count",
    )
    .query::<ScopeQuery>()
    .parameter::<Pattern>("topic", "The topic or pattern, percent-encoded.")
    .answers(
        200,
        "The topic. A topic that nobody uses has zero members and no `info`.",
    )
    .json::<TopicAnswer>();
    table.add(route, show);

    let route = Route::new(
        "PUT /v1/topics/{topic}",
        "topics",
        "describeTopic",
        "Replace a topic's description",
    )
    .describe(
        "The caller's role must allow it to describe the topic, to publish on it, and to see \
         its scope. An empty object removes the description.",
    )
    .query::<ScopeQuery>()
    .parameter::<Topic>("topic", "The topic, percent-encoded.")
    .takes_json::<DescribeRequest>("The new description.")
    .answers(200, "The topic with its new description.")
    .json::<TopicAnswer>()
    .refuses(
        400,
        "A parameter is invalid, the body is not JSON in UTF-8, a text is empty or too long, \
         or the JSON Schema cannot be used.",
    )
    .refuses(413, "The body is longer than 64 KiB.")
    .refuses(415, "The content type is not JSON.")
    .refuses(
        422,
        "The body is not an object, or has an unknown field or a field of the wrong type.",
    )
    .refuses(
        507,
        "This node already holds as many descriptions as it may.",
    );
    table.add(
        route,
        describe.layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX)),
    );

    let route = Route::new(
        "GET /v1/topics/{topic}/explain",
        "topics",
        "explainTopic",
        "Compare what all nodes know about a topic",
    )
    .describe("Asks every live node, so a node runs only two of these requests at a time.")
    .query::<ExplainQuery>()
    .parameter::<Pattern>("topic", "The topic or pattern, percent-encoded.")
    .answers(200, "The explanation.")
    .json::<ExplainAnswer>();
    table.add(route, explain);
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

#[derive(Debug, Deserialize, JsonSchema)]
struct ExplainQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// How long the other nodes may take to answer, from 1 ms to 8 s.
    #[schemars(extend("default" = "2s"))]
    timeout: Option<Time<1, 8_000>>,
}

/// Compares what this node and the others know of a topic. Only a few requests run at a time,
/// because each costs all nodes something.
async fn explain(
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

/// Enough for the longest description, even if every character of its schema is escaped.
const REQUEST_BYTES_MAX: usize = 64 << 10;
