use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, BodyDataStream};
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, CONTENT_TYPE, LOCATION};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidings::streams::{StreamError, StreamId, StreamWriter};
use tidings::{Node, Scope};
use tokio::time::timeout;

use crate::common::caller::Caller;
use crate::common::route::Route;
use crate::common::stream_options;
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::route_table::RouteTable;
use crate::http::server::LongLivedResponse;
use crate::http::state::HttpState;

#[derive(Debug, Deserialize, JsonSchema)]
struct WriteQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// Accepts the body only as fast as the stream is read. The stream fails if no reader advances for this
    /// time, such as `30s`. `true` stands for five minutes.
    wait_for_reader: Option<String>,
}

/// The result of writing a stream.
#[derive(Serialize, JsonSchema)]
struct StreamResult {
    stream: StreamId,
    #[schemars(extend("enum" = ["complete", "failed", "aborted"]))]
    state: &'static str,
    /// The number of chunks, if the stream is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    chunks: Option<u64>,
    /// The reason, if the stream is not complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "POST /v1/streams",
        "streams",
        "writeStream",
        "Write a stream",
    )
    .describe(
        "Creates a stream and appends the body as it arrives. The stream is aborted if the \
         body breaks off or pauses for ten minutes.",
    )
    .query::<WriteQuery>()
    .takes_bytes("The content of the stream, usually with chunked transfer encoding.")
    .answers(
        201,
        "The status and headers arrive at once, so readers can begin while the caller still \
         writes. The JSON follows after the end of the request's body.",
    )
    .json::<StreamResult>()
    .header::<StreamId>("Tidings-Stream", "The ID of the new stream.")
    .header::<String>(
        "Location",
        "The path from which any node serves the stream.",
    );
    table.add(route, write);
}

/// Begins a stream and pushes the body of the request to it, as it arrives. The head of the answer
/// names the stream at once. The rest of the answer comes after the end of the body. If the body
/// breaks off, the stream is aborted.
async fn write(
    State(state): State<HttpState>,
    caller: Caller,
    Query(query): Query<WriteQuery>,
    body: Body,
) -> Result<Response, Error> {
    let scope = caller.publish_scope(query.scope)?;
    let reader_timeout = query
        .wait_for_reader
        .as_deref()
        .map_or(Ok(None), stream_options::reader_timeout);
    let reader_timeout = reader_timeout.map_err(Error::bad_request)?;
    let place = state.watchers.acquire(&caller.access)?;
    let session = state.publishers.session(&caller, &scope)?;
    let writer = stream_options::open(&session, reader_timeout);
    let writer = writer.map_err(|error| match error {
        StreamError::Denied(_) => Error::new(StatusCode::FORBIDDEN, error),
        _ => Error::unavailable(error),
    })?;
    let id = writer.id().to_string();
    // The body of the answer reads the body of the request, so that both end with the connection.
    let answer = futures::stream::once(async move {
        // The stream needs its session until the end.
        let _held = (session, place);
        let stream = writer.id().clone();
        let answer = match upload(&state.node, writer, body.into_data_stream()).await {
            Ok(chunks) => StreamResult {
                stream,
                state: "complete",
                chunks: Some(chunks),
                error: None,
            },
            Err(error) => {
                let state = match error.downcast_ref() {
                    Some(StreamError::NoReader { .. }) => "failed",
                    _ => "aborted",
                };
                StreamResult {
                    stream,
                    state,
                    chunks: None,
                    error: Some(error.to_string()),
                }
            }
        };
        Ok::<_, Infallible>(Bytes::from(format!("{}\n", json!(answer))))
    });
    let headers = [
        (CONTENT_TYPE, "application/json".to_owned()),
        (LOCATION, format!("/v1/streams/{id}")),
        (CONNECTION, "close".to_owned()),
    ];
    let head = (Extension(LongLivedResponse), [(STREAM, id)], headers);
    Ok((StatusCode::CREATED, head, Body::from_stream(answer)).into_response())
}

/// Pushes the whole body to the stream. Returns the number of chunks.
async fn upload(
    node: &Node,
    mut writer: StreamWriter,
    mut body: BodyDataStream,
) -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
    let mut rest = BytesMut::new();
    loop {
        let part = timeout(PAUSE_MAX, body.next());
        let part = node.leaving().run_until_cancelled(part).await;
        let part = part.ok_or("the node is leaving")?.map_err(|_| {
            let minutes = PAUSE_MAX.as_secs() / 60;
            format!("no data of the body arrived for {minutes} min")
        })?;
        let Some(part) = part else {
            writer.write(rest.freeze()).await?;
            return Ok(writer.finish());
        };
        rest.extend_from_slice(&part.map_err(|e| format!("the body is incomplete: {e}"))?);
        let chunk = rest.split_to(whole(&rest));
        writer.write(chunk.freeze()).await?;
    }
}

/// Returns the length of `bytes` without an incomplete character at the end.
fn whole(bytes: &[u8]) -> usize {
    let mut tail = (bytes.len().saturating_sub(3)..bytes.len()).rev();
    let last = tail.find(|at| bytes[*at] & 0b1100_0000 != 0b1000_0000);
    let is_incomplete = |at: &usize| {
        let character = str::from_utf8(&bytes[*at..]);
        character.is_err_and(|error| error.error_len().is_none())
    };
    last.filter(is_incomplete).unwrap_or(bytes.len())
}

/// The header with the name of the stream.
const STREAM: &str = "tidings-stream";
/// How long a caller may pause within a body. Everybody who follows the stream waits, too.
const PAUSE_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_character_waits_for_its_remaining_bytes() {
        let text = "a€😀é";
        for end in 0..=text.len() {
            let bytes = &text.as_bytes()[..end];
            let valid = match str::from_utf8(bytes) {
                Ok(_) => end,
                Err(error) => error.valid_up_to(),
            };
            assert_eq!(whole(bytes), valid, "{bytes:?}");
        }
        assert_eq!(
            whole(b"\xff\x80\x80\x80"),
            4,
            "what is no text does not wait"
        );
        assert_eq!(whole(b"a\xff"), 2);
    }
}
