//! Reads a stream by its ID or by its name.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use futures::future::ready;
use futures::stream::{once, unfold};
use futures::{Stream, StreamExt, TryFutureExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidings::config::Time;
use tidings::streams::{FollowError, Followed, Following, StreamEnd, StreamId};
use tidings::{Session, Topic};

use super::response::{self, Item, MissedChunksEvent, Reader};
use crate::http::browsers;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::routes::events::event;
use crate::interface::route::Route;

#[derive(Debug, Deserialize, JsonSchema)]
struct FindQuery {
    /// How long to wait for a stream with this name, such as `30s`. By default, a request with
    /// `Accept: text/event-stream` waits without a limit, and any other does not wait.
    wait: Option<Time<0, 86_400_000>>,
    /// The ID of a stream to ignore, such as the previous answer in a conversation.
    after: Option<StreamId>,
}

/// The stream that has the name.
#[derive(Serialize, JsonSchema)]
struct StreamFoundEvent {
    stream: StreamId,
    /// Whether it had ended when it was found.
    ended: bool,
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
    let describe = |route: Route| {
        let route = route
            .refuses(
                404,
                "The stream does not exist in this scope, or has expired.",
            )
            .refuses(
                501,
                "The writer's node does not understand the request for the stream.",
            );
        response::describe(route).event::<StreamEndEvent>("end")
    };
    let route = Route::new(
        "GET /v1/streams/{id}",
        "streams",
        "followStream",
        "Read a stream",
    )
    .describe("Works on any node, and waits through an outage of the writer's node.")
    .parameter::<StreamId>("id", "The ID of the stream.");
    table.add(describe(route), by_id);

    let route = Route::new("GET /v1/topics/{topic}/stream", "streams", "followNamedStream", "Read a stream by its name")
        .describe(
            "Reads the newest stream with this name. The first event is `stream`. A caller that resumes \
             stays with that stream, even if the name has a newer one.",
        )
        .parameter::<Topic>("topic", "The name of the stream.")
        .query::<FindQuery>();
    table.add(describe(route).event::<StreamFoundEvent>("stream"), by_name);
}

async fn by_id(reader: Reader, Path(id): Path<String>) -> Result<Response, Error> {
    let id = StreamId::parse(&id).map_err(Error::bad_request)?;
    let following = reader.session.follow(&id, reader.offset()?)?;
    reader.respond(items(following)).await
}

async fn by_name(
    reader: Reader,
    Path(name): Path<Topic>,
    Query(query): Query<FindQuery>,
    request: Request,
) -> Result<Response, Error> {
    if let Some((stream, offset)) = reader.resumption()? {
        let following = reader.session.follow(&with_name(&stream, &name)?, offset)?;
        return reader.respond(items(following)).await;
    }
    // An outage can hide a new name, and status 404 would close an `EventSource` for good.
    let default_wait = (!browsers::wants_events(&request)).then_some(Duration::ZERO);
    let wait = query.wait.map(Time::get).or(default_wait);
    let finding = find(Arc::clone(&reader.session), name, query.after, wait);
    match wait {
        Some(Duration::ZERO) => reader.respond(finding.await?).await,
        _ => reader.respond(finding.try_flatten_stream()).await,
    }
}

/// Waits for a stream with this name, without a limit if `wait` is `None`. Returns its items.
async fn find(
    session: Arc<Session>,
    name: Topic,
    after: Option<StreamId>,
    wait: Option<Duration>,
) -> Result<impl Stream<Item = Result<Item, Error>>, Error> {
    let found = loop {
        let finding = session.find_stream(&name, after.as_ref(), wait.unwrap_or(SEARCH_TIME));
        match finding.await {
            Err(FollowError::NoSuchName { .. }) if wait.is_none() => {}
            found => break found?,
        }
    };
    let following = session.follow(&found.id, 0)?;
    let stream = without_name(&found.id);
    let data = json!(StreamFoundEvent {
        stream: found.id,
        ended: found.has_ended,
    });
    let begin = Item::Begin(stream, event("stream", &data));
    Ok(once(ready(Ok(begin))).chain(items(following)))
}

fn items(following: Following) -> impl Stream<Item = Result<Item, Error>> {
    unfold(following, async |mut following| {
        Some((next_item(&mut following).await, following))
    })
}

async fn next_item(following: &mut Following) -> Result<Item, Error> {
    let followed = loop {
        match following.next().await {
            // The library ends the stream if its node stays away.
            Err(FollowError::Unreachable { .. }) => {}
            followed => break followed?,
        }
    };
    Ok(match followed {
        Followed::Chunk { offset, bytes } => Item::Chunk { offset, bytes },
        Followed::Missed { from, to } => Item::Missed(MissedChunksEvent { from, to }),
        Followed::End(end) => Item::End(json!(StreamEndEvent {
            state: end.name(),
            offset: following.offset(),
            error: matches!(end, StreamEnd::Failed(_)).then(|| end.reason().to_owned()),
        })),
    })
}

fn without_name(named: &StreamId) -> Option<StreamId> {
    named.to_string().split('.').nth(1)?.parse().ok()
}

fn with_name(stream: &StreamId, name: &Topic) -> Result<StreamId, Error> {
    StreamId::parse(&format!("named.{stream}.{name}")).map_err(Error::bad_request)
}

/// A wait without a limit is a series of searches of this length.
const SEARCH_TIME: Duration = Duration::from_secs(60);
