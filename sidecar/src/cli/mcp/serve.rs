use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt::Display;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use futures::future::{AbortHandle, LocalBoxFuture, abortable, join_all, ready};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidings::Pattern;
use tidings_servers::api::{AttachRequest, McpAgentName};
use tidings_servers::sharing::rpc::{INTERNAL_ERROR, METHOD_NOT_FOUND};
use tidings_servers::{convert_arguments, mcp_json};
use tokio::io::Stdin;
use tokio::time::timeout;
use tokio_util::codec::{AnyDelimiterCodec, FramedRead};

use super::agent::{Agent, tool_of};
use super::listen::listen;
use super::name;
use super::sub_agents::{self, SubAgents};
use super::waking::Waker;
use crate::cli::client::mcp::McpNodeArgs;
use crate::cli::output;

/// Serve the node's MCP tools on standard input and output, as an agent that lives as long as its host
///
/// The agent is a member of the topic `agent.NAME`, and its mail waits on `mail.NAME`. Without --http,
/// the command runs `tidings start` to get its node, unless TIDINGS_SERVER names other machines.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// The agent's name [default: the MCP host's name followed by the directory's name, such as `codex-shop`]
    #[arg(long, value_name = "NAME", env = name::VARIABLE, hide_env_values = true)]
    name: Option<McpAgentName>,
    /// Wake the host for the mail and jobs of these identities, separated by commas. On a node
    /// without identities, every sender is `unverified` [default: nobody]
    #[arg(long, value_name = "IDENTITY", value_delimiter = ',')]
    wake_for: Vec<String>,
    /// Also wake the host for the jobs of this topic or pattern; may be repeated
    #[arg(long, value_name = "PATTERN", requires = "wake_for")]
    jobs: Vec<Pattern>,
    /// Wake Claude Code through a channel, which needs an MCP revision before 2026
    #[arg(long, requires = "wake_for")]
    channel: bool,
    #[command(flatten)]
    node: McpNodeArgs,
}

/// Passes the messages of a host to its agent.
struct Bridge {
    agent: Agent,
    sub_agents: SubAgents,
    waker: Waker,
    is_channel: bool,
    /// The revision that `initialize` has agreed on.
    revision: RefCell<Option<String>>,
    /// The calls under way, by the id of their requests.
    calls: RefCell<HashMap<String, AbortHandle>>,
}

/// A message of the host, or a batch of them.
struct Line {
    /// An error is the response to a message that cannot be read.
    messages: Vec<Result<Value, String>>,
    is_batch: bool,
}

type Lines = FramedRead<Stdin, AnyDelimiterCodec>;

pub(crate) async fn serve(args: ServeArgs) -> anyhow::Result<()> {
    let codec = AnyDelimiterCodec::new_with_max_length(b"\n".into(), Vec::new(), LINE_BYTES_MAX);
    let mut lines = FramedRead::new(tokio::io::stdin(), codec);
    let mut first = None;
    let name = match args.name {
        Some(name) => name,
        None => match next_line(&mut lines).await? {
            Some(line) => {
                let mut messages = first.insert(line).messages.iter().flatten();
                name::default(messages.find_map(host_of).unwrap_or("mcp"))
            }
            None => return Ok(()),
        },
    };
    let session = rand::random();
    let (sub_agents, connections) = SubAgents::new(name.clone(), args.node.clone());
    let bridge = Bridge {
        agent: Agent::returning(&name),
        sub_agents,
        waker: Waker::new(&name, session, args.channel),
        is_channel: args.channel,
        revision: RefCell::default(),
        calls: RefCell::default(),
    };
    let may_wake = !args.wake_for.is_empty();
    let mut request = AttachRequest::new(name, session);
    request.wake_for = args
        .wake_for
        .iter()
        .map(|name| name.trim().to_owned())
        .collect();
    request.jobs = args.jobs;
    let attached = bridge
        .agent
        .stay_attached(&args.node, request, |topics| bridge.waker.add(topics));

    tokio::select! {
        ended = bridge.answer_all(first, lines) => ended,
        failed = attached => failed?,
        never = bridge.sub_agents.run(connections) => never,
        failed = bridge.waker.run(), if may_wake => failed?,
    }
}

impl Bridge {
    /// Answers the host until it closes its end.
    async fn answer_all(&self, first: Option<Line>, mut lines: Lines) -> anyhow::Result<()> {
        let mut answers: FuturesUnordered<_> =
            first.into_iter().map(|line| self.take_line(line)).collect();
        loop {
            tokio::select! {
                // A cancellation comes first, so that a cancelled `receive` keeps its cursor.
                biased;
                line = next_line(&mut lines) => match line? {
                    Some(line) => answers.push(self.take_line(line)),
                    None => break,
                },
                Some(sent) = answers.next() => sent?,
            }
        }
        // A script may close its end right after its last request.
        let _ = timeout(LAST_ANSWERS_MAX, answers.count()).await;
        Ok(())
    }

    /// Takes a message, or a batch of them. The result sends the answer, if one is due.
    fn take_line(
        &self,
        Line { messages, is_batch }: Line,
    ) -> impl Future<Output = anyhow::Result<()>> {
        let calls = join_all(
            messages
                .into_iter()
                .filter_map(|message| self.take(message)),
        );
        async move {
            let responses: Vec<_> = calls.await.into_iter().flatten().collect();
            match responses.first() {
                None => return Ok(()),
                Some(_) if is_batch => send(&format!("[{}]", responses.join(",")))?,
                Some(response) => send(response)?,
            }
            self.agent.save();
            Ok(())
        }
    }

    /// Acts on a notification, or returns the call for a request, which has no response if it is
    /// cancelled. With [`CALLS_MAX`] calls under way, it refuses more.
    fn take(&self, message: Result<Value, String>) -> Option<LocalBoxFuture<'_, Option<String>>> {
        let refuse = |response| Some(ready(Some(response)).boxed_local());
        let message = match message {
            Ok(message) => message,
            Err(refusal) => return refuse(refusal),
        };
        self.waker.observe(&message, host_of(&message));
        let mut calls = self.calls.borrow_mut();
        match (message.get("id"), message["method"].as_str()) {
            (Some(id), Some(_)) if calls.len() >= CALLS_MAX => {
                refuse(failure(id, INTERNAL_ERROR, "too many calls are under way").to_string())
            }
            (Some(id), Some(_)) => {
                let id = id.to_string();
                let (call, abort) = abortable(self.answer(message));
                calls.insert(id.clone(), abort);
                Some(Box::pin(async move {
                    let response = call.await.ok()?;
                    self.calls.borrow_mut().remove(&id);
                    Some(response.to_string())
                }))
            }
            (None, Some("notifications/cancelled")) => {
                let id = &message["params"]["requestId"];
                match calls.remove(&id.to_string()) {
                    Some(call) => call.abort(),
                    None => {
                        self.agent.take_back(id);
                        self.sub_agents.take_back(id);
                    }
                }
                None
            }
            // The node has no use for other notifications, and sends no requests.
            _ => None,
        }
    }

    async fn answer(&self, mut request: Value) -> Value {
        let sub_agent = sub_agents::take_name(&mut request);
        // The agent records some arguments, and must read them as the node does.
        if let Some(tool) = tool_of(&request).map(str::to_owned)
            && let Some(Value::Object(arguments)) = request.pointer_mut("/params/arguments")
        {
            convert_arguments(&tool, true, arguments);
        }
        let (id, method) = (&request["id"], request["method"].as_str());
        let revision = self.revision.borrow().clone();
        let failed = |error: anyhow::Error| failure(id, INTERNAL_ERROR, &format!("{error:#}"));
        let mut response = match method {
            // The host asks whether this process is alive, which it is also without a node.
            Some("ping") => json!({ "jsonrpc": "2.0", "result": {} }),
            // The host then falls back to `initialize`.
            Some("server/discover") if self.is_channel => failure(
                id,
                METHOD_NOT_FOUND,
                "a channel needs a revision before 2026",
            ),
            Some("subscriptions/listen") => listen(&self.agent, &request, send)
                .await
                .unwrap_or_else(failed),
            _ => {
                let call =
                    async |agent: &Agent| agent.call(&request, revision.as_deref(), send).await;
                let response = match sub_agent {
                    Some(name) => self.sub_agents.call(&name, call).await,
                    None => call(&self.agent).await,
                };
                response.unwrap_or_else(failed)
            }
        };
        if method == Some("tools/list") {
            sub_agents::offer(&mut response);
        }
        response["id"] = id.clone();
        if let (Some("initialize"), Some(result)) = (method, response.get_mut("result")) {
            self.revision
                .replace(result["protocolVersion"].as_str().map(str::to_owned));
            if self.is_channel {
                result["capabilities"]["experimental"]["claude/channel"] = json!({});
            }
        }
        response
    }
}

/// Returns the host's next message or batch, or `None` once the host has gone. Refuses other lines.
async fn next_line(lines: &mut Lines) -> anyhow::Result<Option<Line>> {
    while let Some(line) = lines.next().await {
        let line = line.context("cannot read standard input")?;
        let batch: Vec<&RawValue> = serde_json::from_slice(&line).unwrap_or_default();
        let is_batch = !batch.is_empty();
        let messages = match is_batch {
            true => batch
                .iter()
                .map(|raw| parse(raw.get().as_bytes()))
                .collect(),
            false if line.trim_ascii().is_empty() => continue,
            false => vec![parse(&line)],
        };
        match &messages[..] {
            [Err(refusal)] if !is_batch => send(refusal)?,
            _ => return Ok(Some(Line { messages, is_batch })),
        }
    }
    Ok(None)
}

/// Returns a message, or the response that refuses it.
fn parse(text: &[u8]) -> Result<Value, String> {
    let exact = mcp_json::with_exact_payload(text);
    let text = exact.as_deref().unwrap_or(text);
    let message: Value = serde_json::from_slice(text).unwrap_or_default();
    let is_response = message.get("result").or(message.get("error")).is_some();
    match is_response || (message["method"].is_string() && !mcp_json::is_rounded(&message["id"])) {
        true => Ok(message),
        false => Err(mcp_json::refusal(text)),
    }
}

/// Returns the name of the host, if the message has it.
fn host_of(message: &Value) -> Option<&str> {
    let params = &message["params"];
    let of_request = &params["_meta"]["io.modelcontextprotocol/clientInfo"];
    params.get("clientInfo").unwrap_or(of_request)["name"].as_str()
}

fn failure(id: &Value, code: i32, message: &str) -> Value {
    json!({ "jsonrpc": "2.0", "id": id, "error": { "code": code, "message": message } })
}

fn send(message: &impl Display) -> anyhow::Result<()> {
    output::write_stdout(format!("{message}\n"))
}

const CALLS_MAX: usize = 64;
/// More than any node accepts in a request.
const LINE_BYTES_MAX: usize = 256 << 20;
const LAST_ANSWERS_MAX: Duration = Duration::from_secs(1);
