//! The result of the tool `agents`. Models see the comments on the fields as
//! descriptions in its schemas.

use schemars::JsonSchema;
use serde::Serialize;
use tidings::Metadata;
use tidings::agents::{AgentPage, AgentWorker};

use super::result_size::{ITEMS_BYTES_MAX, bytes_of, count_fitting};
use crate::api::AgentAnswer;
use crate::operations::cluster::cut_page;

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct AgentsResult {
    /// The agents, one entry for each connection or inbox.
    agents: Vec<AgentResult>,
    /// The value for `after` that continues the list, if there may be more agents.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    /// Nodes that did not answer. Only their agents with topics are listed, without identities.
    unanswered: Vec<String>,
}

/// An agent.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, JsonSchema)]
struct AgentResult {
    /// The id of its connection or inbox.
    id: String,
    /// Its node.
    node: String,
    /// The name that it gave itself, if any. It proves nothing.
    agent: Option<String>,
    /// The identity that it has proved, or `unverified`.
    identity: Option<String>,
    /// Its subscriptions, or the first of them if it has many.
    topics: Vec<SubscriptionResult>,
    /// The number of all its subscriptions.
    topics_total: usize,
    /// The jobs that it takes.
    workers: Vec<AgentWorker>,
    /// The number of all its workers.
    workers_total: usize,
}

/// A subscription.
#[derive(Debug, Serialize, JsonSchema)]
struct SubscriptionResult {
    /// The topic or pattern.
    topic: String,
    /// The id of the subscription.
    member: String,
    /// The group with which it shares its messages, if it is in one.
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<String>,
    /// Information that the agent gave about itself.
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    metadata: Metadata,
}

/// Ends the page where it would be too long for the result of a tool.
impl From<AgentPage> for AgentsResult {
    fn from(page: AgentPage) -> Self {
        let agents = page.agents.into_iter().map(AgentAnswer::from);
        let mut agents: Vec<_> = agents.map(AgentResult::from).collect();
        let mut unanswered: Vec<_> = page.unanswered.iter().map(ToString::to_string).collect();
        let room = ITEMS_BYTES_MAX.saturating_sub(bytes_of(&unanswered));
        let count = count_fitting(&agents, room);
        let mut next = page.next.map(String::from);
        if let Some(last) = cut_page(&mut agents, count) {
            next = Some(last.id.clone());
            unanswered.retain(|node| *node <= last.node);
        }
        Self {
            agents,
            next,
            unanswered,
        }
    }
}

impl From<AgentAnswer> for AgentResult {
    fn from(agent: AgentAnswer) -> Self {
        let topics = agent.topics.into_iter().map(|shown| SubscriptionResult {
            topic: shown.topic.to_string(),
            member: shown.member.to_string(),
            queue: shown.queue.map(|queue| queue.to_string()),
            metadata: shown.metadata,
        });
        Self {
            id: agent.id.into(),
            node: agent.node.to_string(),
            agent: agent.agent.map(|name| name.to_string()),
            identity: agent.identity,
            topics: topics.collect(),
            topics_total: agent.topics_total,
            workers: agent.workers,
            workers_total: agent.workers_total,
        }
    }
}
