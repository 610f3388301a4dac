use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::response::sse::Event;
use axum::{Extension, Json};
use futures::stream::unfold;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::events;
use crate::api::{DrainJobs, DrainProgress};
use crate::auth::ClientOrigin;
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::Route;

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /v1/drain",
        "node",
        "getDrain",
        "Get the progress of draining",
    )
    .answers(200, "The progress.")
    .json::<DrainProgress>();
    table.add(route, state);

    let route = Route::new("POST /v1/drain", "node", "drain", "Drain the node")
        .describe(
            "The node sends its clients and jobs to other nodes, leaves the cluster and exits.",
        )
        .answers(202, "Draining begins.")
        .json::<DrainProgress>()
        .refuses(
            403,
            "The request does not come from a loopback address, comes from a web page, or is not \
             allowed by the caller's role.",
        );
    table.add(route, drain);

    let route = Route::new(
        "GET /v1/drain/events",
        "node",
        "followDrain",
        "Follow a drain to its end",
    )
    .describe(
        "Open it before you start the drain. Requires a loopback address, and a role with \
         `operate = true` or `view = \"everything\"`.",
    )
    .answers(
        200,
        "Twice a second, an event `progress` with the answer of `GET /v1/drain`. The last \
         one has `\"ended\": true`.",
    )
    .event::<DrainProgress>("progress");
    table.add(route, follow);
}

/// Reports whether the node drains, and what it still waits for.
async fn state(_: Caller, State(state): State<HttpState>) -> Json<DrainProgress> {
    Json(progress(&state, false))
}

/// Asks that clients and jobs be sent to other nodes and that the node then leave.
async fn drain(
    _: Caller,
    State(state): State<HttpState>,
    Extension(origin): Extension<ClientOrigin>,
) -> Result<(StatusCode, Json<DrainProgress>), Error> {
    require_loopback(origin)?;
    state.clients.ask_to_drain();
    Ok((StatusCode::ACCEPTED, Json(progress(&state, false))))
}

/// Sends the progress until the node ends. A leaving node waits for this response, so the caller
/// gets the final figures, which polling would miss.
///
/// It takes no place among the long requests, because watchers must not be able to prevent a drain.
async fn follow(
    _: Caller,
    State(state): State<HttpState>,
    Extension(origin): Extension<ClientOrigin>,
) -> Result<Response, Error> {
    require_loopback(origin)?;
    let response_ended = CancellationToken::new();
    state
        .node
        .spawn_draining(response_ended.clone().cancelled_owned());
    let updates = unfold((state, false), async |(state, has_ended)| {
        if has_ended {
            sleep(LAST_EVENT_MAX).await;
            return None;
        }
        let has_ended = timeout(EVENT_INTERVAL, state.node.jobs_closed())
            .await
            .is_ok();
        let data = json!(progress(&state, has_ended)).to_string();
        Some((
            Event::default().event("progress").data(data),
            (state, has_ended),
        ))
    });
    Ok(events::response(updates, response_ended.drop_guard()))
}

fn require_loopback(origin: ClientOrigin) -> Result<(), Error> {
    if origin.is_loopback() {
        return Ok(());
    }
    let problem =
        "a node can be drained only from its own machine, over loopback and without a proxy";
    Err(Error::new(StatusCode::FORBIDDEN, problem))
}

fn progress(state: &HttpState, ended: bool) -> DrainProgress {
    let HttpState { node, clients, .. } = state;
    DrainProgress {
        node: node.name().clone(),
        draining: clients.is_draining() || clients.is_asked_to_drain(),
        clients: clients.connected(),
        jobs: Some(DrainJobs::of(node)),
        streams: match ended {
            true => clients.streams().cut(),
            false => clients.streams().unfinished(node),
        },
        ended,
    }
}

const EVENT_INTERVAL: Duration = Duration::from_millis(500);
/// How long the node waits for the caller to read the last event and close the connection.
const LAST_EVENT_MAX: Duration = Duration::from_secs(1);
