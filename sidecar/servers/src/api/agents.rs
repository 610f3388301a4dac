use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::agents::{Agent, AgentId, AgentPage, AgentSubscription, AgentWorker};
use tidings::{AgentName, NodeId, Scope, Sender};

/// A page of the cluster's agents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "AgentPage")]
pub struct AgentPageAnswer {
    /// The agents, sorted by node.
    pub agents: Vec<AgentAnswer>,
    /// The `after` of the next page, or null on the last one. Even an empty page may have a next one.
    pub next: Option<AgentId>,
    /// The live nodes that did not answer. Only their agents with subscriptions are listed.
    pub unanswered: Vec<NodeId>,
}

/// An agent: one session on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "Agent")]
pub struct AgentAnswer {
    /// Its id.
    pub id: AgentId,
    /// Its node.
    pub node: NodeId,
    /// The scope of its topics.
    pub scope: Scope,
    /// The name that it gave itself, if any. It proves nothing.
    pub agent: Option<AgentName>,
    /// The identity that it has proved, or `unverified`. `None` if its node did not answer.
    pub identity: Option<String>,
    /// Its subscriptions, or the first of them if it has many.
    pub topics: Vec<AgentSubscription>,
    /// The number of all its subscriptions.
    pub topics_total: usize,
    /// Its workers for jobs, or the first of them if it has many.
    pub workers: Vec<AgentWorker>,
    /// The number of all its workers.
    pub workers_total: usize,
}

impl From<AgentPage> for AgentPageAnswer {
    fn from(page: AgentPage) -> Self {
        Self {
            agents: page.agents.into_iter().map(AgentAnswer::from).collect(),
            next: page.next,
            unanswered: page.unanswered,
        }
    }
}

impl From<Agent> for AgentAnswer {
    fn from(agent: Agent) -> Self {
        let unverified = agent.is_reported().then(|| Sender::UNVERIFIED.to_owned());
        Self {
            node: agent.id.node.clone(),
            id: agent.id,
            scope: agent.scope,
            agent: agent.name,
            identity: agent.identity.or(unverified),
            topics: agent.subscriptions,
            topics_total: agent.subscriptions_total,
            workers: agent.workers,
            workers_total: agent.workers_total,
        }
    }
}
