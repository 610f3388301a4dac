use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::LOCATION;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, post};
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use tidings::config::{Count, Time};
use tidings::jobs::JobOptions;
use tidings::{Message, Scope, Topic};

use super::body;
use super::jobs::{WaitTime, Waiter};
use super::page::encoded;
use super::publish::{check_unreserved, message_headers};
use crate::api::{JobDetails, JobReceiptAnswer};
use crate::common::caller::Caller;
use crate::common::job_options;
use crate::common::job_times::{JobTimes, SCHEDULE_HAS_NO_END};
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::server::Connection;
use crate::http::state::HttpState;

type Parameters = BTreeMap<String, String>;

/// Whether the jobs of a route must have a time.
#[derive(Debug, Clone, Copy)]
pub(super) enum Start {
    Any,
    Timed,
}

#[derive(Debug, Deserialize)]
struct SubmitQuery {
    scope: Option<Scope>,
    /// How long to wait for the end of the job.
    wait: Option<WaitTime>,
    key: Option<String>,
    copies: Option<Count<1, 2>>,
    attempts: Option<Count<1, 1_000>>,
    backoff: Option<Time<0, DAY_MS>>,
    ttl: Option<Time<1, { 30 * DAY_MS }>>,
    deadline: Option<Time<1, { 30 * DAY_MS }>>,
}

#[derive(Debug, Serialize)]
struct SubmitAnswer {
    #[serde(flatten)]
    receipt: JobReceiptAnswer,
    /// The job after the wait, if the caller has asked for one.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<JobDetails>,
}

pub(super) fn route(start: Start) -> MethodRouter<HttpState> {
    post(submit).layer(Extension(start))
}

/// Submits the body of the request as a job. Answers when the job is stored, or after the wait.
async fn submit(
    State(state): State<HttpState>,
    (Extension(connection), Extension(start)): (Extension<Arc<Connection>>, Extension<Start>),
    caller: Caller,
    Path(topic): Path<Topic>,
    (Query(query), Query(times), Query(parameters)): (
        Query<SubmitQuery>,
        Query<JobTimes>,
        Query<Parameters>,
    ),
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Error> {
    check_unreserved(&topic)?;
    let mut headers = message_headers(&headers).map_err(Error::bad_request)?;
    let mut options = job_options::read(&headers).map_err(Error::bad_request)?;
    options.job = query.replacing(options.job);
    let is_timed = matches!(start, Start::Timed) || times.is_timed() || JobTimes::are_in(&headers);
    if is_timed {
        refuse_unknown(&parameters)?;
        let times = times.or(JobTimes::read(&headers).map_err(Error::bad_request)?);
        times
            .apply(&mut options, state.node.unix_time())
            .map_err(Error::bad_request)?;
        headers = JobTimes::remove_from(&headers);
    }
    if options.schedule.is_some() && query.wait.is_some() {
        return Err(Error::bad_request(SCHEDULE_HAS_NO_END));
    }
    let scope = caller.publish_scope(query.scope.clone())?;
    // A caller that cannot wait is refused before its job is stored.
    let waiter = |wait| Waiter::new(&state, &caller, &scope, wait);
    let waiter = query.wait.map(waiter).transpose()?;
    let session = state.publishers.session(&caller, &scope)?;
    let bytes_max = state.node.config().limits.payload_bytes_max.get();
    let (payload, held) = body::read(&connection, session.hold(), body, bytes_max).await?;
    let _open = connection.keep_open();
    let message = Message::new(topic, payload).with_headers(job_options::for_worker(&headers));
    let stored = session.submit_with(message, &options);
    // The node now counts the job where it waits for the store.
    drop((held, session));
    let receipt = stored.await?;
    let job = match waiter {
        // The job is stored, so the caller gets its id even if the wait fails.
        Some(waiter) => waiter.wait(receipt.id).await.ok(),
        None => None,
    };
    let status = match receipt.is_duplicate {
        true => StatusCode::OK,
        false => StatusCode::CREATED,
    };
    let location = match query.scope {
        Some(scope) => format!("/v1/jobs/{}?scope={}", receipt.id, encoded(scope.as_str())),
        None => format!("/v1/jobs/{}", receipt.id),
    };
    let answer = SubmitAnswer {
        receipt: receipt.into(),
        job: job.map(Into::into),
    };
    Ok((status, [(LOCATION, location)], Json(answer)).into_response())
}

/// A misspelt parameter would let a job run at the wrong time.
fn refuse_unknown(parameters: &Parameters) -> Result<(), Error> {
    const KNOWN: &str = "after, at, name, every, cron, zone, scope, wait, key, copies, attempts, backoff, ttl, deadline";
    match parameters
        .keys()
        .find(|name| KNOWN.split(", ").all(|known| known != *name))
    {
        Some(name) => Err(Error::bad_request(format!(
            "`{name:.80}` is not a parameter; use {KNOWN}"
        ))),
        None => Ok(()),
    }
}

impl SubmitQuery {
    /// Returns the options of the query, and those of the headers where the query has none.
    fn replacing(&self, of_headers: JobOptions) -> JobOptions {
        JobOptions {
            key: self.key.clone().or(of_headers.key),
            copies: self.copies.unwrap_or(of_headers.copies),
            attempts: self.attempts.unwrap_or(of_headers.attempts),
            backoff: self.backoff.unwrap_or(of_headers.backoff),
            ttl: self.ttl.unwrap_or(of_headers.ttl),
            deadline: self.deadline.or(of_headers.deadline),
        }
    }
}

const DAY_MS: u64 = 86_400_000;
