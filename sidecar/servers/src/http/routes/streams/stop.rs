//! Stops the writer of a named stream.

use std::time::Duration;

use axum::Json;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::streams::{FollowError, StreamId};
use tidings::{Scope, Topic};

use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::interface::route::Route;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StopQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// Stops only the stream with this ID, and not a newer one with the same name.
    stream: Option<StreamId>,
}

/// The result of stopping a stream.
#[derive(Serialize, JsonSchema)]
struct StreamStopResult {
    /// False if there was no open stream.
    stopped: bool,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "POST /v1/topics/{topic}/stream/stop",
        "streams",
        "stopStream",
        "Stop a named stream",
    )
    .describe(
        "Works on any node. The stream ends as `failed` with the reason `stopped`, its writer is \
             told, and its name is free.",
    )
    .parameter::<Topic>("topic", "The name of the stream.")
    .query::<StopQuery>()
    .answers(200, "Whether a stream was stopped.")
    .json::<StreamStopResult>();
    table.add(route, stop);
}

async fn stop(
    caller: Caller,
    Path(name): Path<Topic>,
    Query(query): Query<StopQuery>,
) -> Result<Json<StreamStopResult>, Error> {
    if let Some(id) = query.stream.as_ref().filter(|id| id.name() != Some(&name)) {
        return Err(Error::bad_request(format!(
            "the stream {id} does not have the name {name}"
        )));
    }
    let scope = caller.publish_scope(query.scope)?;
    let (session, _) = caller.open_session(scope).map_err(Error::unavailable)?;
    let stopping = async {
        let id = match query.stream {
            Some(id) => id,
            None => session.find_stream(&name, None, Duration::ZERO).await?.id,
        };
        session.stop_stream(&id).await
    };
    let stopped = match stopping.await {
        Err(FollowError::NoSuchName { .. } | FollowError::NoSuchStream { .. }) => false,
        stopped => stopped?,
    };
    Ok(Json(StreamStopResult { stopped }))
}
