//! The messages of a topic or pattern as server-sent events.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::response::sse::Event;
use futures::StreamExt;
use futures::stream::{iter, unfold};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings::config::Overflow;
use tidings::errors::SubscribeError;
use tidings::gateway::InboxItem;
use tidings::history::{Cursor, Notice, Start};
use tidings::{Pattern, Scope, SessionOptions, SubscribeOptions};
use tokio::task::consume_budget;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::events::{self, HEARTBEAT, LAST_EVENT_ID};
use crate::api::message::MessageEvent;
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::feeds::{Feed, FeedReader, Feeds};
use crate::http::route_table::RouteTable;
use crate::http::server::Connection;
use crate::http::state::HttpState;
use crate::interface::route::{ErrorBody, Route};
use crate::log::with_cause;

#[derive(Debug, Deserialize, JsonSchema)]
struct MessagesQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// With `false`, the subscription ends with its connection and cannot be resumed.
    #[schemars(extend("default" = true))]
    linger: Option<bool>,
    /// Begins after this cursor, or after the event with this ID. A new `EventSource` cannot set
    /// `Last-Event-ID`, which overrides this.
    since: Option<String>,
    /// Begins with this many of the latest messages of the history. `since` overrides it.
    last: Option<usize>,
}

/// The caller has had the history, so the following messages are new.
#[derive(Serialize, JsonSchema)]
struct LiveEvent {}

/// The parts of an event's ID.
struct EventId {
    /// The feed, and the position in it.
    place: Option<(u128, u64)>,
    cursor: Option<Cursor>,
}

/// The subscription is active.
#[derive(Serialize, JsonSchema)]
struct SubscribedEvent {
    /// Whether all live nodes confirmed the subscription within 2 s.
    everywhere: bool,
}

/// Messages are missing at this position.
#[derive(Serialize, JsonSchema)]
pub(super) struct MissedMessagesEvent {
    /// How many messages the node dropped, or null if it cannot tell.
    pub(super) messages: Option<u64>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /v1/topics/{topic}/messages",
        "messages",
        "followMessages",
        "Subscribe and receive messages",
    )
    .describe(
        "The subscription outlives its connection by about 30 s, so that the caller can \
         resume it with `Last-Event-ID`. A slow caller delays no publisher: when its mailbox \
         is full, it loses the oldest messages and gets a `missed` event.",
    )
    .query::<MessagesQuery>()
    .parameter::<Pattern>("topic", "The topic or pattern, percent-encoded.")
    .parameter::<String>(
        "Last-Event-ID",
        "Resumes after this event. Topics with a history catch up on any node. For others, the node, identity, scope \
         and pattern must be the same as before, or a new subscription begins.",
    )
    .answers(
        200,
        "The event `subscribed`, then `message` and `missed` events. Each has an ID. If a \
         subscription cannot be resumed without loss, a `missed` event comes first. On a \
         topic with a history, the event `live` follows the replay, even an empty one.",
    )
    .event::<SubscribedEvent>("subscribed")
    .event::<MessageEvent>("message")
    .event::<MissedMessagesEvent>("missed")
    .event::<LiveEvent>("live")
    .event::<ErrorBody>("busy");
    table.add(route, follow);
}

/// Subscribes, or continues the subscription that `Last-Event-ID` names.
async fn follow(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path(pattern): Path<Pattern>,
    Query(query): Query<MessagesQuery>,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let scope = caller.publish_scope(query.scope)?;
    let header = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
    let since = match (header, query.since.filter(|since| !since.is_empty())) {
        (Some(id), _) => Some(
            EventId::parse(id.to_str().unwrap_or_default())
                .ok_or("Last-Event-ID is not the ID of a message"),
        ),
        (None, since) => since.map(|id| {
            EventId::parse(&id).ok_or("since: this is neither a cursor nor the ID of a message")
        }),
    };
    let since = since.transpose().map_err(Error::bad_request)?;
    let (last, cursor) = since.map_or((None, None), |id| (id.place, id.cursor));
    let place = caller.long_request_slot()?;
    let resumed = last.and_then(|(id, position)| {
        let feed = state.feeds.find(id)?;
        let is_same = feed.session.access().is_same(&caller.access)
            && (feed.session.scope(), &feed.pattern) == (&scope, &pattern);
        let reader = is_same.then(|| feed.read_after(position))?;
        // If the feed has dropped messages and the caller has a cursor, do not reuse the feed,
        // because the history may still have those messages.
        (reader.position == position || cursor.is_none()).then_some(reader)
    });
    let start = match (
        &cursor,
        query
            .last
            .filter(|_| last.is_none_or(|(_, position)| position == 0)),
    ) {
        (Some(cursor), _) => Start::After(cursor.clone()),
        (None, count) => count.map_or(Start::Now, Start::Last),
    };
    let mut reader = match resumed {
        Some(reader) => reader,
        None => subscribe(&state.feeds, &caller, scope, pattern, start)?,
    };
    reader.cursor = cursor.map(|cursor| cursor.to_string());
    if query.linger == Some(false) {
        // The reader is now its only owner.
        state.feeds.remove(&reader.feed);
    }
    let mut first = Vec::new();
    if reader.cursor.is_none() && last.is_some_and(|last| last != (reader.feed.id, reader.position))
    {
        first.push(event(
            "missed",
            &json!(MissedMessagesEvent { messages: None }),
            &reader,
        ));
    }
    let everywhere = reader.feed.session.everywhere(BARRIER_MAX).await.is_ok();
    let subscribed = json!(SubscribedEvent { everywhere });
    first.push(event("subscribed", &subscribed, &reader));
    let presence = caller
        .access
        .user()
        .map(|_| UserPresence::new(connection, &state.feeds, &reader));
    let rest = unfold(
        (reader, state.feeds),
        move |(mut reader, feeds)| async move {
            Some((next(&mut reader, &feeds).await?, (reader, feeds)))
        },
    );
    Ok(events::response(iter(first).chain(rest), (place, presence)))
}

/// Ends the subscription of a user whose network is gone, so that the user is offline within a minute.
struct UserPresence {
    connection: Arc<Connection>,
    feeds: Arc<Feeds>,
    feed: Arc<Feed>,
    replaced: CancellationToken,
}

impl UserPresence {
    fn new(connection: Arc<Connection>, feeds: &Arc<Feeds>, reader: &FeedReader) -> Self {
        connection.demand_acknowledgements();
        Self {
            connection,
            feeds: Arc::clone(feeds),
            feed: Arc::clone(&reader.feed),
            replaced: reader.replaced.clone(),
        }
    }
}

impl Drop for UserPresence {
    fn drop(&mut self) {
        // Remove the feed at once, because the time allowed for resuming it has already passed
        // while the connection was silent.
        if self.connection.is_lost() && !self.replaced.is_cancelled() {
            self.feeds.remove(&self.feed);
        }
    }
}

fn subscribe(
    feeds: &Feeds,
    caller: &Caller,
    scope: Scope,
    pattern: Pattern,
    start: Start,
) -> Result<FeedReader, Error> {
    let mut options = SessionOptions {
        scope,
        access: caller.access.clone(),
        ..SessionOptions::default()
    };
    // Publishers must not wait for a caller that may never come back.
    options.mailbox.overflow = Overflow::DropOldest;
    let opened = caller.node.session(options.clone()).or_else(|_| {
        // The caller's earlier feeds may be what uses up its sessions.
        feeds.end_idle(|feed, _| feed.session.access().is_same(&caller.access));
        caller.node.session(options)
    });
    let (session, inbox) = opened.map_err(Error::unavailable)?;
    session.show_senders();
    match session.subscribe_from(&pattern, start, SubscribeOptions::default()) {
        Ok(_) => Ok(feeds.add(session, inbox, pattern)),
        Err(SubscribeError::Denied(denied)) => Err(denied.into()),
        Err(error @ (SubscribeError::TopicTooLong { .. } | SubscribeError::ForeignCursor)) => {
            Err(Error::bad_request(error))
        }
        Err(error) => Err(Error::unavailable(with_cause(&error))),
    }
}

/// Returns the next event; none if the subscription has ended, or has moved to another connection.
async fn next(reader: &mut FeedReader, feeds: &Feeds) -> Option<Event> {
    consume_budget().await;
    let (feed, replaced) = (Arc::clone(&reader.feed), reader.replaced.clone());
    let disallowed = async { while feed.session.disallowed().await.is_empty() {} };
    tokio::select! {
        biased;
        () = disallowed => {
            feeds.remove(&feed);
            None
        }
        delivery = poll_fn(|cx| reader.poll_next(cx)) => Some(event_of(&delivery?, reader)),
        () = replaced.cancelled() => None,
        () = sleep(HEARTBEAT) => Some(Event::DEFAULT_KEEP_ALIVE),
    }
}

fn event_of(item: &InboxItem, reader: &FeedReader) -> Event {
    let missed = |messages| event("missed", &json!(MissedMessagesEvent { messages }), reader);
    match item {
        InboxItem::Missed(count) => missed(Some(*count)),
        InboxItem::Message(message) => match message.notice() {
            None => event("message", &json!(MessageEvent::new(message)), reader),
            Some(Notice::Live) => event("live", &json!(LiveEvent {}), reader),
            Some(_) => missed(None),
        },
    }
}

fn event(name: &str, data: &Value, reader: &FeedReader) -> Event {
    Event::default()
        .event(name)
        .data(data.to_string())
        .id(event_id(reader))
}

fn event_id(reader: &FeedReader) -> String {
    let mut id = format!("{:x}-{}", reader.feed.id, reader.position);
    id.extend(reader.cursor.iter().flat_map(|cursor| [".", cursor]));
    id
}

impl EventId {
    /// Reads the ID of an [`event`], or only a cursor.
    fn parse(id: &str) -> Option<Self> {
        let (place, cursor) = match id.split_once('.') {
            Some((place, cursor)) => (Some(place), Some(cursor.parse().ok()?)),
            None => id
                .parse()
                .map_or((Some(id), None), |cursor| (None, Some(cursor))),
        };
        let parse_place = |place: &str| {
            let (feed, position) = place.split_once('-')?;
            Some((u128::from_str_radix(feed, 16).ok()?, position.parse().ok()?))
        };
        let place = match place {
            Some(place) => Some(parse_place(place)?),
            None => None,
        };
        Some(Self { place, cursor })
    }
}

/// How long the first event waits until all nodes know the subscription.
const BARRIER_MAX: Duration = Duration::from_secs(2);
