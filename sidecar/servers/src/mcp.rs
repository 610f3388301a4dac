//! The node's MCP server. Agents exchange messages and jobs through tools, and see the cluster as
//! resources.
//!
//! It keeps no protocol sessions, in any revision of MCP. Each request shows the agent's
//! identity. An inbox outlasts its requests, and the agent finds it again by a handle. So an
//! agent can continue after any pause, on any connection and at any node. Unused inboxes expire.
//! The exception is an [attached] agent, whose inbox belongs to one connection.

mod attached;
mod config;
mod format;
mod inbox;
mod pending_receives;
mod resources;
mod server;
mod shared;
mod tools;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Request, Response, StatusCode};
use axum::response::IntoResponse;
use rmcp::model::ClientJsonRpcMessage;
use rmcp::transport::streamable_http_server::session::never::NeverSessionManager;
use rmcp::transport::streamable_http_server::{StreamableHttpServerConfig, StreamableHttpService};
use tidings::Node;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use attached::AttachedAgent;
pub use config::McpConfig;
pub(crate) use format::json_size::parsed_bytes;
pub(crate) use format::tool_error::InboxError;
use inbox::inbox_server;
use inbox::inboxes::Inboxes;
use pending_receives::PendingReceives;
use server::Handler;
use shared::Shared;
pub use tools::convert_arguments;

use crate::api::{AttachEvent, AttachRequest};
use crate::callers::caller::Caller;
use crate::mcp_json::{self, Envelope};

/// Answers MCP requests that the HTTP server has accepted.
///
/// A request has at most [`body_bytes_max`] bytes and 20,000
/// values. A longer one is refused with 413, and one for which the node's memory
/// budget has no room with 503.
#[derive(Debug, Clone)]
pub(crate) struct Mcp {
    shared: Arc<Shared>,
    /// Keep a token of it until a request is answered. A node that
    /// leaves waits for all tokens, for up to [`LAST_ANSWERS_MAX`].
    pub(crate) under_way: TaskTracker,
}

impl Mcp {
    pub(crate) fn new(node: &Node, config: McpConfig) -> Self {
        let inboxes = Inboxes::new(node, config.clone());
        inbox_server::start(node, Arc::clone(&inboxes), body_bytes_max(node));
        let shared = Shared {
            node: node.clone(),
            inboxes,
            config,

            pending_receives: PendingReceives::default(),
        };
        let under_way = TaskTracker::new();
        let (leaving, all) = (node.leaving().clone(), under_way.clone());
        node.spawn_draining(async move {
            leaving.cancelled().await;
            all.close();
            // Requests that wait or listen get a last answer, if their clients read it.
            let _ = timeout(LAST_ANSWERS_MAX, all.wait()).await;
        });
        Self {
            shared: Arc::new(shared),
            under_way,
        }
    }

    /// Attaches an agent of this caller, until the result is dropped or the node is `stopping`.
    pub(crate) fn attach(
        &self,
        caller: &Caller,
        request: AttachRequest,
        stopping: CancellationToken,
    ) -> Result<AttachedAgent, InboxError> {
        AttachedAgent::open(&self.shared, caller, request, stopping)
    }

    /// Answers a request of this caller. The request lasts until the
    /// answer's body ends. Dropping the future or the body cancels it.
    ///
    /// Returns `None` if the request names an agent that is not attached.
    pub(crate) async fn answer(
        &self,
        caller: Caller,
        request: Request<Bytes>,
    ) -> Option<Response<Body>> {
        let header = |name| request.headers().get(name)?.to_str().ok();
        let cursor = header(AttachEvent::CURSOR_HEADER);
        let attached = match header(AttachEvent::INBOX_HEADER) {
            Some(handle) => Some(self.shared.find_attached(&caller, handle, cursor)?),
            None => None,
        };

        let request = request
            .map(|body| mcp_json::without_null_params(&body).map_or(body, Bytes::from))
            .map(|body| mcp_json::with_exact_payload(&body).map_or(body, Bytes::from));
        let body = request.body().clone();
        let handler = Handler::new(&self.shared, caller.clone(), attached);
        let config = StreamableHttpServerConfig::default()
            .with_legacy_session_mode(false)
            .with_json_response(true)
            // The HTTP server has already checked the host and origin of the request.
            .disable_allowed_hosts()
            .disable_allowed_origins()
            .with_max_request_body_bytes(body_bytes_max(&self.shared.node))
            .with_cancellation_token(self.shared.node.token().clone());
        let sessions: Arc<NeverSessionManager> = Arc::default();
        let service = StreamableHttpService::new(move || Ok(handler.clone()), sessions, config);
        let answer = service.handle(request.map(Body::from)).await;
        // If rmcp cannot parse a body, its error lacks the request's id. It also mistakes a request with an
        // invalid id for a notification. We answer both ourselves.
        let is_unreadable = match answer.status() {
            StatusCode::BAD_REQUEST => {
                serde_json::from_slice::<ClientJsonRpcMessage>(&body).is_err()
            }
            StatusCode::ACCEPTED => Envelope::read(&body)
                .request_id()
                .is_some_and(|id| id.get() != "null"),
            _ => false,
        };
        if is_unreadable {
            let refusal = mcp_json::refusal(&body);
            return Some(
                (StatusCode::BAD_REQUEST, [(CONTENT_TYPE, JSON)], refusal).into_response(),
            );
        }
        if answer.status() == StatusCode::ACCEPTED {
            // The SDK ignores notifications, such as the cancellation of a call.
            self.shared.cancel(&caller, &body).await;
        }
        Some(answer.map(Body::new))
    }
}

/// Returns the maximum length of a request. It allows for the largest payload in base64 or with
/// escapes, and for the rest of the request.
pub(crate) fn body_bytes_max(node: &Node) -> usize {
    2 * node.config().limits.payload_bytes_max.get() + ENVELOPE_BYTES
}

const JSON: &str = "application/json";
/// How long a leaving node waits until its clients have taken the last answers.
const LAST_ANSWERS_MAX: Duration = Duration::from_secs(1);
/// Room for topics, headers and the fields of the protocol.
const ENVELOPE_BYTES: usize = 64 << 10;
