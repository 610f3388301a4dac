//! Workers over HTTP. A response of server-sent events is the worker, and further requests answer
//! its jobs.

use std::future::ready;
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::response::sse::Event;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, once, unfold};
use futures::{FutureExt, StreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tidings::jobs::{Job, RetryDelay, Worker};
use tidings::{AgentName, Pattern, Scope, SessionOptions};
use tokio::time::sleep;

use super::body;
use super::events::{self, HEARTBEAT};
use crate::api::JobErrorAnswer;
use crate::common::caller::Caller;
use crate::http::attempts::WorkerAttempts;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::server::Connection;
use crate::http::state::HttpState;
use crate::mcp::MessageResult;

#[derive(Debug, Deserialize)]
pub(super) struct WorkQuery {
    scope: Option<Scope>,
    slots: Option<usize>,
    agent: Option<AgentName>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ReportQuery {
    after: Option<RetryDelay>,
}

/// A worker's report about an attempt.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Report {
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

/// Starts a worker that lives as long as the response. The method is POST because taking a job
/// changes it, which web pages must not do.
pub(super) async fn work(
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
    let place = state.watchers.acquire(&caller.access)?;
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
    let first = event("working", &json!({ "slots": slots }));
    let rest = unfold(events, async |mut events| {
        Some((events.next().await?, events))
    });
    Ok(events::response(once(ready(first)).chain(rest), place))
}

/// Passes a worker's report on. The body is the result, the error or the text of the progress.
pub(super) async fn report(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path((token, report)): Path<(String, Report)>,
    Query(ReportQuery { after }): Query<ReportQuery>,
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
    let reported = match report {
        Report::Progress => attempts.progress(&token, &text()),
        Report::Done => attempts.remove(&token).map(|job| job.done(content)),
        Report::Fail => attempts.remove(&token).map(|job| job.fail(&text())),
        Report::Reject => attempts.remove(&token).map(|job| job.reject(&text())),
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
        let mut data = json!(MessageResult::new(job.message()));
        drop(job.take_payload());
        let stopped = job.stopped();
        let (token, answered) = self.attempts.add(job);
        data["id"] = json!(id);
        data["attempt"] = json!(attempt);
        data["token"] = json!(token);
        let stop = stopped.map(move |reason| {
            let data = json!({ "id": id, "attempt": attempt, "token": token, "reason": reason });
            event("stop", &data)
        });
        let stop = answered.run_until_cancelled_owned(stop);
        self.stops.push(stop.boxed());
        event("job", &data)
    }
}

fn event(name: &str, data: &Value) -> Event {
    Event::default().event(name).data(data.to_string())
}

fn unknown_attempt() -> Error {
    let problem = "no worker of yours on this node has this token: the attempt is answered, or the worker's connection has ended";
    Error::new(StatusCode::NOT_FOUND, problem).with_code("unknown")
}
