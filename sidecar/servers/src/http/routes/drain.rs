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
use crate::api::{DrainAnswer, DrainJobs, DrainProgress};
use crate::common::caller::Caller;
use crate::http::error::Error;
use crate::http::server::RemoteAddr;
use crate::http::state::HttpState;

/// Reports whether the node drains, and what it still waits for.
pub(super) async fn state(_: Caller, State(state): State<HttpState>) -> Json<DrainProgress> {
    Json(progress(&state, false))
}

/// Asks that clients and jobs be sent to other nodes and that the node then leave.
pub(super) async fn drain(
    _: Caller,
    State(state): State<HttpState>,
    Extension(remote): Extension<RemoteAddr>,
) -> Result<(StatusCode, Json<DrainProgress>), Error> {
    require_loopback(remote)?;
    state.clients.ask_to_drain();
    Ok((StatusCode::ACCEPTED, Json(progress(&state, false))))
}

/// Sends the progress until the node ends. A leaving node waits for this response, so the caller
/// gets the final figures, which polling would miss.
///
/// It takes no place among the long requests, because watchers must not be able to prevent a drain.
pub(super) async fn follow(
    _: Caller,
    State(state): State<HttpState>,
    Extension(remote): Extension<RemoteAddr>,
) -> Result<Response, Error> {
    require_loopback(remote)?;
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

/// On a node without identities, this is all that keeps other machines from stopping it.
fn require_loopback(RemoteAddr(remote): RemoteAddr) -> Result<(), Error> {
    if remote.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    let problem = "a node can be drained only from its own machine, over loopback";
    Err(Error::new(StatusCode::FORBIDDEN, problem))
}

fn progress(state: &HttpState, ended: bool) -> DrainProgress {
    let HttpState { node, clients, .. } = state;
    DrainProgress {
        drain: DrainAnswer {
            node: node.name().clone(),
            draining: clients.is_draining() || clients.is_asked_to_drain(),
            clients: clients.connected(),
        },
        jobs: Some(DrainJobs::of(node)),
        ended,
    }
}

const EVENT_INTERVAL: Duration = Duration::from_millis(500);
/// How long the node waits for the caller to read the last event and close the connection.
const LAST_EVENT_MAX: Duration = Duration::from_secs(1);
