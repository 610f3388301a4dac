//! Workers over HTTP. A response of server-sent events is the worker, and further requests answer
//! its jobs.

use std::future::ready;
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::response::sse::Event;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, once, unfold};
use futures::{FutureExt, StreamExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidings::jobs::{Job, JobId, RetryDelay, StopReason, Worker};
use tidings::{AgentName, Pattern, Scope, SessionOptions};
use tokio::time::sleep;

use super::body;
use super::events::{self, HEARTBEAT, event};
use crate::api::JobErrorAnswer;
use crate::api::message::MessageEvent;
use crate::callers::caller::Caller;
use crate::http::attempts::WorkerAttempts;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::server::Connection;
use crate::http::state::HttpState;
use crate::interface::route::{ErrorBody, Route};
use crate::submission::job_options::{TRACEBACK, with_traceback};

#[derive(Debug, Deserialize, JsonSchema)]
struct WorkQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// How many unanswered jobs the worker may have.
    #[schemars(extend("default" = 1), range(min = 1, max = 4096))]
    slots: Option<usize>,
    /// The worker's name in the descriptions of jobs.
    agent: Option<AgentName>,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct ReportQuery {
    /// For `retry`: how long no worker gets the job, up to 30 days.
    after: Option<RetryDelay>,
}

/// A worker's report about an attempt.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Report {
    Done,
    Fail,
    Reject,
    Release,
    Retry,
    Progress,
}

/// The events for one worker.
struct WorkerEvents {
    /// None after the last event. It is dropped before the attempts, so that it is not offered their
    /// jobs again.
    worker: Option<Worker>,
    attempts: WorkerAttempts,
    /// For each unanswered attempt, the event that tells of its stop; none if it is answered first.
    stops: FuturesUnordered<BoxFuture<'static, Option<Event>>>,
}

/// The worker has started.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct WorkingEvent {
    slots: usize,
}

/// A job for this worker: a message with further fields.
#[derive(Serialize, JsonSchema)]
struct JobEvent {
    #[serde(flatten)]
    message: MessageEvent,
    id: JobId,
    /// The number of this delivery, from 1.
    attempt: u32,
    /// Whether a worker may have begun the job before, or even finished it.
    redelivered: bool,
    /// Names this attempt in `/v1/attempts`.
    token: String,
}

/// The job is no longer this worker's. Stop the work, and then report `release` to free the slot.
#[derive(Serialize, JsonSchema)]
struct StopEvent {
    id: JobId,
    attempt: u32,
    token: String,
    reason: StopReason,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "POST /v1/topics/{topic}/workers",
        "jobs",
        "workOnJobs",
        "Work on jobs",
    )
    .describe(
        "The response is a worker. When its connection ends, each unanswered attempt fails, \
         and its job goes to another worker.",
    )
    .query::<WorkQuery>()
    .parameter::<Pattern>("topic", "The topic or pattern, percent-encoded.")
    .answers(
        200,
        "The event `working`, then `job` and `stop` events. The response ends after an \
         `error` event.",
    )
    .event::<WorkingEvent>("working")
    .event::<JobEvent>("job")
    .event::<StopEvent>("stop")
    .event::<ErrorBody>("error");
    table.add(route, work);

    let route = Route::new(
        "POST /v1/attempts/{token}/{report}",
        "jobs",
        "reportAttempt",
        "Answer a job, or report progress",
    )
    .describe(
        "The request must reach the worker's node, with the worker's identity. Every report \
         except `progress` frees the slot, also when it gets status 409.",
    )
    .query::<ReportQuery>()
    .parameter::<String>("token", "The token in the `job` event.")
    .parameter::<Report>(
        "report",
        "`done` finishes the job. `fail` fails the attempt. `reject` fails the job without a \
         retry. `release` gives the job back without a failure. `progress` extends its \
         deadline. `retry` gives it back for the time in `after`.",
    )
    .parameter::<String>(
        TRACEBACK,
        "For `fail` and `reject`: where the error happened, as a JSON string or as one line.",
    )
    .takes_bytes(
        "The result for `done`. For `fail`, `reject` and `progress`, a text of which the \
         first 2 KiB are kept.",
    )
    .answers(204, "The node has the report.")
    .refuses(
        404,
        "The attempt is answered already, its worker has ended, or the token belongs to \
         another node or identity.",
    )
    .refuses(408, "No part of the body arrived for 10 s.")
    .refuses(
        409,
        "The attempt was stopped, so the report changes nothing.",
    )
    .refuses(
        413,
        "The body is larger than a payload may be. The worker still has the job.",
    );
    table.add(route, report);
}

/// Starts a worker that lives as long as the response. The method is POST because taking a job
/// changes it, which web pages must not do.
async fn work(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path(pattern): Path<Pattern>,
    Query(query): Query<WorkQuery>,
    body: Body,
) -> Result<Response, Error> {
    let options = SessionOptions {
        scope: caller.publish_scope(query.scope)?,
        access: caller.access.clone(),
        agent: query.agent,
        ..SessionOptions::default()
    };
    let place = caller.long_request_slot()?;
    let (session, _) = state.node.session(options).map_err(Error::unavailable)?;
    // hyper notices a closed connection at once only if the request was read to its end.
    let bytes_max = state.node.config().limits.payload_bytes_max.get();
    body::read(&connection, session.hold(), body, bytes_max).await?;
    let slots = query.slots.unwrap_or(1);
    let events = WorkerEvents {
        worker: Some(session.work(&pattern, slots)?),
        attempts: WorkerAttempts::new(state.attempts, session),
        stops: FuturesUnordered::new(),
    };
    let first = event("working", &json!(WorkingEvent { slots }));
    let rest = unfold(events, async |mut events| {
        Some((events.next().await?, events))
    });
    Ok(events::response(once(ready(first)).chain(rest), place))
}

/// Passes a worker's report on. The body is the result, the error or the text of the progress.
async fn report(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path((token, report)): Path<(String, Report)>,
    Query(ReportQuery { after }): Query<ReportQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<StatusCode, Error> {
    if after.is_some() != matches!(report, Report::Retry) {
        let problem = "`retry` needs a time such as `?after=30s`, and no other report takes one";
        return Err(Error::bad_request(problem));
    }
    let delay = after.map(RetryDelay::get).unwrap_or_default();
    let attempts = &state.attempts;
    let session = attempts.session(&token, &caller.access);
    let session = session.ok_or_else(unknown_attempt)?;
    let (held, bytes_max) = (session.hold(), session.payload_bytes_max());
    // A slow body must not keep the session of a closed worker open.
    drop(session);
    let (content, _held) = body::read(&connection, held, body, bytes_max).await?;
    let text = || String::from_utf8_lossy(&content);
    let traceback = headers
        .get(TRACEBACK)
        .map(|value| String::from_utf8_lossy(value.as_bytes()));
    let traced = |job| with_traceback(job, traceback.as_deref());
    let reported = match report {
        Report::Progress => attempts.progress(&token, &text()),
        Report::Done => attempts.remove(&token).map(|job| job.done(content)),
        Report::Fail => attempts.remove(&token).map(|job| traced(job).fail(&text())),
        Report::Reject => attempts
            .remove(&token)
            .map(|job| traced(job).reject(&text())),
        Report::Release => attempts.remove(&token).map(Job::release),
        Report::Retry => attempts.remove(&token).map(|job| job.retry_after(delay)),
    };
    reported.ok_or_else(unknown_attempt)??;
    Ok(StatusCode::NO_CONTENT)
}

impl WorkerEvents {
    /// Returns the next event; none after the one that says why the worker has ended.
    async fn next(&mut self) -> Option<Event> {
        loop {
            let worker = self.worker.as_mut()?;
            let taken = tokio::select! {
                biased;
                Some(stop) = self.stops.next() => match stop {
                    Some(stop) => return Some(stop),
                    None => continue,
                },
                taken = worker.next() => taken,
                () = sleep(HEARTBEAT) => return Some(Event::DEFAULT_KEEP_ALIVE),
            };
            return Some(match taken {
                Ok(job) => self.deliver(job),
                Err(error) => {
                    self.worker = None;
                    event("error", &json!(JobErrorAnswer::from(&error)))
                }
            });
        }
    }

    fn deliver(&mut self, mut job: Job) -> Event {
        let (id, attempt) = (job.id(), job.attempt());
        let redelivered = job.is_redelivered();
        let message = MessageEvent::new(job.message());
        drop(job.take_payload());
        let stopped = job.stopped();
        let (token, answered) = self.attempts.add(job);
        let data = json!(JobEvent {
            message,
            id,
            attempt,
            redelivered,
            token: token.clone()
        });
        let stop = stopped.map(move |reason| {
            let data = json!(StopEvent {
                id,
                attempt,
                token,
                reason
            });
            event("stop", &data)
        });
        let stop = answered.run_until_cancelled_owned(stop);
        self.stops.push(stop.boxed());
        event("job", &data)
    }
}

fn unknown_attempt() -> Error {
    let problem = "no worker of yours on this node has this token: the attempt is answered, or the worker's connection has ended";
    Error::new(StatusCode::NOT_FOUND, problem).with_code("unknown")
}
