use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::assured::WaitFor;
use tidings::config::Time;
use tidings::errors::BroadcastError;
use tidings::kept::KeepError;
use tidings::{BroadcastOptions, Headers, MemberId, Message, NodeId, Receipt, Scope, Topic};
use tokio::time::timeout;

use super::body;
use crate::api::AssuredAnswer;
use crate::callers::caller::Caller;
use crate::gateway::SERVICE_PREFIX;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::server::{ANSWER_MAX, Connection};
use crate::http::state::HttpState;
use crate::interface::route::Route;
use crate::message_options::assured_options::{self, ASSURED_HEADER};
use crate::message_options::audience;

#[derive(Debug, Deserialize, JsonSchema)]
struct PublishQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// With `local`, only subscribers on this node get the message.
    #[schemars(with = "Option<Reach>")]
    reach: Option<String>,
    /// Only subscribers on the named node get the message.
    #[schemars(with = "Option<NodeId>")]
    node: Option<String>,
    /// Only this member of the topic gets the message.
    #[schemars(with = "Option<MemberId>")]
    member: Option<String>,
    /// Makes the message assured (acknowledged), and waits this long, from 1 ms to 10 min, for the outcome
    /// with each member. An assured message always goes to all members. With more than 30 s, the request
    /// counts as long-lived.
    assured: Option<AssuredWait>,
    /// Refuses an assured message if the topic has fewer members. A queue group counts as one. Defaults to 1,
    /// or to 0 on a topic with a history.
    min_members: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum PublishAnswer {
    Plain(Receipt),
    Assured(AssuredAnswer),
}

/// The nodes that get a message.
#[derive(JsonSchema)]
#[schemars(inline, with = "String", extend("enum" = ["local", "everywhere"]))]
struct Reach;

/// The treatment of receivers that are behind.
#[derive(JsonSchema)]
#[schemars(inline, with = "String", extend("enum" = ["drop"]))]
struct Congestion;

type AssuredWait = Time<1, 600_000>;

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "POST /v1/topics/{topic}",
        "messages",
        "publish",
        "Publish a message",
    )
    .describe(
        "Publishes the body. The headers `Content-Type`, `Content-Encoding`, `traceparent`, \
         `tracestate` and `Tidings-*` become headers of the message. The node drops the \
         content type `application/x-www-form-urlencoded`, which curl sends by default, and \
         headers that claim to name the sender.\n\nIf subscribers or links are behind, the \
         node delays its answer for up to `limits.publish_wait_max`. A kept message is on the \
         node's disk before the answer. After an error status other than 507, nobody has received the message.\n\nUse at most one of `reach`, `node` and `member`. \
         If the query has one, the three corresponding headers do not choose the receivers.",
    )
    .query::<PublishQuery>()
    .parameter::<Topic>("topic", "The topic, percent-encoded.")
    .parameter::<Reach>("Tidings-Reach", "Like `reach`.")
    .parameter::<NodeId>("Tidings-Node", "Like `node`.")
    .parameter::<MemberId>("Tidings-Member", "Like `member`.")
    .parameter::<AssuredWait>("Tidings-Assured", "Like `assured`, which takes precedence.")
    .parameter::<u64>(
        "Tidings-Min-Members",
        "Like `min_members`, which takes precedence.",
    )
    .parameter::<WaitFor>(
        "Tidings-Wait-For",
        "The state to wait for with an assured message. Defaults to `taken`.",
    )
    .parameter::<String>(
        "Tidings-Keep",
        "Keeps (retains) the message for later subscribers: `true` until it is replaced, or \
         for a duration from 1 ms to 30 days. `clear` removes the topic's kept message. A kept message \
         cannot be assured or limited to some receivers.",
    )
    .parameter::<Congestion>(
        "Tidings-Congestion",
        "Drops the message for subscribers and nodes that are behind, instead of delaying \
         the answer.",
    )
    .parameter::<String>("traceparent", "The W3C trace context of the message.")
    .parameter::<String>("tracestate", "The vendor part of the trace context.")
    .takes_bytes("The payload, as any bytes. The node accepts every content type.")
    .answers(
        200,
        "The message was published. The answer is a receipt, or the outcomes of an assured \
         message. Check `complete` in the outcomes, because the status is 200 even if a \
         member did not get the message.",
    )
    .json::<PublishAnswer>()
    .refuses(
        400,
        "A parameter or header is invalid, the topic has a wildcard or begins with \
         `$TIDINGS.`, or the payload does not match the topic's schema.",
    )
    .refuses(
        404,
        "The chosen node or member is unknown, or the topic has fewer members than \
         `min_members`.",
    )
    .refuses(408, "No part of the body arrived for 10 s.")
    .refuses(
        413,
        "The payload and headers exceed `limits.payload_bytes_max` here or on a node that would \
         get them, the limit of the caller's role, or 48 KiB for a kept message.",
    )
    .refuses(429, "A publish rate is exceeded.")
    .header::<u64>(
        "Retry-After",
        "The seconds until the next message is allowed.",
    )
    .refuses(
        503,
        "The node is leaving, is short of memory, lacks its policy or schemas, or has too \
         many open assured messages, publishers or long-lived requests.",
    )
    .refuses(507, "The cluster holds as many kept messages as it may. Or the message was published, but \
         the node's disk has not taken it.");
    table.add(route, publish);
}

/// Publishes the body of the request. Answers when the next message may follow, or when the outcome
/// of an assured message is known.
async fn publish(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path(topic): Path<Topic>,
    Query(query): Query<PublishQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<PublishAnswer>, Error> {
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
    let _place = waits_long.then(|| caller.long_request_slot()).transpose()?;
    let session = caller.shared_session(&scope)?;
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
        return Ok(Json(PublishAnswer::Assured(outcomes.await.into())));
    }
    let options = BroadcastOptions {
        to,
        ..BroadcastOptions::default()
    };
    let receipt = session
        .broadcast_async(message, options)
        .await
        .map_err(refusal)?;
    drop(held);
    if receipt.must_wait() {
        // The time limit holds for all subscribers together.
        let _ = timeout(limits.publish_wait_max.get(), session.room()).await;
    }
    Ok(Json(PublishAnswer::Plain(receipt)))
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
        BroadcastError::Keep(KeepError::Full | KeepError::NotStored(_)) => {
            StatusCode::INSUFFICIENT_STORAGE
        }
        BroadcastError::Denied(_) => StatusCode::FORBIDDEN,
        BroadcastError::PayloadTooLarge { .. }
        | BroadcastError::TooLargeForNode { .. }
        | BroadcastError::Keep(KeepError::TooLarge(_)) => StatusCode::PAYLOAD_TOO_LARGE,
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
