//! The routes of the HTTP API: a file for each resource or kind of request.
//!
//! A handler translates a request into calls of the library, and errors into a status. It never
//! decides what the caller may do.

mod agents;
mod body;
mod checkup;
mod drain;
mod events;
mod explain;
mod job_changes;
mod job_submit;
mod job_work;
mod jobs;
mod mcp;
mod mcp_batch;
mod messages;
mod overview;
mod page;
mod policy;
mod publish;
mod stream_read;
mod stream_write;
mod topic;
mod view;
mod watch;
mod web_socket;

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{any, get, post};
use tidings::jobs::JobAction;

use self::job_submit::Start;
use super::host_policy;
use super::state::HttpState;

pub(super) fn routes() -> Router<HttpState> {
    let openapi = async || ([(CONTENT_TYPE, "application/json")], OPENAPI);
    Router::new()
        .route("/v1/nodes", get(view::nodes))
        .route("/v1/agents", get(agents::list))
        .route("/v1/topics", get(view::topics))
        .route("/v1/topics/{topic}", topic::routes())
        .route("/v1/topics/{topic}/members", get(view::members))
        .route("/v1/topics/{topic}/messages", get(messages::follow))
        .route("/v1/topics/{topic}/explain", get(explain::explain))
        .route("/v1/topics/{topic}/jobs", job_submit::route(Start::Any))
        .route(
            "/v1/topics/{topic}/jobs/schedule",
            job_submit::route(Start::Timed),
        )
        .route("/v1/topics/{topic}/workers", post(job_work::work))
        .route("/v1/attempts/{token}/{report}", post(job_work::report))
        .route("/v1/jobs", get(jobs::list))
        .route("/v1/jobs/topics", get(jobs::topics))
        .route("/v1/jobs/cancel", job_changes::route(JobAction::Cancel))
        .route("/v1/jobs/retry", job_changes::route(JobAction::Retry))
        .route("/v1/jobs/delete", job_changes::route(JobAction::Delete))
        .route("/v1/jobs/{id}", get(jobs::show))
        .route("/v1/jobs/{id}/cancel", post(jobs::cancel))
        .route("/v1/jobs/{id}/retry", post(jobs::retry))
        .route("/v1/jobs/{id}/delete", post(jobs::delete))
        .route("/v1/overview", get(overview::follow))
        .route("/v1/policy", get(policy::show))
        .route("/v1/watch", get(watch::watch))
        .route("/v1/streams", post(stream_write::write))
        .route("/v1/streams/{id}", get(stream_read::follow))
        .route("/v1/checkup", post(checkup::check))
        .route("/v1/drain/events", get(drain::follow))
        .route("/v1/drain", get(drain::state).post(drain::drain))
        .route("/v1/openapi.json", get(openapi))
        .route("/v1/mcp/agents", post(mcp::attach))
        .route(host_policy::MCP_PATH, any(mcp::serve))
        .route(host_policy::CLIENTS_PATH, get(web_socket::connect))
}

/// Describes all routes. It holds no data of the node, so everybody may read it.
const OPENAPI: &str = include_str!("openapi.json");
