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

use axum::Json;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::Serialize;
use tidings::Node;
use tidings::errors::BroadcastError;

use self::metrics_format::MetricsFormat;
use super::error::Error;
use super::route_table::RouteTable;
use super::state::HttpState;
use crate::api::ReadyAnswer;
use crate::auth::NotAuthenticated;
use crate::callers::caller::Caller;
use crate::interface::route::Route;

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Readiness {
    #[serde(flatten)]
    ready: ReadyAnswer,
    /// Present while the store of jobs fails. Messages and workers are not affected, so the node stays
    /// ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
struct Health {
    #[schemars(extend("enum" = ["ok", "unavailable"]))]
    status: &'static str,
    /// The reason, if the node is unavailable.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Liveness {
    #[schemars(extend("const" = "live"))]
    status: &'static str,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    varz::add_routes(table);
    connz::add_routes(table);
    subsz::add_routes(table);
    routez::add_routes(table);

    let route = Route::new(
        "GET /livez",
        "monitoring",
        "live",
        "Check that the node runs",
    )
    .answers(200, "The node runs.")
    .json::<Liveness>();
    table.add(route, live);

    let route = Route::new(
        "GET /readyz",
        "monitoring",
        "ready",
        "Check that the node is ready for clients",
    )
    .answers(
        200,
        "The node is ready. It stays ready when it loses its peers.",
    )
    .json::<Readiness>()
    .refuses(
        503,
        "The node is still looking for its cluster or fetching kept messages, lacks its \
         policy or schemas, or is draining or leaving.",
    );
    table.add(route, ready);

    let route = Route::new(
        "GET /healthz",
        "monitoring",
        "health",
        "Check the node's health, as NATS tools do",
    )
    .lenient()
    .answers(
        200,
        "The node serves clients, even if it is still looking for peers.",
    )
    .json::<Health>()
    .answers(503, "The node is draining or leaving.")
    .json::<Health>();
    table.add(route, healthz);

    let route = Route::new(
        "GET /metrics",
        "monitoring",
        "getMetrics",
        "Get the node's metrics",
    )
    .answers(
        200,
        "The Prometheus text format 0.0.4, or OpenMetrics 1.0.0 if the `Accept` header \
         prefers it.",
    )
    .text("text/plain")
    .text("application/openmetrics-text");
    table.add(route, metrics);
}

/// Whether the node serves clients. It also does so while it looks for peers.
async fn healthz(State(state): State<HttpState>) -> Response {
    let error = departure(&state);
    let (code, status) = match error {
        None => (StatusCode::OK, "ok"),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
    };
    (code, Json(Health { status, error })).into_response()
}

async fn live() -> Json<Liveness> {
    Json(Liveness { status: "live" })
}

async fn ready(State(state): State<HttpState>) -> Result<Json<Readiness>, Error> {
    let searches = "the node is looking for its cluster, or fetching its kept messages";
    match departure(&state) {
        Some(problem) => Err(Error::unavailable(problem)),
        None if is_revoked(&state.node) => {
            Err(Error::unavailable("the node's certificate is revoked"))
        }
        None if !state.node.is_ready() => Err(Error::unavailable(searches)),
        None if state.node.job_stats().is_store_opening => {
            Err(Error::unavailable("the node is opening its store of jobs"))
        }
        None if state.identities.lacks_policy() => Err(NotAuthenticated::NoPolicy.into()),
        None if state.node.lacks_rules() => Err(Error::unavailable(BroadcastError::RulesMissing)),
        None => Ok(Json(ready_answer(&state))),
    }
}

fn is_revoked(node: &Node) -> bool {
    let both = node.certificate().zip(node.revocations());
    both.is_some_and(|(validity, revocations)| {
        revocations.is_revoked(node.name(), validity.not_before())
    })
}

/// A failing store of jobs is only a warning, because the node still serves messages and workers.
fn ready_answer(state: &HttpState) -> Readiness {
    let jobs = state.node.job_stats();
    let warning = if jobs.is_store_damaged {
        Some("the store of jobs is damaged; run `tidings job repair`")
    } else if jobs.is_store_stalled {
        Some("the store of jobs has stalled; `tidings doctor` says why")
    } else if jobs.store_problem.is_some() {
        Some("the store of jobs cannot be opened; `tidings doctor` says why")
    } else {
        jobs.is_store_failing.then_some("the disk is full")
    };
    let mut ready = ReadyAnswer::of(&state.node);
    ready.alone |= state.certificate.lacks_seeds(&state.node);
    Readiness { ready, warning }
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
