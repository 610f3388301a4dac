//! The requests of an agent that is attached to a node's MCP server.

use std::net::SocketAddr;

use anyhow::{Context, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use reqwest::StatusCode;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use serde_json::Value;
use tidings_servers::address::Address;
use tidings_servers::api::{AttachEvent, AttachRequest, HistoryPlaces};
use tidings_servers::mcp_json::parse_answer;

use crate::cli::client::credentials::CredentialsArgs;
use crate::cli::client::events::Events;
use crate::cli::client::http::{self, HttpArgs};
use crate::cli::client::retry::temporary;
use crate::cli::client::selected::Selected;
use crate::cli::client::servers::Servers;

/// The node of an MCP agent, and the identity to use.
#[derive(Debug, Clone, Args)]
pub(crate) struct McpNodeArgs {
    /// The node, by the address of its HTTP listener: `n1:8222`, a port of this machine, or
    /// `https://user:password@n1`. Of several with commas, the first that works
    /// [default: the node of TIDINGS_SERVER, or else that of `tidings start`]
    #[arg(
        long,
        value_name = "ADDR",
        env = "TIDINGS_HTTP_SERVER",
        hide_env_values = true,
        value_parser = Servers::parse_http
    )]
    http: Option<Servers>,
    #[command(flatten)]
    credentials: CredentialsArgs,
}

/// Sends the requests of an agent to the node to which it is attached.
#[derive(Debug)]
pub(crate) struct McpClient {
    http: reqwest::Client,
    node: Address,
    credentials: CredentialsArgs,
    inbox: String,
}

/// The events of an attached agent. Dropping them detaches the agent.
#[derive(Debug)]
pub(crate) struct AgentEvents(Events);

/// A request of MCP.
#[derive(Debug)]
pub(crate) struct McpRequest<'a> {
    pub(crate) message: &'a Value,
    /// The revision from `initialize`, for a message that does not name its own.
    pub(crate) revision: Option<&'a str>,
    pub(crate) cursor: Option<&'a str>,
}

impl McpNodeArgs {
    /// Whether the node is the one of `tidings start`.
    pub(crate) fn is_local(&self) -> anyhow::Result<bool> {
        Ok(self.http.is_none() && !matches!(Selected::read()?, Selected::Other(_)))
    }

    /// Attaches an agent to the node at `local`, or else to the one that the user has named. Also returns the place
    /// at which the agent's own topic begins, if that has a history.
    pub(crate) async fn attach(
        &self,
        local: Option<SocketAddr>,
        request: &AttachRequest,
    ) -> anyhow::Result<(McpClient, AgentEvents, HistoryPlaces)> {
        let servers = match local {
            Some(http) => Some(Selected::read()?.at(http)),
            None => self.http.clone(),
        };
        let nodes = HttpArgs::new(servers, self.credentials.clone());
        let mut events = AgentEvents(
            nodes
                .post_and_follow(&["v1", "mcp", "agents"], request)
                .await?,
        );
        let node = events.0.node().clone();
        let first = events.next().await?;
        let AttachEvent::Attached { inbox, places } = first else {
            return Err(anyhow!("the node at {node} did not attach the agent"));
        };
        let client = McpClient {
            http: http::client(&node)?,
            node,
            credentials: self.credentials.clone(),
            inbox,
        };
        Ok((client, events, places))
    }
}

impl AgentEvents {
    /// Returns the next event. Skips those that only a later version knows.
    pub(crate) async fn next(&mut self) -> anyhow::Result<AttachEvent> {
        loop {
            if let Ok(event) = parse_answer(&self.0.next().await?) {
                return Ok(event);
            }
        }
    }
}

impl McpClient {
    /// Sends a request, and returns its response. `notify` gets the notifications before that.
    /// Dropping the call cancels the request. An error is [temporary] only if nothing was done.
    pub(crate) async fn call(
        &self,
        request: McpRequest<'_>,
        notify: impl Fn(&Value) -> anyhow::Result<()>,
    ) -> anyhow::Result<Value> {
        let node = &self.node;
        let broken = |error: anyhow::Error| {
            anyhow!(
                "the connection to the node at {node} broke, so the outcome is unknown: {}",
                error.root_cause()
            )
        };
        let answer = match self.post(&request)?.send().await {
            Ok(answer) => answer,
            Err(error) if error.is_connect() => {
                return Err(temporary(anyhow!("cannot connect to the node at {node}")));
            }
            Err(error) => return Err(broken(error.into())),
        };
        let status = answer.status();
        let kind = answer.headers().get(CONTENT_TYPE);
        if kind.is_some_and(|kind| kind == "text/event-stream") {
            let mut events = Events::new(node.clone(), answer);
            loop {
                let message: Value = parse_answer(&events.next().await.map_err(broken)?)?;
                match message.get("method") {
                    Some(_) => notify(&message)?,
                    None => return Ok(message),
                }
            }
        }
        let text = answer.text().await.map_err(|error| broken(error.into()))?;
        let body: Value = parse_answer(&text).unwrap_or_default();
        if body.get("jsonrpc").is_some() {
            return Ok(body);
        }
        let reason = body["error"].as_str().unwrap_or(&text);
        let refusal = anyhow!("the node at {node} answers {status}: {reason}");
        Err(match status {
            StatusCode::GONE | StatusCode::SERVICE_UNAVAILABLE => temporary(refusal),
            _ => refusal,
        })
    }

    /// Builds the request, with the headers that repeat parts of its body, as MCP requires.
    fn post(&self, request: &McpRequest<'_>) -> anyhow::Result<reqwest::RequestBuilder> {
        let (method, params) = (&request.message["method"], &request.message["params"]);
        let revision = params["_meta"]["io.modelcontextprotocol/protocolVersion"].as_str();
        let name = params["name"].as_str().or(params["uri"].as_str());
        let name = name.map(|name| format!("=?base64?{}?=", STANDARD.encode(name)));
        let mut post = self.http.post(http::url(&self.node, &["mcp"], &[])?);
        for (header, value) in [
            (ACCEPT.as_str(), Some("application/json, text/event-stream")),
            ("mcp-protocol-version", revision.or(request.revision)),
            ("mcp-method", method.as_str()),
            ("mcp-name", name.as_deref()),
            (AttachEvent::INBOX_HEADER, Some(&self.inbox)),
            (AttachEvent::CURSOR_HEADER, request.cursor),
        ] {
            if let Some(value) = value {
                let value = reqwest::header::HeaderValue::from_str(value);
                post = post.header(header, value.with_context(|| format!("invalid {header}"))?);
            }
        }
        Ok(self
            .credentials
            .sign(post, &self.node)
            .json(request.message))
    }
}
