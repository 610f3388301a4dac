use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::view::{Difference, ExplainedNode, Explanation, Incarnation, OtherView};
use tidings::{Member, NodeId, Pattern, Scope};

use super::nodes::LinkAnswer;

/// How a node knows the members of a topic, and whether the other nodes see the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Explanation")]
pub struct ExplainAnswer {
    /// The topic's scope.
    pub scope: Scope,
    /// The topic or pattern.
    pub topic: Pattern,
    /// The answering node and all nodes that it knows, by name.
    pub nodes: Vec<NodeExplanation>,
    /// The answers of the other live nodes, by name.
    pub others: Vec<PeerView>,
}

/// A node, its members of the topic, and how current this knowledge is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExplainedNode")]
pub struct NodeExplanation {
    /// The node's name.
    pub node: NodeId,
    /// The node's current incarnation.
    pub incarnation: Incarnation,
    /// Whether it is the answering node itself.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// Whether the answering node considers it up.
    pub live: bool,
    /// Whether it announced that it leaves.
    pub left: bool,
    /// The number of its members of the topic.
    pub members_count: usize,
    /// Its first hundred members, by id.
    pub members: Vec<Member>,
    /// The version of its gossip state up to which the answering node knows it.
    pub version: Option<u64>,
    /// The time since that version arrived, in milliseconds.
    pub age_ms: Option<u64>,
    /// The time since the node was last heard over its own link, in milliseconds.
    pub heard_ms: Option<u64>,
    /// The link that carries messages to it.
    pub link: Option<LinkAnswer>,
}

/// Another node's view of the topic, compared with that of the answering node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeerView {
    /// The other node's name.
    pub node: NodeId,
    /// The other node's incarnation.
    pub incarnation: Incarnation,
    /// `same` or `differs`: the result of the comparison. `no-link`: the node could not be asked.
    /// `no-answer`: it did not answer in time, or does not support the request.
    pub says: ViewComparison,
    /// The nodes on which the two views differ.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<Difference>,
}

/// The result of comparing two nodes' views of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum ViewComparison {
    /// Both nodes see the same members.
    Same,
    /// The nodes see different members.
    Differs,
    /// The other node could not be asked, because there is no link to it.
    NoLink,
    /// The other node did not answer in time, or does not support the question.
    NoAnswer,
}

impl ExplainAnswer {
    /// Builds the answer for this topic.
    pub fn new(scope: Scope, topic: Pattern, explained: Explanation) -> Self {
        Self {
            scope,
            topic,
            nodes: explained.nodes.into_iter().map(Into::into).collect(),
            others: explained.others.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<ExplainedNode> for NodeExplanation {
    fn from(explained: ExplainedNode) -> Self {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let members_count = explained.members.len();
        let mut members = explained.members;
        members.sort_unstable_by_key(|member| member.member);
        members.truncate(MEMBERS_MAX);
        let node = explained.node;
        Self {
            node: node.run.node,
            incarnation: node.run.incarnation,
            is_self: node.is_self,
            live: node.live,
            left: node.left,
            members_count,
            members,
            version: explained.version,
            age_ms: explained.age.map(millis),
            heard_ms: explained.heard.map(millis),
            link: explained.link.map(Into::into),
        }
    }
}

impl From<OtherView> for PeerView {
    fn from(other: OtherView) -> Self {
        let (says, differences) = match other.says {
            tidings::view::ViewComparison::Same => (ViewComparison::Same, Vec::new()),
            tidings::view::ViewComparison::Differs(differences) => {
                (ViewComparison::Differs, differences)
            }
            tidings::view::ViewComparison::NoLink => (ViewComparison::NoLink, Vec::new()),
            _ => (ViewComparison::NoAnswer, Vec::new()),
        };
        Self {
            node: other.run.node,
            incarnation: other.run.incarnation,
            says,
            differences,
        }
    }
}

/// The maximum number of members that are listed for each node.
const MEMBERS_MAX: usize = 100;
