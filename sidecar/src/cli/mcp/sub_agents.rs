//! Sub-agents share the connection of their host, so a call names its sub-agent. Each sub-agent becomes a
//! further session with the agent's name, and therefore has its own claims, jobs and messages.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::future::{LocalBoxFuture, RemoteHandle, Shared};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde_json::{Value, json};
use tidings::AgentName;
use tidings_servers::api::{AttachRequest, McpAgentName};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval};

use super::agent::{Agent, tool_of};
use crate::cli::client::mcp::McpNodeArgs;

/// Up to [`SUB_AGENTS_MAX`] sub-agents. Hosts do not say when one has finished, so a sub-agent without work ends
/// after [`IDLE_MAX`], or when a new one needs its place. If all have work, the new one is refused.
pub(super) struct SubAgents {
    name: McpAgentName,
    node: McpNodeArgs,
    /// Each running call also has a reference to its sub-agent.
    by_name: RefCell<BTreeMap<AgentName, Rc<SubAgent>>>,
    /// A call waits while this queue is full.
    new_connections: mpsc::Sender<Connection>,
}

struct SubAgent {
    agent: Rc<Agent>,
    used_at: Cell<Instant>,
    /// Resolves if the node refuses the session for good. Dropping it ends the session.
    refusal: Shared<RemoteHandle<String>>,
}

/// Keeps a sub-agent attached.
type Connection = LocalBoxFuture<'static, ()>;

impl SubAgents {
    /// Pass the receiver to [`run`](Self::run).
    pub(super) fn new(name: McpAgentName, node: McpNodeArgs) -> (Self, mpsc::Receiver<Connection>) {
        let (new_connections, receiver) = mpsc::channel(SUB_AGENTS_MAX);
        let sub_agents = Self {
            name,
            node,
            by_name: RefCell::default(),
            new_connections,
        };
        (sub_agents, receiver)
    }

    /// Keeps the sub-agents attached, and ends the unused ones.
    pub(super) async fn run(&self, mut new_connections: mpsc::Receiver<Connection>) -> ! {
        let mut connections = FuturesUnordered::new();
        let mut checks = interval(IDLE_MAX / 10);
        loop {
            tokio::select! {
                Some(connection) = new_connections.recv() => connections.push(connection),
                Some(()) = connections.next() => {}
                _ = checks.tick() => self.by_name.borrow_mut().retain(|_, sub_agent| {
                    !sub_agent.may_end() || sub_agent.used_at.get().elapsed() < IDLE_MAX
                }),
            }
        }
    }

    /// Makes a call as a sub-agent, which begins with its first call.
    pub(super) async fn call(
        &self,
        name: &str,
        call: impl AsyncFnOnce(&Agent) -> anyhow::Result<Value>,
    ) -> anyhow::Result<Value> {
        let name = AgentName::parse(name).context(ARGUMENT)?;
        let sub_agent = self.find_or_start(&name).await?;
        sub_agent.used_at.set(Instant::now());
        tokio::select! {
            response = call(&sub_agent.agent) => response,
            refusal = sub_agent.refusal.clone() => {
                self.by_name.borrow_mut().retain(|_, other| !Rc::ptr_eq(other, &sub_agent));
                bail!(refusal)
            }
        }
    }

    /// Calls [`Agent::take_back`] for each sub-agent.
    pub(super) fn take_back(&self, request_id: &Value) {
        for sub_agent in self.by_name.borrow().values() {
            sub_agent.agent.take_back(request_id);
        }
    }

    async fn find_or_start(&self, name: &AgentName) -> anyhow::Result<Rc<SubAgent>> {
        let permit = self.new_connections.reserve().await.ok();
        let permit = permit.context("the server is stopping")?;
        let mut by_name = self.by_name.borrow_mut();
        if let Some(sub_agent) = by_name.get(name) {
            return Ok(Rc::clone(sub_agent));
        }
        if by_name.len() >= SUB_AGENTS_MAX {
            let idle = by_name.iter().filter(|(_, other)| other.may_end());
            let oldest = idle.min_by_key(|(_, other)| other.used_at.get());
            let Some(oldest) = oldest.map(|(name, _)| name.clone()) else {
                let names = Vec::from_iter(by_name.keys().map(AgentName::as_str)).join(", ");
                bail!(
                    "nothing was done: {SUB_AGENTS_MAX} sub-agents have claims, jobs or running calls, which is the limit. \
                     Wait, or call release and report_job in the name of one that has finished: {names}"
                );
            };
            by_name.remove(&oldest);
        }
        let (sub_agent, connection) = self.start(name);
        permit.send(connection);
        by_name.insert(name.clone(), Rc::clone(&sub_agent));
        Ok(sub_agent)
    }

    fn start(&self, name: &AgentName) -> (Rc<SubAgent>, Connection) {
        let mut request = AttachRequest::new(self.name.clone(), rand::random());
        request.sub_agent = Some(name.clone());
        let agent = Rc::new(Agent::new());
        let attached = Rc::clone(&agent);
        let node = self.node.clone();
        let connection = async move {
            let Err(error) = attached.stay_attached(&node, request, drop).await;
            format!("{error:#}")
        };
        let (connection, refusal) = connection.remote_handle();
        let sub_agent = SubAgent {
            agent,
            used_at: Cell::new(Instant::now()),
            refusal: refusal.shared(),
        };
        (Rc::new(sub_agent), connection.boxed_local())
    }
}

impl SubAgent {
    fn may_end(self: &Rc<Self>) -> bool {
        Rc::strong_count(self) == 1 && !self.agent.has_work()
    }
}

/// Removes the name of the sub-agent from the call of a tool, because the node does not know that argument. An empty
/// name counts as missing, because some models fill in every argument.
pub(super) fn take_name(request: &mut Value) -> Option<String> {
    tool_of(request)?;
    let arguments = request.pointer_mut("/params/arguments")?.as_object_mut()?;
    match arguments.remove(ARGUMENT)? {
        Value::Null => None,
        Value::String(name) => Some(name.trim().to_owned()).filter(|name| !name.is_empty()),
        other => Some(other.to_string()),
    }
}

/// Adds the argument to a list of tools. All tools accept it, but models see it only where it makes a difference.
pub(super) fn offer(response: &mut Value) {
    let tools = response.pointer_mut("/result/tools");
    for tool in tools.and_then(Value::as_array_mut).into_iter().flatten() {
        if TOOLS.iter().any(|name| tool["name"] == *name)
            && let Some(Value::Object(properties)) = tool.pointer_mut("/inputSchema/properties")
        {
            let schema = json!({ "type": "string", "description": DESCRIPTION });
            properties.insert(ARGUMENT.into(), schema);
        }
    }
}

const ARGUMENT: &str = "sub_agent";
const DESCRIPTION: &str = "If you are a sub-agent: your unique name, in every call.";
const TOOLS: [&str; 10] = [
    "claim",
    "release",
    "submit_job",
    "take_job",
    "report_job",
    "publish",
    "request",
    "subscribe",
    "receive",
    "unsubscribe",
];
const SUB_AGENTS_MAX: usize = 16;
const IDLE_MAX: Duration = Duration::from_mins(30);
