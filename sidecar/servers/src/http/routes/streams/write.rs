//! Writes the body of a request to a new stream.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, BodyDataStream};
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, CONTENT_TYPE, LOCATION};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use futures::{FutureExt, StreamExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidings::config::Time;
use tidings::streams::{NamedStreamOptions, StreamError, StreamId, StreamWriter};
use tidings::{Node, Scope, Topic};
use tokio::time::timeout;

use crate::callers::caller::Caller;
use crate::characters::whole_characters;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::server::{Connection, LongLivedResponse};
use crate::http::state::HttpState;
use crate::interface::route::Route;
use crate::message_options::stream_options;
use crate::message_options::stream_uri;

#[derive(Debug, Deserialize, JsonSchema)]
struct WriteQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// Accepts the body only as fast as the stream is read. The stream fails if no reader advances for this
    /// time, such as `30s`. `true` stands for five minutes.
    wait_for_reader: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
struct NameQuery {
    /// How long to wait if the name has a writer, such as `35s`.
    wait: Option<Time<0, 60_000>>,
    /// Refuses the name also if a stream that has ended still has it.
    #[serde(default)]
    once: bool,
}

/// The result of writing a stream.
#[serde_with::skip_serializing_none]
#[derive(Serialize, JsonSchema)]
struct StreamResult {
    stream: StreamId,
    #[schemars(extend("enum" = ["complete", "failed", "aborted"]))]
    state: &'static str,
    /// The number of chunks, if the stream is complete.
    chunks: Option<u64>,
    /// The reason, if the stream is not complete.
    error: Option<String>,
    /// The kind of error, such as `stopped`, if the node has ended the stream.
    code: Option<&'static str>,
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
    );
    table.add(describe(route), write);

    let route = Route::new("POST /v1/topics/{topic}/stream", "streams", "writeNamedStream", "Write a named stream")
        .describe(
            "Like `POST /v1/streams`, but a name has only one writer at a time. If the stream is stopped or \
             loses its name, the response ends at once.",
        )
        .parameter::<Topic>("topic", "The name of the stream.")
        .query::<NameQuery>()
        .refuses(409, "The name has a writer (`taken`), or with `once` a stream that has ended (`written`).");
    table.add(describe(route), write_named);
}

fn describe(route: Route) -> Route {
    route
        .query::<WriteQuery>()
        .takes_bytes("The content of the stream, usually with chunked transfer encoding.")
        .answers(
            201,
            "The status and headers arrive at once, so readers can begin while the caller still \
             writes. The JSON follows after the end of the request's body.",
        )
        .json::<StreamResult>()
        .header::<StreamId>(
            "Tidings-Stream",
            "The ID of the new stream, percent-encoded.",
        )
        .header::<String>(
            "Location",
            "The path from which any node serves the stream.",
        )
}

async fn write(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Query(query): Query<WriteQuery>,
    body: Body,
) -> Result<Response, Error> {
    let reader_timeout = query.reader_timeout()?;
    let scope = caller.publish_scope(query.scope)?;
    let place = caller.long_request_slot()?;
    let session = caller.shared_session(&scope)?;
    let writer = stream_options::open(&session, reader_timeout)?;
    Ok(respond(state, &connection, writer, body, (session, place)))
}

async fn write_named(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path(name): Path<Topic>,
    Query(query): Query<WriteQuery>,
    Query(naming): Query<NameQuery>,
    body: Body,
) -> Result<Response, Error> {
    let mut options = NamedStreamOptions::default();
    options.wait = naming.wait.map_or(Duration::ZERO, Time::get);
    options.once = naming.once;
    options.reader_timeout = query.reader_timeout()?;
    let scope = caller.publish_scope(query.scope)?;
    let place = caller.long_request_slot()?;
    let (session, inbox) = caller.open_session(scope).map_err(Error::unavailable)?;
    let _open = Arc::clone(&connection).keep_open();
    let writer = session.stream_named(&name, options).await?;
    Ok(respond(
        state,
        &connection,
        writer,
        body,
        (session, inbox, place),
    ))
}

impl WriteQuery {
    fn reader_timeout(&self) -> Result<Option<Duration>, Error> {
        let text = self.wait_for_reader.as_deref();
        let timeout = text.map_or(Ok(None), stream_options::reader_timeout);
        timeout.map_err(Error::bad_request)
    }
}

/// Pushes the body of the request to the stream, as it arrives. The head of the answer names the
/// stream at once. The rest of the answer comes after the end of the body. If the body breaks off,
/// the stream is aborted.
fn respond(
    state: HttpState,
    connection: &Connection,
    writer: StreamWriter,
    body: Body,
    held: impl Send + 'static,
) -> Response {
    connection.delay_drain(state.clients.streams());
    let id = stream_uri::escape(writer.id());
    // The body of the answer reads the body of the request, so that both end with the connection.
    let answer = futures::stream::once(async move {
        // The stream needs its session until the end.
        let _held = held;
        let stream = writer.id().clone();
        let uploaded = upload(&state.node, writer, body.into_data_stream()).await;
        let error = uploaded.as_ref().err();
        let cause = error.and_then(|error| error.downcast_ref());
        let state = match cause {
            Some(StreamError::NoReader { .. } | StreamError::Stopped | StreamError::Name(_)) => {
                "failed"
            }
            _ if error.is_some() => "aborted",
            _ => "complete",
        };
        let answer = StreamResult {
            stream,
            state,
            error: error.map(ToString::to_string),
            code: cause.map(StreamError::code),
            chunks: uploaded.ok(),
        };
        Ok::<_, !>(Bytes::from(format!("{}\n", json!(answer))))
    });
    let headers = [
        (CONTENT_TYPE, "application/json".to_owned()),
        (LOCATION, format!("/v1/streams/{id}")),
        (CONNECTION, "close".to_owned()),
    ];
    let head = (Extension(LongLivedResponse), [(STREAM, id)], headers);
    (StatusCode::CREATED, head, Body::from_stream(answer)).into_response()
}

/// Pushes the whole body to the stream. Returns the number of chunks.
async fn upload(
    node: &Node,
    mut writer: StreamWriter,
    mut body: BodyDataStream,
) -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
    let mut rest = BytesMut::new();
    let mut interrupted = pin!(writer.interrupted().fuse());
    loop {
        let part = timeout(PAUSE_MAX, body.next());
        let part = tokio::select! {
            biased;
            Some(error) = &mut interrupted => return Err(error.into()),
            part = node.leaving().run_until_cancelled(part) => part,
        };
        let part = part.ok_or("the node is leaving")?.map_err(|_| {
            let minutes = PAUSE_MAX.as_secs() / 60;
            format!("no data of the body arrived for {minutes} min")
        })?;
        let Some(part) = part else {
            writer.write(rest.freeze()).await?;
            return Ok(writer.finish());
        };
        rest.extend_from_slice(&part.map_err(|e| format!("the body is incomplete: {e}"))?);
        let chunk = rest.split_to(whole_characters(&rest));
        writer.write(chunk.freeze()).await?;
    }
}

/// The header with the ID of the stream.
const STREAM: &str = "tidings-stream";
/// How long a caller may pause within a body. Everybody who follows the stream waits, too.
const PAUSE_MAX: Duration = Duration::from_secs(600);
