//! Reads the output of a job, from attempt to attempt.

use axum::extract::{Request, State};
use axum::response::Response;
use futures::TryStreamExt;
use futures::stream::unfold;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tidings::jobs::{JobError, JobFollowing, JobId, JobOutput};

use super::response::{self, Item, MissedChunksEvent, Reader};
use crate::api::{JobAnswer, NodeAnswer};
use crate::http::browsers;
use crate::http::error::Error;
use crate::http::extract::Path;
use crate::http::route_table::RouteTable;
use crate::http::routes::events::event;
use crate::http::state::HttpState;
use crate::interface::route::Route;

/// The output of an attempt begins. It replaces all output so far.
#[derive(Serialize, JsonSchema)]
struct OutputAttemptEvent {
    /// The number of the attempt.
    attempt: u32,
}

/// The job has ended.
#[derive(Serialize, JsonSchema)]
struct OutputEndEvent {
    #[serde(flatten)]
    job: JobAnswer,
    /// Whether the rest of the output has expired, or is gone with its node.
    output_missing: bool,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new("GET /v1/jobs/{id}/output", "jobs", "followJob", "Read the output of a job")
        .describe(
            "Sends what the workers write, from the start of the latest attempt until the job has ended. \
             The job may still wait for a worker.",
        )
        .parameter::<JobId>("id", "The id of the job.")
        .refuses(404, "No node that has answered knows such a job that the caller may see.");
    let route = response::describe(route)
        .event::<OutputAttemptEvent>("attempt")
        .event::<OutputEndEvent>("end");
    table.add(route, follow);
}

async fn follow(
    reader: Reader,
    Path(id): Path<JobId>,
    State(state): State<HttpState>,
    request: Request,
) -> Result<Response, Error> {
    let mut output = reader.session.jobs().follow(id);
    if let Some((stream, offset)) = reader.resumption()? {
        output = output.resuming(stream, offset);
    }
    let items = unfold(output, async |mut output| {
        Some((next_item(&mut output).await, output))
    });
    let wants_events = browsers::wants_events(&request);
    let is_outage = move || NodeAnswer::all(&state.node).iter().any(|node| !node.live);
    let items = items.map_err(move |error| match error {
        // A node that is down may have the job, and status 404 would close an `EventSource` for good.
        JobError::Unknown(_) if wants_events && is_outage() => Error::unavailable(error),
        error => error.into(),
    });
    reader.respond(items).await
}

async fn next_item(output: &mut JobFollowing) -> Result<Item, JobError> {
    let offset_of = |output: &JobFollowing| output.position().map_or(0, |(_, offset)| offset);
    let offset = offset_of(output);
    loop {
        return Ok(match output.next().await {
            // The last event reports missing output, and has the result.
            Ok(JobOutput::Attempt(_) | JobOutput::Chunk(_)) | Err(JobError::OutputMissing(_))
                if output.is_output_missing() =>
            {
                continue;
            }
            Ok(JobOutput::Attempt(attempt)) => {
                let stream = output.position().map(|(stream, _)| stream.clone());
                Item::Begin(
                    stream,
                    event("attempt", &json!(OutputAttemptEvent { attempt })),
                )
            }
            Ok(JobOutput::Chunk(bytes)) => Item::Chunk { offset, bytes },
            Ok(JobOutput::Ended(job)) => Item::End(json!(OutputEndEvent {
                job: (*job).into(),
                output_missing: output.is_output_missing(),
            })),
            Err(JobError::OutputMissing(_)) => Item::Missed(MissedChunksEvent {
                from: offset,
                to: offset_of(output),
            }),
            Err(error) => return Err(error),
        });
    }
}
