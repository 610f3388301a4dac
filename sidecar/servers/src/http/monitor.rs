//! Monitoring: whether the node is up, its metrics, and data for the tools of NATS.
//!
//! For those tools, the fields have the names and types of the NATS server, and the values of this
//! node. Data that a node lacks is left out, or empty if a tool needs it. Lists come in pages of at
//! most 1,024 items. They are built like other long answers, a few at a time. The list of clients
//! is locked only while it is copied.
//!
//! Nothing here changes the node or decides about clients.

mod connz;
mod format;
mod metrics;
mod metrics_format;
mod routez;
mod subsz;
mod varz;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::Serialize;
use serde_json::{Value, json};
use tidings::errors::BroadcastError;

use self::metrics_format::MetricsFormat;
use super::error::Error;
use super::state::HttpState;
use crate::api::ReadyAnswer;
use crate::auth::NotAuthenticated;
use crate::common::caller::Caller;

#[derive(Serialize)]
struct Readiness {
    #[serde(flatten)]
    ready: ReadyAnswer,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

pub(super) fn routes() -> Router<HttpState> {
    Router::new()
        .route("/varz", get(varz::varz))
        .route("/connz", get(connz::connz))
        .route("/subsz", get(subsz::subsz))
        .route("/subscriptionsz", get(subsz::subsz))
        .route("/routez", get(routez::routez))
        .route("/healthz", get(healthz))
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
}

/// Whether the node serves clients. It also does so while it looks for peers.
async fn healthz(State(state): State<HttpState>) -> Response {
    let Some(problem) = departure(&state) else {
        return Json(json!({ "status": "ok" })).into_response();
    };
    let body = Json(json!({ "status": "unavailable", "error": problem }));
    (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
}

async fn live() -> Json<Value> {
    Json(json!({ "status": "live" }))
}

async fn ready(State(state): State<HttpState>) -> Result<Json<Readiness>, Error> {
    let searches = "the node is looking for its cluster, or fetching its kept messages";
    match departure(&state) {
        Some(problem) => Err(Error::unavailable(problem)),
        None if !state.node.is_ready() => Err(Error::unavailable(searches)),
        None if state.identities.lacks_policy() => Err(NotAuthenticated::NoPolicy.into()),
        None if state.node.lacks_rules() => Err(Error::unavailable(BroadcastError::RulesMissing)),
        None => Ok(Json(ready_answer(&state))),
    }
}

/// A failing store of jobs is only a warning, because the node still serves messages and workers.
fn ready_answer(state: &HttpState) -> Readiness {
    let jobs = state.node.job_stats();
    let warning = if jobs.is_store_damaged {
        Some("the store of jobs is damaged; run `tidings job repair`")
    } else {
        jobs.is_store_failing
            .then_some("the disk is full, or the store of jobs cannot be opened")
    };
    Readiness {
        ready: ReadyAnswer::of(&state.node),
        warning,
    }
}

/// Why clients should use another node, if they should.
fn departure(state: &HttpState) -> Option<&'static str> {
    if state.node.leaving().is_cancelled() {
        Some("the node is leaving")
    } else if state.clients.is_draining() || state.clients.is_asked_to_drain() {
        Some("the node is draining")
    } else if state.node.job_stats().hand_over.is_some() {
        Some("the node is handing over its jobs")
    } else {
        None
    }
}

async fn metrics(
    _: Caller,
    State(state): State<HttpState>,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let (builder, format) = (state.builder.clone(), MetricsFormat::preferred(&headers));
    let text = builder.build(move || metrics::text(state, format)).await?;
    let problem = "cannot format the metrics";
    let text = text.map_err(|_| Error::new(StatusCode::INTERNAL_SERVER_ERROR, problem))?;
    Ok(([(CONTENT_TYPE, format.content_type())], text).into_response())
}
