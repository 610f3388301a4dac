//! Server-sent events, which browsers and scripts follow for as long as they want.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{Stream, StreamExt};

use crate::http::server::LongLivedResponse;

/// Sends these events as they come, one or more in a text.
pub(super) fn response(events: impl Stream<Item = String> + Send + 'static) -> Response {
    let headers = [
        (CONTENT_TYPE, "text/event-stream"),
        (CACHE_CONTROL, "no-store"),
        // The events end only when there can be no more, for example
        // because the node leaves. So the connection ends with them.
        (CONNECTION, "close"),
    ];
    let events = events.map(|text| Ok::<_, Infallible>(Bytes::from(text)));
    let mut response = (headers, Body::from_stream(events)).into_response();
    response.extensions_mut().insert(LongLivedResponse);
    response
}

/// The longest silence. A [heartbeat](HEARTBEAT_TEXT) ends it.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(10);
/// A comment, which readers ignore.
pub(super) const HEARTBEAT_TEXT: &str = ":\n\n";
/// The header with the ID of the last event that a reconnecting browser has received.
pub(super) const LAST_EVENT_ID: &str = "last-event-id";
