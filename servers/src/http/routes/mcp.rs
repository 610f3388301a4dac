use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::StreamExt;

use super::body;
use crate::common::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::without_byte_order_mark;
use crate::http::server::{Connection, LongLivedResponse};
use crate::http::state::HttpState;
use crate::mcp::{body_bytes_max, parsed_bytes};

/// Answers a request of MCP. The answer may take as long as
/// the caller wants, if a place for waiting callers is free.
///
/// The request's body is bounded by [`Mcp`](crate::mcp::Mcp). A longer one gets status 413, and one
/// for which the memory budget has no room 503.
pub(super) async fn serve(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    // The protocol requires this header.
    let method = parts.headers.get("mcp-method");
    let is_listening = method.is_some_and(|method| method == "subscriptions/listen");
    if is_listening && state.node.leaving().is_cancelled() {
        // The client would reconnect again and again, and get the final result each time.
        return Err(Error::unavailable(
            "this node is leaving the cluster: connect to another one",
        ));
    }
    let scope = caller.publish_scope(None)?;
    let session = state.publishers.session(&caller, &scope)?;
    let (content, mut held) = match parts.method {
        Method::POST => {
            let bytes_max = body_bytes_max(&state.node);
            body::read(&connection, session.hold(), body, bytes_max).await?
        }
        // Other methods have no body.
        _ => (Bytes::new(), session.hold()),
    };
    let content = content.slice_ref(without_byte_order_mark(&content));
    let more = parsed_bytes(&content);
    let more = more.map_err(|e| Error::new(StatusCode::PAYLOAD_TOO_LARGE, e))?;
    body::admit(&held, more, content.len() + more)?;
    held.set(held.bytes() + more);
    drop(session);
    let (guard, under_way) = (connection.keep_open(), state.mcp.under_way.token());
    let request = Request::from_parts(parts, content);
    let answer = state.mcp.answer(caller, request).await;
    let (head, body) = answer.into_parts();
    let kind = head.headers.get(CONTENT_TYPE);
    if kind.is_none_or(|kind| kind != "text/event-stream") {
        return Ok(Response::from_parts(head, body));
    }
    let parts = body.into_data_stream().map(move |part| {
        let _ = (&guard, &under_way, &held);
        part
    });
    Ok((head, Extension(LongLivedResponse), Body::from_stream(parts)).into_response())
}
