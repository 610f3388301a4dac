use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use futures::future::ready;
use futures::stream::{once, unfold};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidings::streams::{FollowError, Followed, Following, StreamEnd, StreamId};
use tidings::{Node, Scope};
use tokio::time::timeout;

use super::events::{self, HEARTBEAT, LAST_EVENT_ID};
use crate::common::caller::Caller;
use crate::common::route::{ErrorBody, Route};
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;

#[derive(Debug, Deserialize, JsonSchema)]
struct FollowQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// The number of chunks to skip.
    #[serde(default)]
    from: u64,
}

/// Chunks that the writer's node has already discarded.
#[derive(Serialize, JsonSchema)]
struct MissedChunksEvent {
    /// The offset of the first missing chunk.
    from: u64,
    /// The offset at which the stream continues.
    to: u64,
}

/// The end of a stream.
#[derive(Serialize, JsonSchema)]
struct StreamEndEvent {
    /// `complete`: the writer finished. `failed`: the writer gave up. `aborted`: the writer or its node is
    /// gone.
    #[schemars(extend("enum" = ["complete", "failed", "aborted"]))]
    state: &'static str,
    /// The offset after the last chunk.
    offset: u64,
    /// The writer's reason, if the stream failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /v1/streams/{id}",
        "streams",
        "followStream",
        "Read a stream",
    )
    .describe(
        "Works on any node. The node waits up to 250 ms for the first event, so that it can \
         report a failure as a status. It reports later failures as `error` events.",
    )
    .query::<FollowQuery>()
    .parameter::<StreamId>("id", "The ID of the stream.")
    .parameter::<String>(
        "Last-Event-ID",
        "Resumes after this event. Takes precedence over `from`.",
    )
    .answers(
        200,
        "One event for each chunk, then `end`. The ID of a chunk or of a `missed` event is \
         the offset of the next chunk, and the ID of `end` is `end`. After an `error` event \
         the response ends, unless the writer's node is merely unreachable. A chunk is plain \
         text in a `message` event, or base64 in a `binary` event if it is not UTF-8 or has a \
         carriage return.",
    )
    .event::<String>("message")
    .event::<String>("binary")
    .event::<MissedChunksEvent>("missed")
    .event::<StreamEndEvent>("end")
    .event::<ErrorBody>("error")
    .event::<ErrorBody>("busy")
    .answers(
        204,
        "`Last-Event-ID` is `end`. This status stops a browser from reconnecting.",
    )
    .refuses(
        404,
        "The stream does not exist in this scope, or has expired.",
    )
    .refuses(
        501,
        "The writer's node does not understand the request for the stream.",
    );
    table.add(route, follow);
}

/// Sends the chunks of a stream as server-sent events, and then its end. Starts where the query
/// says, or where a reconnecting browser left off.
async fn follow(
    State(state): State<HttpState>,
    caller: Caller,
    Path(id): Path<String>,
    Query(query): Query<FollowQuery>,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let id = StreamId::parse(&id).map_err(Error::bad_request)?;
    let from = match headers.get(LAST_EVENT_ID).map(|last| last.to_str()) {
        None => query.from,
        // Browsers reconnect after the end of a stream. This status stops them.
        Some(Ok(END)) => return Ok(StatusCode::NO_CONTENT.into_response()),
        Some(last) => last
            .ok()
            .and_then(|last| last.parse().ok())
            .ok_or_else(|| Error::bad_request("Last-Event-ID is not an event of this stream"))?,
    };
    let scope = caller.publish_scope(query.scope)?;
    let place = state.watchers.acquire(&caller.access)?;
    let session = state.publishers.session(&caller, &scope)?;
    let following = session.follow(&id, from).map_err(refusal)?;
    let mut stream = StreamEvents {
        node: state.node.clone(),
        following,
        is_over: false,
    };
    // Wait for the first event for a short time, because an error is best reported as a status.
    // Later errors are sent as events.
    let first = match timeout(FIRST_MAX, stream.following.next()).await {
        Ok(first) => stream.event(first.map_err(refusal)?),
        Err(_) => Event::DEFAULT_KEEP_ALIVE,
    };
    let rest = unfold(stream, async |mut stream| {
        Some((stream.next().await?, stream))
    });
    let events = once(ready(first)).chain(rest);
    Ok(events::response(events, (session, place)))
}

/// The events for one caller.
struct StreamEvents {
    node: Node,
    following: Following,
    is_over: bool,
}

impl StreamEvents {
    /// Returns the next event. Returns `None` after the last one, or when the node leaves.
    async fn next(&mut self) -> Option<Event> {
        if self.is_over {
            return None;
        }
        let next = timeout(HEARTBEAT, self.following.next());
        Some(match self.node.leaving().run_until_cancelled(next).await? {
            Ok(Ok(followed)) => self.event(followed),
            Ok(Err(error)) => {
                self.is_over = !matches!(error, FollowError::Unreachable { .. });
                let error = json!({ "error": error.to_string() });
                Event::default().event("error").data(error.to_string())
            }
            Err(_) => Event::DEFAULT_KEEP_ALIVE,
        })
    }

    fn event(&mut self, followed: Followed) -> Event {
        self.is_over = matches!(followed, Followed::End(_));
        event(&followed, self.following.offset())
    }
}

/// Returns the event for a part of a stream. A reader continues the stream after its ID.
fn event(followed: &Followed, offset: u64) -> Event {
    let named = |name| Event::default().event(name);
    let event = match followed {
        Followed::Chunk { bytes, .. } => match str::from_utf8(bytes) {
            // A carriage return would be read as the end of a line.
            Ok(chunk) if !chunk.contains('\r') => Event::default().data(chunk),
            _ => named("binary").data(STANDARD.encode(bytes)),
        },
        &Followed::Missed { from, to } => {
            named("missed").data(json!(MissedChunksEvent { from, to }).to_string())
        }
        Followed::End(end) => {
            let error = match end {
                StreamEnd::Failed(reason) => Some(reason.to_string()),
                _ => None,
            };
            let data = json!(StreamEndEvent {
                state: end.name(),
                offset,
                error
            });
            return named("end").data(data.to_string()).id(END);
        }
    };
    event.id(offset.to_string())
}

fn refusal(error: FollowError) -> Error {
    let status = match error {
        FollowError::NoSuchStream { .. } => StatusCode::NOT_FOUND,
        FollowError::Denied(_) => StatusCode::FORBIDDEN,
        FollowError::NotUnderstood { .. } => StatusCode::NOT_IMPLEMENTED,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    Error::new(status, error)
}

/// The ID of the last event of a stream.
const END: &str = "end";
/// How long the status of the answer may wait for the first event.
const FIRST_MAX: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use bytes::Bytes;
    use futures::executor::block_on;

    use super::*;

    /// Returns an event as a caller receives it.
    fn received(followed: &Followed, offset: u64) -> Bytes {
        let response = events::response(once(ready(event(followed, offset))), ());
        block_on(to_bytes(response.into_body(), usize::MAX)).unwrap()
    }

    #[test]
    fn chunks_come_through_events_as_they_are() {
        let chunk = |bytes: &'static [u8]| {
            let bytes = Bytes::from_static(bytes);
            received(&Followed::Chunk { offset: 6, bytes }, 7)
        };
        assert_eq!(chunk(b" it is"), "data:  it is\nid: 7\n\n");
        assert_eq!(chunk(b"\n"), "data: \ndata: \nid: 7\n\n");
        assert_eq!(chunk(b"a\nb: c"), "data: a\ndata: b: c\nid: 7\n\n");
        for odd in [&b"a\r\n"[..], b"\xff"] {
            let data = STANDARD.encode(odd);
            let expected = format!("event: binary\ndata: {data}\nid: 7\n\n");
            assert_eq!(chunk(odd), expected);
        }
        let missed = received(&Followed::Missed { from: 0, to: 7 }, 7);
        assert_eq!(
            missed,
            "event: missed\ndata: {\"from\":0,\"to\":7}\nid: 7\n\n"
        );
        let end = received(&Followed::End(StreamEnd::Failed("no\nmodel".into())), 7);
        let data = r#"{"error":"no\nmodel","offset":7,"state":"failed"}"#;
        assert_eq!(end, format!("event: end\ndata: {data}\nid: end\n\n"));
    }
}
