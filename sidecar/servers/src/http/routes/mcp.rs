use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::unfold;
use serde_json::{Map, Value, json};
use tidings::ResumeKey;
use tidings::errors::SubscribeError;
use tokio::time::timeout;

use super::events::{self, HEARTBEAT};
use super::{body, mcp_batch};
use crate::api::{AttachEvent, AttachRequest};
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{JsonBody, without_byte_order_mark};
use crate::http::route_table::RouteTable;
use crate::http::server::{Connection, LongLivedResponse};
use crate::http::state::HttpState;
use crate::interface::route::Route;
use crate::mcp::{InboxError, body_bytes_max, parsed_bytes};

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "POST /v1/mcp/agents",
        "protocols",
        "attachMcpAgent",
        "Attach the agent of `tidings mcp serve`",
    )
    .describe(
        "The agent is a member of `agent.NAME` for as long as the response lasts. Requests \
         to `/mcp` on the same node act as this agent, and get tools without handles, if they \
         have its inbox in the header `Tidings-Inbox`. A result of `receive` then has a \
         cursor in `_meta` under `tidings/cursor`, which the next call passes in the header \
         `Tidings-Cursor`. With `history`, the agent's cursors in the history of its topics are \
         in `places` of the first event, and under `tidings/places` in the `_meta` of `subscribe` \
         and `receive`. `subscribe` continues from the one that it gets as `cursor`.",
    )
    .takes_json::<AttachRequest>("The agent.")
    .answers(
        200,
        "Events whose data is JSON: first `{\"event\": \"attached\", \"inbox\": …}`, and \
         then `{\"event\": \"waiting\", \"topics\": […]}` whenever new jobs wait.",
    )
    .text("text/event-stream");
    table.add(route, attach);

    let route = Route::new(
        "POST /mcp",
        "protocols",
        "mcp",
        "Call the node's MCP server",
    )
    .describe(
        "Serves the Model Context Protocol over Streamable HTTP, without sessions. That \
         protocol defines the headers and bodies, and its own errors need not have the form \
         `{\"error\": \"…\"}`. The `Accept` header must list both `application/json` and \
         `text/event-stream`. Other methods get 405.",
    )
    .takes_json::<Map<String, Value>>(
        "A JSON-RPC message. Clients of revision 2025-03-26 may send a list of up to 64 \
         instead.",
    )
    .answers(
        200,
        "A JSON-RPC response, or an event stream for a client that listens.",
    )
    .json::<Map<String, Value>>()
    .text("text/event-stream")
    .answers(202, "The notification was accepted.")
    .refuses(408, "No part of the body arrived for 10 s.")
    .refuses(
        410,
        "The header `Tidings-Inbox` names an agent that is not attached to this node.",
    )
    .refuses(
        413,
        "The body is too long, or has more than 20,000 JSON values.",
    )
    .answers(
        "4XX",
        "The request breaks a rule of MCP or of its transport.",
    );
    // The protocol says how to refuse the other methods.
    table.add_for_any_method(route, serve);
}

/// Answers a request of MCP. The answer may take as long as
/// the caller wants, if a place for waiting callers is free.
///
/// The request's body is bounded by [`Mcp`](crate::mcp::Mcp). A longer one gets status 413, and one
/// for which the memory budget has no room 503.
async fn serve(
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
    let session = caller.shared_session(&scope)?;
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
    let is_batch = mcp_batch::is_batch(&parts, &content);
    let answer = match is_batch {
        true => Some(mcp_batch::answer(state.mcp.clone(), caller, parts, &content).await?),
        false => {
            state
                .mcp
                .answer(caller, Request::from_parts(parts, content))
                .await
        }
    };
    let answer = answer.ok_or_else(|| {
        let problem = "this agent is not attached to this node; a load balancer must send all its requests to one node";
        Error::new(StatusCode::GONE, problem)
    })?;
    let (head, body) = answer.into_parts();
    let kind = head.headers.get(CONTENT_TYPE);
    if !is_batch && kind.is_none_or(|kind| kind != "text/event-stream") {
        return Ok(Response::from_parts(head, body));
    }
    let parts = body.into_data_stream().map(move |part| {
        let _ = (&guard, &under_way, &held);
        part
    });
    Ok((head, Extension(LongLivedResponse), Body::from_stream(parts)).into_response())
}

/// Attaches an agent, which lives as long as the response.
async fn attach(
    State(state): State<HttpState>,
    caller: Caller,
    JsonBody(request): JsonBody<AttachRequest>,
) -> Result<Response, Error> {
    if request.jobs.len() > JOB_TOPICS_MAX || request.wake_for.len() > IDENTITIES_MAX {
        return Err(Error::bad_request(format!(
            "an agent may be woken for at most {JOB_TOPICS_MAX} topics of jobs and {IDENTITIES_MAX} identities"
        )));
    }
    if request
        .work
        .as_ref()
        .is_some_and(|work| ResumeKey::new(&work.key).is_none())
    {
        return Err(Error::bad_request(
            "the key of `work` needs at least 16 characters",
        ));
    }
    let stopping = state.clients.stopping().clone();
    if stopping.is_cancelled() {
        return Err(Error::unavailable("this node is leaving the cluster"));
    }
    let place = caller.long_request_slot()?;
    let name = request.name.clone();
    let agent = state
        .mcp
        .attach(&caller, request, stopping)
        .map_err(|error| match error {
            InboxError::Subscribe(SubscribeError::Denied(denied)) => {
                let (topic, mail) = (name.topic(), name.mail());
                let problem =
                    format!("{denied}; its role needs {topic} in `subscribe`, and {mail} and the topics of its jobs in `work`");
                Error::new(StatusCode::FORBIDDEN, problem)
            }
            error => Error::unavailable(error),
        })?;
    let notices = unfold(agent, async |mut agent| {
        Some((agent.next_event().await?, agent))
    });
    // A heartbeat must not cancel the search for jobs, which waits for slow nodes.
    let notices = unfold(Box::pin(notices), async |mut notices| {
        let next = match timeout(HEARTBEAT, notices.next()).await {
            Ok(notice) => event(&notice?),
            Err(_) => Event::DEFAULT_KEEP_ALIVE,
        };
        Some((next, notices))
    });
    Ok(events::response(notices, place))
}

fn event(event: &AttachEvent) -> Event {
    Event::default().data(json!(event).to_string())
}

const JOB_TOPICS_MAX: usize = 16;
const IDENTITIES_MAX: usize = 256;
