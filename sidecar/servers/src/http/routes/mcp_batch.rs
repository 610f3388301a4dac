//! The JSON-RPC batches of MCP revision 2025-03-26, which the SDK does not support.

use std::future::ready;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::stream::{self, StreamExt};
use serde_json::json;
use serde_json::value::RawValue;

use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::mcp::Mcp;
use crate::mcp_json::{Envelope, INVALID_REQUEST};

/// Whether the request is a batch of the one revision that has them. Its clients need not name it.
pub(super) fn is_batch(head: &Parts, body: &[u8]) -> bool {
    let revision = head.headers.get("mcp-protocol-version");
    body.trim_ascii_start().starts_with(b"[") && revision.is_none_or(|name| name == "2025-03-26")
}

/// Answers the messages in order, and only as fast as the client reads, so that a batch holds one
/// response at a time.
pub(super) async fn answer(
    mcp: Mcp,
    caller: Caller,
    mut head: Parts,
    body: &[u8],
) -> Result<Response, Error> {
    let messages: Vec<Box<RawValue>> = serde_json::from_slice(body).unwrap_or_default();
    if !(1..=MESSAGES_MAX).contains(&messages.len()) {
        return Err(Error::bad_request(format!(
            "a batch must be a JSON list of 1 to {MESSAGES_MAX} messages"
        )));
    }
    head.headers.remove(CONTENT_LENGTH);
    let responses = stream::iter(messages)
        .filter_map(move |message| answer_one(mcp.clone(), caller.clone(), head.clone(), message));
    let mut responses = responses.boxed();
    let Some(first) = responses.next().await else {
        return Ok(StatusCode::ACCEPTED.into_response());
    };
    let list = stream::once(ready(format!("[{first}")))
        .chain(responses.map(|response| format!(",{response}")))
        .chain(stream::once(ready("]".to_owned())));
    let body = Body::from_stream(list.map(Ok::<_, axum::Error>));
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

/// Returns the response to a message, without notifications of progress. A notification has none.
async fn answer_one(
    mcp: Mcp,
    caller: Caller,
    head: Parts,
    message: Box<RawValue>,
) -> Option<Box<RawValue>> {
    let request = Request::from_parts(head, Bytes::from(message.to_string()));
    let body = match mcp.answer(caller, request).await {
        Some(answer) if answer.status() == StatusCode::ACCEPTED => return None,
        Some(answer) => to_bytes(answer.into_body(), RESPONSE_BYTES_MAX)
            .await
            .unwrap_or_default(),
        None => "this agent is not attached to this node".into(),
    };
    // The body is one line of JSON, events that end with the response, or the text of a refusal.
    let text = String::from_utf8_lossy(&body);
    let parse = |line: &str| serde_json::from_str(line.trim_start_matches("data:")).ok();
    text.lines().rev().find_map(parse).or_else(|| {
        let error = json!({ "code": INVALID_REQUEST, "message": text });
        let id = Envelope::read(message.get().as_bytes())
            .id
            .unwrap_or(RawValue::NULL);
        RawValue::from_string(format!(r#"{{"jsonrpc":"2.0","id":{id},"error":{error}}}"#)).ok()
    })
}

const MESSAGES_MAX: usize = 64;
const RESPONSE_BYTES_MAX: usize = 256 << 20;
