//! The kept message of a topic.

use axum::Json;
use axum::http::StatusCode;
use tidings::Topic;

use super::topic::ScopeQuery;
use crate::api::message::MessageEvent;
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::interface::route::Route;

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /v1/topics/{topic}/kept",
        "messages",
        "getKeptMessage",
        "Get the kept message",
    )
    .describe("Answers at once from this node's copy, without subscribing.")
    .query::<ScopeQuery>()
    .parameter::<Topic>("topic", "The topic, percent-encoded.")
    .answers(200, "The message, with its age.")
    .json::<MessageEvent>()
    .refuses(404, "The topic has no kept message.");
    table.add(route, get);
}

async fn get(
    caller: Caller,
    Path(topic): Path<Topic>,
    Query(query): Query<ScopeQuery>,
) -> Result<Json<MessageEvent>, Error> {
    let scope = caller.publish_scope(query.scope)?;
    let Some(kept) = caller.shared_session(&scope)?.kept(&topic)? else {
        let problem = format!("{topic} has no kept message");
        return Err(Error::new(StatusCode::NOT_FOUND, problem).with_code("unknown"));
    };
    Ok(Json(MessageEvent::new(&kept)))
}
