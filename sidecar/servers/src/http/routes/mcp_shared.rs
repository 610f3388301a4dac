//! Shared MCP servers over Streamable HTTP: with sessions in the revisions of 2025, and without them
//! from 2026-07-28 on.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{iter, unfold};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::sync::mpsc::{Sender, UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

use super::body;
use super::events::HEARTBEAT;
use crate::api::McpAgentName;
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{Path, Query, without_byte_order_mark};
use crate::http::route_table::RouteTable;
use crate::http::server::{Connection, LongLivedResponse};
use crate::http::sharing::{Input, Key, Reply};
use crate::http::state::HttpState;
use crate::interface::route::Route;
use crate::mcp::body_bytes_max;
use crate::mcp_json::INVALID_REQUEST;
use crate::sharing::lines::{Line, Lines};
use crate::sharing::revision::{self, LISTEN, STATELESS};
use crate::sharing::rpc::{INTERNAL_ERROR, Rpc, URI};

#[derive(Debug, Deserialize, JsonSchema)]
struct SharedServerQuery {
    /// Hosts of revision 2026-07-28 share a session if they have the same identity and the same label here.
    #[serde(default)]
    session: String,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = |route, id, summary| {
        Route::new(route, "protocols", id, summary)
            .parameter::<McpAgentName>("name", "The name under which the server is shared.")
            .parameter::<String>("Mcp-Session-Id", "The id from the response to `initialize`.")
            .answers("4XX", "The request breaks a rule of MCP or of its transport, or its session has ended (404).")
    };
    let calling = route("POST /mcp/{name}", "callSharedMcpServer", "Call a shared MCP server")
        .describe("Serves a server of `tidings mcp share` over Streamable HTTP. That protocol defines the headers, bodies and errors.")
        .query::<SharedServerQuery>()
        .takes_json::<Map<String, Value>>("A JSON-RPC message.")
        .answers(200, "A JSON-RPC response, or events that end with it.")
        .json::<Map<String, Value>>()
        .text("text/event-stream")
        .answers(202, "The notification or response was accepted.");
    table.add(calling, post);
    let following = route(
        "GET /mcp/{name}",
        "followSharedMcpServer",
        "Follow a session with a shared MCP server",
    )
    .answers(200, "The server's messages that belong to no request.")
    .text("text/event-stream");
    // A host uses one URL for all its requests.
    table.add(following.unlisted_query::<SharedServerQuery>(), get);
    let ending = route(
        "DELETE /mcp/{name}",
        "leaveSharedMcpServer",
        "End a session with a shared MCP server",
    )
    .answers(204, "The session has ended.");
    table.add(ending.unlisted_query::<SharedServerQuery>(), delete);
}

async fn post(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    host: Caller,
    Path(name): Path<McpAgentName>,
    Query(query): Query<SharedServerQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Error> {
    // A web page can send other types without asking the node first.
    let kind = header(&headers, "content-type").unwrap_or_default();
    if !kind.to_ascii_lowercase().starts_with("application/json") {
        return Err(Error::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "the content type must be application/json",
        ));
    }
    let held = host.shared_session(&host.publish_scope(None)?)?.hold();
    let (content, _held) = body::read(&connection, held, body, body_bytes_max(&state.node)).await?;
    let messages = match parse(&headers, content) {
        Ok(messages) => messages,
        Err(refusal) => return Ok(json(StatusCode::BAD_REQUEST, refusal.text().to_owned())),
    };
    let id = messages[0].request_id().cloned().unwrap_or_default();
    let post = Post {
        name: name.to_string(),
        label: query.session,
        headers,
        messages,
    };
    // Hosts show the cause of a refusal only if it is a JSON-RPC error.
    Ok(post
        .answer(&state, &host, connection)
        .await
        .unwrap_or_else(|error| {
            let refusal = Rpc::error(&id, INTERNAL_ERROR, &error.body().error);
            json(error.into_response().status(), refusal.text().to_owned())
        }))
}

async fn get(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    host: Caller,
    Path(name): Path<McpAgentName>,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let Some(key) = session_id(&headers) else {
        return Ok(only_post());
    };
    let session = state.hosts.find(&host, &name.to_string(), &key);
    let slot = host.long_request_slot()?;
    let replies = submit(session.ok_or_else(unknown_session)?, Vec::new()).await?;
    Ok(events(None, replies, (slot, connection.keep_open())))
}

async fn delete(
    State(state): State<HttpState>,
    host: Caller,
    Path(name): Path<McpAgentName>,
    headers: HeaderMap,
) -> Response {
    match session_id(&headers).map(|key| state.hosts.end(&host, &name.to_string(), &key)) {
        Some(true) => StatusCode::NO_CONTENT.into_response(),
        Some(false) => unknown_session().into_response(),
        None => only_post(),
    }
}

struct Post {
    name: String,
    label: String,
    headers: HeaderMap,
    /// At least one.
    messages: Vec<Rpc>,
}

impl Post {
    async fn answer(
        self,
        state: &HttpState,
        host: &Caller,
        connection: Arc<Connection>,
    ) -> Result<Response, Error> {
        let Self {
            name,
            label,
            headers,
            messages,
        } = self;
        let first = &messages[0];
        let is_stateless = is_stateless(&headers, first);
        let known_session = || {
            let key = session_id(&headers).ok_or_else(|| {
                Error::bad_request("the header Mcp-Session-Id is missing: send `initialize` first")
            })?;
            state
                .hosts
                .find(host, &name, &key)
                .ok_or_else(unknown_session)
        };
        if messages
            .iter()
            .all(|message| message.request_id().is_none())
        {
            // A stateless notification cannot say which host's request it means.
            if !is_stateless {
                submit(known_session()?, messages).await?;
            }
            return Ok(StatusCode::ACCEPTED.into_response());
        }
        let held = (
            host.long_request_slot()?,
            connection.keep_open(),
            state.mcp.under_way.token(),
            (!first.is(LISTEN)).then(|| state.clients.shared_calls().calls.token()),
        );
        let new_id = first
            .is("initialize")
            .then(|| format!("{:032x}", rand::random::<u128>()));
        let session = match &new_id {
            Some(id) => state.hosts.find_or_open(host, &name, Key::Id(id.clone()))?,
            None if is_stateless => state.hosts.find_or_open(host, &name, Key::Label(label))?,
            None => known_session()?,
        };
        let is_batch = messages.len() > 1;
        let mut replies = submit(session, messages).await?;
        let response = match timeout(HEARTBEAT, replies.recv()).await.ok().flatten() {
            Some(reply) if reply.message.method.is_none() && !is_batch => {
                let status = is_stateless.then(|| stateless_status(&reply.message));
                json(
                    status.unwrap_or(StatusCode::OK),
                    Bytes::from_owner(Sending(reply, held)),
                )
            }
            first => events(first, replies, held),
        };
        Ok((new_id.map(|id| [(SESSION_ID, id)]), response).into_response())
    }
}

/// A body that keeps something until the socket has taken it, so that a leaving node does not cut it.
struct Sending<T>(Reply, T);

impl<T> AsRef<[u8]> for Sending<T> {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref()
    }
}

async fn submit(
    session: Sender<Input>,
    messages: Vec<Rpc>,
) -> Result<UnboundedReceiver<Reply>, Error> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the session stops reading while its unread bytes exceed their limit"
    )]
    let (replies, received) = unbounded_channel();
    let sent = session.send(Input { messages, replies }).await;
    sent.map(|()| received).map_err(|_| unknown_session())
}

/// Returns the messages of a body, or the response that refuses it.
fn parse(headers: &HeaderMap, content: Bytes) -> Result<Vec<Rpc>, Rpc> {
    let mut lines = Lines::default();
    // The server reads one message a line.
    for part in without_byte_order_mark(&content).split(|byte| *byte == b'\n') {
        lines.push(part);
        lines.push(b" ");
    }
    lines.push(b"\n");
    let messages = std::iter::from_fn(|| lines.pop()).map(|line| match line {
        Line::Message(message) => Ok(message),
        Line::Refused(response) => Err(response),
        Line::Other(text) => Err(Rpc::refusal(&text)),
    });
    let messages = messages.collect::<Result<Vec<_>, _>>()?;
    let first = messages.first().ok_or_else(|| Rpc::refusal(""))?;
    if messages
        .iter()
        .any(|message| is_stateless(headers, message))
    {
        if messages.len() > 1 {
            return Err(Rpc::error(
                &Value::Null,
                INVALID_REQUEST,
                "this revision has no batches",
            ));
        }
        if let Some((id, name)) = first.request_id().zip(wrong_header(headers, first)) {
            let problem = format!("the header {name} is missing, or does not match the body");
            return Err(Rpc::error(id, HEADER_MISMATCH, &problem));
        }
    }
    Ok(messages)
}

fn is_stateless(headers: &HeaderMap, message: &Rpc) -> bool {
    !message.is("initialize")
        && (header(headers, VERSION) >= Some(STATELESS) || revision::is_stateless(message))
}

/// Proxies may act on these headers, so they must agree with what the server will read.
fn wrong_header(headers: &HeaderMap, request: &Rpc) -> Option<&'static str> {
    let method = request.method.as_deref()?;
    let version = request.get(&["params", "_meta", revision::VERSION]);
    if header(headers, VERSION).is_none_or(|named| version != named) {
        return Some(VERSION);
    }
    if header(headers, "Mcp-Method") != Some(method) {
        return Some("Mcp-Method");
    }
    let name = match method {
        "tools/call" | "prompts/get" => request.get(&["params", "name"]),
        "resources/read" => request.get(URI),
        _ => return None,
    };
    let named = header(headers, "Mcp-Name").and_then(decode);
    named
        .is_none_or(|named| name != named)
        .then_some("Mcp-Name")
}

fn decode(value: &str) -> Option<String> {
    match value.strip_circumfix("=?base64?", "?=") {
        Some(encoded) => String::from_utf8(STANDARD.decode(encoded).ok()?).ok(),
        None => Some(value.to_owned()),
    }
}

fn stateless_status(response: &Rpc) -> StatusCode {
    match response.get(&["error", "code"]).as_i64() {
        // An unknown method.
        Some(-32601) => StatusCode::NOT_FOUND,
        // A wrong request, parameter, revision, capability or header.
        Some(-32600 | -32602 | -32022..=-32020) => StatusCode::BAD_REQUEST,
        _ => StatusCode::OK,
    }
}

fn json(status: StatusCode, body: impl Into<Body>) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], body.into()).into_response()
}

/// Sends the replies without copying them, so that each counts as unread until the socket has taken it.
fn events(
    first: Option<Reply>,
    replies: UnboundedReceiver<Reply>,
    held: impl Send + 'static,
) -> Response {
    let rest = unfold((replies, held), async |(mut replies, held)| {
        let next = match timeout(HEARTBEAT, replies.recv()).await {
            Ok(reply) => Some(reply?),
            Err(_) => None,
        };
        Some((next, (replies, held)))
    });
    let parts = iter([first]).chain(rest).flat_map(|reply| {
        iter(match reply {
            Some(reply) => vec!["data: ".into(), Bytes::from_owner(reply), "\n\n".into()],
            None => vec![":\n\n".into()],
        })
    });
    let headers = [
        (CONTENT_TYPE, "text/event-stream"),
        (CACHE_CONTROL, "no-store"),
    ];
    let body = Body::from_stream(parts.map(Ok::<_, !>));
    (Extension(LongLivedResponse), headers, body).into_response()
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn session_id(headers: &HeaderMap) -> Option<Key> {
    header(headers, SESSION_ID).map(|id| Key::Id(id.to_owned()))
}

fn unknown_session() -> Error {
    Error::new(
        StatusCode::NOT_FOUND,
        "the session has ended, or belongs to another node: connect again",
    )
}

fn only_post() -> Response {
    let problem = "without the header Mcp-Session-Id, this path supports only POST";
    (
        [(ALLOW, "POST")],
        Error::new(StatusCode::METHOD_NOT_ALLOWED, problem),
    )
        .into_response()
}

const SESSION_ID: &str = "mcp-session-id";
const VERSION: &str = "MCP-Protocol-Version";
const HEADER_MISMATCH: i32 = -32020;
