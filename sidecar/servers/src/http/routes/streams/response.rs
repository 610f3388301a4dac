//! The parameters and the server-sent events that all routes for readers share.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::ready;
use futures::stream::{BoxStream, once, unfold};
use futures::{Stream, StreamExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings::streams::StreamId;
use tidings::{Node, Scope, Session};
use tokio::time::timeout;

use super::event_id::{END, EventId, Position};
use super::pieces::{Format, Piece, Splitter};
use crate::callers::caller::Caller;
use crate::callers::long_requests::LongRequestSlot;
use crate::gateway::Clients;
use crate::http::browsers;
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::routes::events::{self, HEARTBEAT, LAST_EVENT_ID, event};
use crate::http::server::Connection;
use crate::http::state::HttpState;
use crate::interface::route::{ErrorBody, Route};

#[derive(Debug, Deserialize, JsonSchema)]
struct ReadQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// The ID of the event after which to resume. With a stream's ID in the path, it can be the number
    /// of chunks to skip.
    #[schemars(extend("type" = ["integer", "string"]))]
    from: Option<String>,
    /// `text`, the default, sends carriage returns as `binary` events. `json` sends all text as JSON
    /// strings. `chunks` sends exactly one event for each chunk.
    format: Option<Format>,
}

/// Chunks that the writer's node has already discarded.
#[derive(Serialize, JsonSchema)]
pub(super) struct MissedChunksEvent {
    /// The offset of the first missing chunk.
    pub(super) from: u64,
    /// The offset at which the stream continues.
    pub(super) to: u64,
}

/// Something that a route has read.
pub(super) enum Item {
    /// The following chunks come from this stream, and the event tells the caller so.
    Begin(Option<StreamId>, Event),
    Chunk {
        offset: u64,
        bytes: Bytes,
    },
    Missed(MissedChunksEvent),
    End(Value),
}

/// A caller that reads a stream.
pub(super) struct Reader {
    /// A session of its own, because a node has few shared ones and each user of a page would need one.
    pub(super) session: Arc<Session>,
    /// The last event that the caller has.
    last: EventId,
    format: Format,
    node: Node,
    clients: Clients,
    connection: Arc<Connection>,
    _place: LongRequestSlot,
}

/// The events for one caller.
struct Events {
    reader: Reader,
    /// None after the last item.
    items: Option<BoxStream<'static, Result<Item, Error>>>,
    splitter: Splitter,
    /// The event that follows the splitter's pieces.
    queued: Option<Event>,
}

/// Describes the shared parts of a route. The last response is the one with the events.
pub(super) fn describe(route: Route) -> Route {
    route
        .query::<ReadQuery>()
        .parameter::<String>(
            "Last-Event-ID",
            "Resumes after this event. Takes precedence over `from`.",
        )
        .answers(
            204,
            "`Last-Event-ID` is `end`. This status stops a browser from reconnecting.",
        )
        .answers(
            200,
            "Text in `message` events, other bytes in base64 in `binary` events, and then `end`. The \
             node waits up to 250 ms for the first event, so that it can report a failure as a status. \
             A later failure ends the response with `error`, or with `busy` if the caller should resume.",
        )
        .event::<String>("message")
        .event::<String>("binary")
        .event::<MissedChunksEvent>("missed")
        .event::<ErrorBody>("error")
        .event::<ErrorBody>("busy")
}

impl FromRequestParts<HttpState> for Reader {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> Result<Self, Response> {
        match Self::open(parts, state).await {
            Ok(Some(reader)) => Ok(reader),
            // Browsers reconnect after the end of a stream. This status stops them.
            Ok(None) => Err(StatusCode::NO_CONTENT.into_response()),
            Err(error) => Err(error.into_response()),
        }
    }
}

impl Reader {
    /// Returns `None` if the caller has had the last event.
    async fn open(parts: &mut Parts, state: &HttpState) -> Result<Option<Self>, Error> {
        let caller = Caller::from_request_parts(parts, state).await?;
        let Query(query) = Query::<ReadQuery>::from_request_parts(parts, state).await?;
        let connection = Extension::from_request_parts(parts, state).await;
        let Extension(connection) = connection.map_err(Error::unavailable)?;
        let header = parts.headers.get(LAST_EVENT_ID);
        let header = header.map(|last| last.to_str().unwrap_or_default());
        let last = match header.or(query.from.as_deref()) {
            None => EventId::default(),
            Some(END) => return Ok(None),
            Some(last) => EventId::parse(last).ok_or_else(unknown_event)?,
        };
        let scope = caller.publish_scope(query.scope)?;
        let place = caller.long_request_slot()?;
        let (session, _) = caller.open_session(scope).map_err(Error::unavailable)?;
        Ok(Some(Self {
            session: Arc::new(session),
            last,
            format: query.format.unwrap_or_default(),
            node: state.node.clone(),
            clients: state.clients.clone(),
            connection,
            _place: place,
        }))
    }

    /// Returns the first chunk to read, if the path stands for one stream.
    pub(super) fn offset(&self) -> Result<u64, Error> {
        match self.last.stream {
            None => Ok(self.last.position.offset),
            Some(_) => Err(unknown_event()),
        }
    }

    /// Returns the stream and the chunk at which the caller resumes, if the path can stand for several
    /// streams. A bare offset is refused, because it may belong to another stream.
    pub(super) fn resumption(&self) -> Result<Option<(StreamId, u64)>, Error> {
        match &self.last.stream {
            Some(stream) => Ok(Some((stream.clone(), self.last.position.offset))),
            None if self.last == EventId::default() => Ok(None),
            None => Err(unknown_event()),
        }
    }

    /// Sends the items up to the end or the first error.
    pub(super) async fn respond(
        self,
        items: impl Stream<Item = Result<Item, Error>> + Send + 'static,
    ) -> Result<Response, Error> {
        let mut events = Events {
            splitter: Splitter::new(self.format, self.last.position),
            reader: self,
            items: Some(items.boxed()),
            queued: None,
        };
        // Wait for the first item for a short time, because an error is best reported as a status.
        if let Ok(read) = timeout(FIRST_MAX, events.read_item()).await {
            read?;
        }
        let first = events.at_hand().unwrap_or(Event::DEFAULT_KEEP_ALIVE);
        let rest = unfold(events, async |mut events| {
            let next = timeout(HEARTBEAT, events.next()).await;
            Some((next.unwrap_or(Some(Event::DEFAULT_KEEP_ALIVE))?, events))
        });
        Ok(events::response(once(ready(first)).chain(rest), ()))
    }
}

impl Events {
    /// Returns `None` after the last event. Cancelling the call loses nothing.
    async fn next(&mut self) -> Option<Event> {
        loop {
            let at_hand = self.at_hand();
            if at_hand.is_some() || self.items.is_none() {
                return at_hand;
            }
            if let Err(error) = self.read_item().await {
                self.items = None;
                let is_withdrawn = self.reader.session.access().is_withdrawn();
                let may_pass = error.is_unavailable() || self.reader.node.leaving().is_cancelled();
                return Some(match may_pass && !is_withdrawn {
                    true => browsers::busy(),
                    false => event("error", &json!(error.body())),
                });
            }
        }
    }

    fn at_hand(&mut self) -> Option<Event> {
        let Some((piece, position)) = self.splitter.take() else {
            return self.queued.take();
        };
        let event = Event::default();
        let event = match (piece, self.reader.format) {
            (Piece::Text(text), Format::Json) => event.data(Value::String(text).to_string()),
            (Piece::Text(text), _) => event.data(text),
            (Piece::Binary(bytes), _) => event.event("binary").data(STANDARD.encode(bytes)),
        };
        Some(self.with_id(event, position))
    }

    async fn read_item(&mut self) -> Result<(), Error> {
        let Some(items) = &mut self.items else {
            return Ok(());
        };
        let reader = &mut self.reader;
        let item = reader
            .node
            .leaving()
            .run_until_cancelled(items.next())
            .await;
        let item = item
            .flatten()
            .ok_or_else(|| Error::unavailable("the node is leaving"))??;
        // A caller that still waits for a stream can do that on any node.
        reader.connection.delay_drain(reader.clients.streams());
        match item {
            Item::Begin(stream, event) => {
                reader.last.stream = stream;
                self.splitter = Splitter::new(reader.format, Position::default());
                self.queued = Some(self.with_id(event, Position::default()));
            }
            Item::Chunk { offset, bytes } => self.splitter.push(offset, bytes),
            Item::Missed(missed) => {
                self.splitter.flush();
                let event = event("missed", &json!(missed));
                self.queued = Some(self.with_id(event, Position::before(missed.to)));
            }
            Item::End(data) => {
                self.splitter.flush();
                self.queued = Some(event("end", &data).id(END));
                self.items = None;
            }
        }
        Ok(())
    }

    fn with_id(&mut self, event: Event, position: Position) -> Event {
        self.reader.last.position = position;
        event.id(self.reader.last.to_string())
    }
}

fn unknown_event() -> Error {
    Error::bad_request("`from` or Last-Event-ID is not an event of this stream")
}

/// How long the status of the answer may wait for the first event.
const FIRST_MAX: Duration = Duration::from_millis(250);
