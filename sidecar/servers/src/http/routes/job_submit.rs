use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::handler::Handler;
use axum::http::header::LOCATION;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Map;
use tidings::jobs::JobOptions;
use tidings::{Message, Scope, Topic};

use super::body;
use super::lists::encoded;
use super::publish::{check_unreserved, message_headers};
use crate::api::{JobAnswer, JobReceiptAnswer};
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::server::Connection;
use crate::http::state::HttpState;
use crate::interface::route::{Field, Route};
use crate::operations::context::Context;
use crate::operations::jobs::RequestWait;
use crate::submission::job_options::{self, JOB_OPTIONS};
use crate::submission::job_receipt;
use crate::submission::job_times::{JobTimes, SCHEDULE_HAS_NO_END};

/// Whether the jobs of a route must have a time or a serial key.
#[derive(Debug, Clone, Copy)]
enum Start {
    Any,
    Timed,
    Serial,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct SubmitQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// Waits this long, up to 10 min, for the job to end. The request then counts as long-lived.
    wait: Option<RequestWait>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "JobReceipt")]
struct SubmitAnswer {
    #[serde(flatten)]
    receipt: JobReceiptAnswer,
    /// The job after the wait, if the caller has asked for one.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<JobAnswer>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let mut route = Route::new(
        "POST /v1/topics/{topic}/jobs",
        "jobs",
        "submitJob",
        "Submit a job",
    )
    .describe(
        "Stores the body as a job until one worker has finished it. The job gets the same \
         headers as a published message. Subscribers of the topic do not get it.",
    )
    .query::<SubmitQuery>()
    .parameter::<Topic>("topic", "The topic, percent-encoded.")
    .takes_bytes("The payload, as any bytes. The node accepts every content type.")
    .answers(
        200,
        "A job with this key was stored before, or a schedule was replaced.",
    )
    .json::<SubmitAnswer>()
    .answers(201, "The job is stored.")
    .json::<SubmitAnswer>()
    .header::<String>("Location", "The address of the job.")
    .refuses(
        400,
        "A parameter or header is invalid, the topic takes no jobs, or the payload does not \
         match the topic's schema.",
    )
    .refuses(408, "No part of the body arrived for 10 s.")
    .refuses(
        413,
        "The payload and headers exceed `limits.payload_bytes_max`, or the limit of the \
         caller's role.",
    )
    .refuses(429, "A publish rate is exceeded.")
    .header::<u64>("Retry-After", "The seconds until the next job is allowed.")
    .refuses(
        503,
        "The node is leaving or busy, or its store has failed. The job may be stored \
         nevertheless, so repeat the request only with a key.",
    )
    .refuses(507, "The node's job store or its disk is full.");
    route.queries.push(options_query);
    route
        .parameters
        .extend(JOB_OPTIONS.iter().map(|option| Field {
            name: option.header,
            description: "Like the query parameter of the same name, which takes precedence.",
            schema: option.schema,
        }));
    let timed = Route {
        path: "/v1/topics/{topic}/jobs/schedule",
        id: "scheduleJob",
        summary: "Submit a delayed or recurring job",
        ..route.clone()
    };
    let timed = timed.query::<JobTimes>().describe(
        "Like `submitJob`, with at least one of `after`, `at`, `every` and `cron`. Each option \
         can also be a header, such as `Tidings-After`. A schedule takes neither `key` nor \
         `wait`.",
    );
    let serial = Route {
        path: "/v1/topics/{topic}/jobs/serial",
        id: "submitSerialJob",
        summary: "Submit a serial job",
        ..timed.clone()
    };
    let serial = serial.describe(
        "Like `submitJob`, but requires a serial key. The job may have a delay, but cannot recur.",
    );
    table.add(serial, submit.layer(Extension(Start::Serial)));
    table.add(timed, submit.layer(Extension(Start::Timed)));
    let route = route.unlisted_query::<JobTimes>();
    table.add(route, submit.layer(Extension(Start::Any)));
}

/// Submits the body of the request as a job. Answers when the job is stored, or after the wait.
async fn submit(
    State(state): State<HttpState>,
    (Extension(connection), Extension(start)): (Extension<Arc<Connection>>, Extension<Start>),
    caller: Caller,
    Path(topic): Path<Topic>,
    (Query(query), Query(times), Query(pairs)): (Query<SubmitQuery>, Query<JobTimes>, Query<Pairs>),
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Error> {
    check_unreserved(&topic)?;
    let mut headers = message_headers(&headers).map_err(Error::bad_request)?;
    let mut options = job_options::read(&headers).map_err(Error::bad_request)?;
    apply_query(&mut options, &pairs).map_err(Error::bad_request)?;
    if matches!(start, Start::Serial) && options.serial.is_none() {
        let problem = "a serial job needs `?serial=` or the header Tidings-Serial";
        return Err(Error::bad_request(problem));
    }
    let is_timed = matches!(start, Start::Timed) || times.is_timed() || JobTimes::are_in(&headers);
    if is_timed {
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
    let borrow = |_| Context::of_caller(&caller).jobs_for_long(Some(scope.clone()));
    let jobs = query.wait.map(borrow).transpose()?;
    let session = caller.shared_session(&scope)?;
    let bytes_max = state.node.config().limits.payload_bytes_max.get();
    let (payload, held) = body::read(&connection, session.hold(), body, bytes_max).await?;
    let _open = connection.keep_open();
    let message = Message::new(topic, payload).with_headers(job_options::for_worker(&headers));
    let stored = job_receipt::submit(&session, message, &options);
    // The node now counts the job where it waits for the store.
    drop(held);
    let receipt = stored.await?;
    drop(session);
    let job = match jobs.zip(query.wait) {
        // The job is stored, so the caller gets its id even if the wait fails.
        Some((jobs, wait)) => jobs.ended_or_after(receipt.id, wait.get()).await.ok(),
        None => None,
    };
    let status = match receipt.duplicate {
        true => StatusCode::OK,
        false => StatusCode::CREATED,
    };
    let location = match query.scope {
        Some(scope) => format!("/v1/jobs/{}?scope={}", receipt.id, encoded(scope.as_str())),
        None => format!("/v1/jobs/{}", receipt.id),
    };
    let answer = SubmitAnswer {
        receipt,
        job: job.map(Into::into),
    };
    Ok((status, [(LOCATION, location)], Json(answer)).into_response())
}

/// The names and values of a query.
type Pairs = Vec<(String, String)>;

fn apply_query(options: &mut JobOptions, pairs: &Pairs) -> Result<(), String> {
    for option in JOB_OPTIONS {
        let mut given = pairs.iter().filter(|(name, _)| name == option.name);
        match (given.next(), given.next()) {
            (None, _) => {}
            (Some((name, text)), None) => option.apply(options, name, text)?,
            (Some((name, _)), Some(_)) => return Err(format!("duplicate field `{name}`")),
        }
    }
    Ok(())
}

fn options_query(generator: &mut SchemaGenerator) -> Schema {
    let mut properties = Map::new();
    for option in JOB_OPTIONS {
        let mut schema = (option.schema)(generator);
        schema.insert("description".into(), option.sentences().into());
        properties.insert(option.name.into(), schema.into());
    }
    json_schema!({ "type": "object", "properties": properties })
}
