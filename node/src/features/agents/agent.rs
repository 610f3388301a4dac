//! An agent as lists show it, and the bound on its size.

use std::cmp::Ordering;
use std::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tidings_membership::{AgentName, MemberId, Metadata, Pattern, QueueGroup, Scope};

/// One open session on a node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Agent {
    /// Its id, which includes its node.
    pub id: AgentId,
    /// The scope of its topics.
    pub scope: Scope,
    /// The name that it gave itself, which proves nothing.
    pub name: Option<AgentName>,
    /// The identity for which its node vouches, as in a [`Sender`](crate::Sender).
    pub identity: Option<String>,
    /// Its subscriptions without reply inboxes, sorted by topic. Subscriptions and workers are cut
    /// off after about 24 KiB together.
    pub subscriptions: Vec<AgentSubscription>,
    /// The number of its subscriptions, including those that are cut off.
    pub subscriptions_total: usize,
    /// Its workers for jobs, oldest first.
    pub workers: Vec<AgentWorker>,
    /// The number of its workers, including those that are cut off.
    pub workers_total: usize,
}

/// A subscription of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct AgentSubscription {
    /// The topic or pattern.
    pub topic: Pattern,
    /// The id of the membership.
    pub member: MemberId,
    /// Its queue group, if it is in one.
    pub queue: Option<QueueGroup>,
    /// Its metadata.
    pub metadata: Metadata,
}

/// A worker of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct AgentWorker {
    /// The topics whose jobs it takes.
    pub pattern: Pattern,
    /// How many jobs it takes at a time.
    pub slots: usize,
}

/// Identifies an agent for as long as its session is open. Its text is like `n1/17`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{node}/{number}")]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct AgentId {
    /// The agent's node.
    pub node: NodeId,
    /// The number of its session, or a number with the bit [`FROM_VIEW`].
    pub(crate) number: u64,
}

/// A text is not a valid agent id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an agent id is a node name and a number, such as n1/17")]
#[non_exhaustive]
pub struct AgentIdError;

impl Agent {
    /// Returns whether the agent's node has described it. Otherwise the entry comes from this node's
    /// view: it has neither an identity nor workers, and stands for all sessions that have this name,
    /// or no name, in its scope on its node.
    pub fn is_reported(&self) -> bool {
        self.id.number & FROM_VIEW == 0
    }

    /// Creates an agent without an identity, subscriptions or workers.
    pub(crate) fn new(id: AgentId, scope: Scope, name: Option<AgentName>) -> Self {
        Self {
            id,
            scope,
            name,
            identity: None,
            subscriptions: Vec::new(),
            subscriptions_total: 0,
            workers: Vec::new(),
            workers_total: 0,
        }
    }

    /// Sorts the subscriptions, and cuts off what exceeds [`LISTS_BYTES_MAX`]. Workers get at most
    /// half of that.
    pub(crate) fn shortened(mut self) -> Self {
        let mut bytes = 0;
        self.workers.retain(|worker| {
            bytes += worker.bytes();
            bytes <= LISTS_BYTES_MAX / 2
        });
        let mut bytes: usize = self.workers.iter().map(AgentWorker::bytes).sum();
        keep_first(&mut self.subscriptions, |a, b| {
            (&a.topic, a.member).cmp(&(&b.topic, b.member))
        });
        self.subscriptions.retain(|subscription| {
            bytes += subscription.bytes();
            bytes <= LISTS_BYTES_MAX
        });
        self
    }

    /// Returns an upper estimate of the agent's length in JSON. Between nodes it is shorter.
    pub(crate) fn bytes(&self) -> usize {
        let names = [
            self.id.node.as_str(),
            self.id.node.as_str(),
            self.scope.as_str(),
            self.name.as_ref().map_or("", AgentName::as_str),
            self.identity.as_deref().unwrap_or_default(),
        ];
        let subscriptions = self.subscriptions.iter().map(AgentSubscription::bytes);
        let workers = self.workers.iter().map(AgentWorker::bytes);
        let parts = names.map(escaped_bytes).into_iter();
        AGENT_BYTES + parts.chain(subscriptions).chain(workers).sum::<usize>()
    }
}

impl AgentSubscription {
    fn bytes(&self) -> usize {
        let queue = self.queue.as_ref().map_or("", QueueGroup::as_str);
        let names = escaped_bytes(self.topic.as_str()) + escaped_bytes(queue);
        SUBSCRIPTION_BYTES + names + self.metadata.bytes()
    }
}

impl AgentWorker {
    fn bytes(&self) -> usize {
        WORKER_BYTES + escaped_bytes(self.pattern.as_str())
    }
}

/// Keeps the first subscriptions in this order, as many as an agent can show at best, and sorts them.
pub(crate) fn keep_first<T>(subscriptions: &mut Vec<T>, order: impl Fn(&T, &T) -> Ordering) {
    let count_max = LISTS_BYTES_MAX / SUBSCRIPTION_BYTES;
    if subscriptions.len() > count_max {
        subscriptions.select_nth_unstable_by(count_max, &order);
        subscriptions.truncate(count_max);
    }
    subscriptions.sort_unstable_by(order);
}

/// Returns the length of a name in JSON. Names have no control characters.
fn escaped_bytes(name: &str) -> usize {
    name.len() + name.matches(['"', '\\']).count()
}

impl FromStr for AgentId {
    type Err = AgentIdError;

    fn from_str(text: &str) -> Result<Self, AgentIdError> {
        let (node, number) = text.split_once('/').ok_or(AgentIdError)?;
        Ok(Self {
            node: node.parse().map_err(|_| AgentIdError)?,
            number: number.parse().map_err(|_| AgentIdError)?,
        })
    }
}

impl TryFrom<String> for AgentId {
    type Error = AgentIdError;

    fn try_from(text: String) -> Result<Self, AgentIdError> {
        text.parse()
    }
}

impl From<AgentId> for String {
    fn from(id: AgentId) -> Self {
        id.to_string()
    }
}

/// Marks the numbers of agents that come from the view. No session has such a number.
pub(crate) const FROM_VIEW: u64 = 1 << 63;
/// The room for the subscriptions and workers of an agent. With it, an agent fits into a reply
/// between nodes, and into the result of an MCP tool.
const LISTS_BYTES_MAX: usize = 24 << 10;
/// The JSON of an agent, a subscription and a worker, without the texts that users choose.
const AGENT_BYTES: usize = 176;
const SUBSCRIPTION_BYTES: usize = 88;
const WORKER_BYTES: usize = 28;
