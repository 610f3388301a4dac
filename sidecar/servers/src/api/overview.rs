use std::collections::BTreeMap;
use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::view::Incarnation;
use tidings::{NodeId, Scope, Topic};

use super::checkup::{AuthorityAnswer, LimitAnswer, RenewalAnswer};

/// The nodes, links and busiest topics of the cluster at one moment, as far as the caller may see
/// them. Rates are means over the last five seconds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "Overview")]
pub struct OverviewAnswer {
    /// The time on the answering node, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The answering node.
    pub node: NodeId,
    /// The caller's identity, or `None` if the node has no identities.
    pub identity: Option<String>,
    /// False in the first second, when the nodes have only begun to count.
    pub has_rates: bool,
    /// All nodes that the answering node knows, by name.
    pub nodes: Vec<NodeOverview>,
    /// The links of the nodes that have reported. Each end reports its own direction.
    pub links: Vec<LinkOverview>,
    /// The topics with the most messages, the busiest first.
    pub topics: Vec<TopicRate>,
}

/// A node in an overview.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeOverview {
    /// The node's name.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// The address for its peers, or `None` for a node that runs alone.
    pub addr: Option<SocketAddr>,
    /// `unreachable` means that the node has crashed or is behind a partition.
    pub state: NodeState,
    /// Whether the overview includes its links and its messages.
    pub reported: bool,
    /// `None` if it has not reported, or if the caller may not see metrics.
    pub metrics: Option<NodeMetrics>,
}

/// The state of a node in the view of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[schemars(inline)]
pub enum NodeState {
    /// The node is up.
    Live,
    /// The node is up, and sends its clients to other nodes.
    Draining,
    /// The node has crashed, or a partition separates it from the answering node.
    Unreachable,
    /// The node has announced its departure.
    Left,
}

/// The figures that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeMetrics {
    /// The version of its program.
    pub version: String,
    /// The end of its certificate in milliseconds since the Unix epoch, if it has one.
    pub certificate_end_unix_ms: Option<u64>,
    /// The clients that are connected to it.
    pub clients: usize,
    /// The bytes that wait for its subscribers and links.
    pub waiting_bytes: usize,
    /// Messages published on it per second.
    pub published_per_s: f64,
    /// Messages delivered to its subscribers per second.
    pub delivered_per_s: f64,
    /// The messages that it has lost since it started, by reason. Reasons without losses are absent.
    pub dropped: BTreeMap<String, u64>,
    /// Its unfinished jobs that have no second copy on a reachable node. 0 if it was always alone.
    pub jobs_lacking_copies: u64,
    /// The streams that are being written on it, including named ones and the output of jobs.
    pub open_streams: usize,
    /// Its last attempt to renew its certificate, or `None` if it has made none or renewal is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal: Option<RenewalAnswer>,
    /// The authority of its certificate, if it has a TLS directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<AuthorityAnswer>,
    /// The limits that it has reached in the last five minutes, or because of which a peer has refused it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reached_limits: Vec<LimitAnswer>,
}

/// One direction of a link.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LinkOverview {
    /// The node that sends, and that has reported the link.
    pub from: NodeId,
    /// The node that receives.
    pub to: NodeId,
    /// The estimated round-trip time in microseconds, or `None` while the link is down.
    pub round_trip_us: Option<u64>,
    /// `TCP`, or `via` and the name of a relay, if the link is up and not direct.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detour: Option<String>,
    /// For how many seconds the link has been missing although `to` is live. Present from five seconds on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_s: Option<u64>,
    /// Messages sent per second. Null if the caller may not see metrics.
    pub sent_per_s: Option<f64>,
    /// The bytes that wait to be sent.
    pub queued_bytes: usize,
    /// The messages that were dropped or lost on the way since `from` started.
    pub lost: u64,
    /// How often `from` may have missed an unknown number of messages of `to`.
    pub gaps: u64,
}

/// The messages published on a topic, on all nodes that have reported.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TopicRate {
    /// The topic's scope.
    pub scope: Scope,
    /// The topic.
    pub topic: Topic,
    /// The messages.
    pub messages_per_s: f64,
    /// The bytes of their payloads and headers.
    pub bytes_per_s: f64,
}

impl NodeState {
    /// Whether the node is up.
    pub fn is_up(self) -> bool {
        matches!(self, Self::Live | Self::Draining)
    }
}
