use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde::Deserialize;
use tidings::config::Time;
use tidings::errors::BroadcastError;
use tidings::kept::KeepError;
use tidings::{BroadcastOptions, Headers, Message, Scope, Topic};
use tokio::time::timeout;

use super::body;
use crate::api::{AssuredAnswer, ReceiptAnswer};
use crate::common::assured_options::{self, ASSURED_HEADER};
use crate::common::audience;
use crate::common::caller::Caller;
use crate::gateway::SERVICE_PREFIX;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::server::{ANSWER_MAX, Connection};
use crate::http::state::HttpState;

#[derive(Debug, Deserialize)]
pub(super) struct PublishQuery {
    scope: Option<Scope>,
    reach: Option<String>,
    node: Option<String>,
    member: Option<String>,
    /// How long to wait for the outcome of an assured message.
    assured: Option<Time<1, 600_000>>,
    /// The least number of members for an assured message.
    min_members: Option<usize>,
}

/// Publishes the body of the request. Answers when the next message may follow, or when the outcome
/// of an assured message is known.
pub(super) async fn publish(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path(topic): Path<Topic>,
    Query(query): Query<PublishQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Error> {
    check_unreserved(&topic)?;
    let headers = message_headers(&headers).map_err(Error::bad_request)?;
    let (reach, node, member) = (&query.reach, &query.node, &query.member);
    let to = match (reach.as_deref(), node.as_deref(), member.as_deref()) {
        (None, None, None) => audience::from_headers(&headers),
        (reach, node, member) => audience::from_parts(reach, node, member),
    };
    let to = to.map_err(Error::bad_request)?;
    let is_assured = query.assured.is_some() || headers.get(ASSURED_HEADER).is_some();
    let assured = is_assured.then(|| assured_options::read(&headers, query.assured, &to));
    let assured = assured.transpose().map_err(Error::bad_request)?;
    if query.min_members.is_some() && !is_assured {
        return Err(Error::bad_request("min_members: needs `assured`"));
    }
    let scope = caller.publish_scope(query.scope)?;
    // Like watchers, callers that may wait long get only half of the connections.
    let waits_long = assured
        .as_ref()
        .is_some_and(|options| options.timeout.get() > ANSWER_MAX);
    let _place = waits_long
        .then(|| state.watchers.acquire(&caller.access))
        .transpose()?;
    let session = state.publishers.session(&caller, &scope)?;
    let limits = &state.node.config().limits;
    let bytes_max = limits.payload_bytes_max.get();
    let (payload, held) = body::read(&connection, session.hold(), body, bytes_max).await?;
    // The outcomes may take minutes, and so may room at slow subscribers.
    let _open = connection.keep_open();
    let refusal = |error| refusal(&error, &topic);
    let mut message = Message::new(topic.clone(), payload).with_headers(headers);
    if let Some(members) = query.min_members {
        message = message.requiring_members(members);
    }
    if let Some(options) = assured {
        let outcomes = session.broadcast_assured(message, options);
        let outcomes = outcomes.map_err(refusal)?;
        // The node now counts the message where it waits.
        drop(held);
        return Ok(Json(AssuredAnswer::from(outcomes.await)).into_response());
    }
    let options = BroadcastOptions {
        to,
        ..BroadcastOptions::default()
    };
    let receipt = session.broadcast_with(message, options).map_err(refusal)?;
    drop(held);
    if receipt.must_wait() {
        // The time limit holds for all subscribers together.
        let _ = timeout(limits.publish_wait_max.get(), session.room()).await;
    }
    Ok(Json(ReceiptAnswer::from(receipt)).into_response())
}

pub(super) fn check_unreserved(topic: &Topic) -> Result<(), Error> {
    if topic.as_str().starts_with(SERVICE_PREFIX) {
        let problem = format!("topics that begin with {SERVICE_PREFIX} are reserved for the node");
        return Err(Error::bad_request(problem));
    }
    Ok(())
}

/// Returns the headers that go with the message: those that say how to read the payload, the context
/// of a trace, and headers of Tidings.
pub(super) fn message_headers(headers: &HeaderMap) -> Result<Headers, String> {
    let is_carried = |name: &HeaderName| {
        [CONTENT_TYPE, CONTENT_ENCODING].contains(name)
            || matches!(name.as_str(), "traceparent" | "tracestate")
            || name.as_str().starts_with(OURS)
    };
    let mut carried = Headers::default();
    for (name, value) in headers.iter().filter(|(name, _)| is_carried(name)) {
        let value = str::from_utf8(value.as_bytes())
            .map_err(|_| format!("the value of header {name} is not text in UTF-8"))?;
        // curl sends this content type by default, so it carries no information.
        if value != "application/x-www-form-urlencoded" {
            carried = carried
                .with(name.as_str(), value)
                .map_err(|e| e.to_string())?;
        }
    }
    Ok(carried.without_applied())
}

fn refusal(error: &BroadcastError, topic: &Topic) -> Error {
    let text = error.text_for(topic.as_str());
    let status = match error {
        BroadcastError::RateExceeded { retry_after, .. } => {
            return Error::too_early(text, *retry_after);
        }
        BroadcastError::Keep(KeepError::Full) => StatusCode::INSUFFICIENT_STORAGE,
        BroadcastError::Denied(_) => StatusCode::FORBIDDEN,
        BroadcastError::PayloadTooLarge { .. } | BroadcastError::Keep(KeepError::TooLarge(_)) => {
            StatusCode::PAYLOAD_TOO_LARGE
        }
        BroadcastError::UnknownNode { .. }
        | BroadcastError::UnknownMember { .. }
        | BroadcastError::TooFewMembers { .. } => StatusCode::NOT_FOUND,
        BroadcastError::Ended
        | BroadcastError::RulesMissing
        | BroadcastError::TooManyAssured { .. }
        | BroadcastError::TooManyMembers { .. }
        | BroadcastError::TooManyGroups { .. }
        | BroadcastError::NoRoom => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::BAD_REQUEST,
    };
    Error::new(status, text)
}

/// The prefix of headers of Tidings.
const OURS: &str = "tidings-";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tidings_headers_and_content_type_are_forwarded() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("host", "h"),
            ("content-type", "application/json"),
            ("tidings-trace", "größe"),
            ("tidings-trace", "2"),
        ] {
            let value = axum::http::HeaderValue::from_bytes(value.as_bytes()).unwrap();
            headers.append(HeaderName::from_static(name), value);
        }
        let carried = message_headers(&headers).unwrap();
        let carried: Vec<_> = carried.iter().collect();
        let expected = [
            ("content-type", "application/json"),
            ("tidings-trace", "größe"),
            ("tidings-trace", "2"),
        ];
        assert_eq!(carried, expected);
        let form = "application/x-www-form-urlencoded".parse().unwrap();
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, form)]);
        assert!(message_headers(&headers).unwrap().is_empty());
    }
}
