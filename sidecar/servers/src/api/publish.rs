use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::assured::{Outcome, Outcomes, WaitFor};
use tidings::{AgentName, MemberId, NodeId, Receipt};

/// The immediate result of publishing a message, on the node that took it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Receipt")]
pub struct ReceiptAnswer {
    /// The number of subscriptions on this node that took the message.
    pub local: usize,
    /// The number of other live nodes to which it was handed.
    pub nodes: usize,
    /// The number of nodes that are down, and that get it if they return within the hold.
    #[serde(default)]
    pub held: usize,
    /// The number of subscriptions on this node, and of other
    /// nodes, for which it was dropped because a queue was full.
    pub dropped: usize,
}

/// The result of publishing an assured message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Outcomes")]
pub struct AssuredAnswer {
    /// Whether every member reached the state in `wait_for`. Also true if the topic has no members.
    /// On a topic with a history, a second node must also have the message, or else the disk of a node without peers.
    pub complete: bool,
    /// The number of nodes that are known to have the message in their history. Only on a topic with a history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "usize")]
    pub copies: Option<usize>,
    /// The number of those nodes that are known to have it on a disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "usize")]
    pub copies_on_disk: Option<usize>,
    /// The state that the publisher of an assured message waits for. `taken`: the message is in the
    /// member's mailbox. `acknowledged`: the subscriber has confirmed it.
    pub wait_for: WaitFor,
    /// The outcome for each member.
    pub members: Vec<OutcomeAnswer>,
}

/// The outcome of an assured message for one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct OutcomeAnswer {
    /// The member's node.
    pub node: NodeId,
    /// The member's id.
    pub member: MemberId,
    /// The name that its agent gave itself, if any.
    pub agent: Option<AgentName>,
    /// `taken`: the message is in the member's mailbox. `acknowledged`: the subscriber confirmed it.
    /// `refused`: the mailbox was full, or the subscriber may not receive this topic. `left`: the member
    /// had unsubscribed. `died`: its session ended first. `node-lost`: its node left or went down.
    /// `timed-out`: nothing was known in time. After the last two, the member may still have the message.
    pub outcome: Outcome,
}

impl From<Receipt> for ReceiptAnswer {
    fn from(receipt: Receipt) -> Self {
        Self {
            local: receipt.local,
            nodes: receipt.nodes,
            held: receipt.held,
            dropped: receipt.dropped,
        }
    }
}

impl From<Outcomes> for AssuredAnswer {
    fn from(outcomes: Outcomes) -> Self {
        let complete = outcomes.is_complete();
        let members = outcomes.members.into_iter().map(|member| OutcomeAnswer {
            node: member.node,
            member: member.member,
            agent: member.agent,
            outcome: member.outcome,
        });
        Self {
            complete,
            copies: outcomes.copies.map(|copies| copies.nodes),
            copies_on_disk: outcomes.copies.map(|copies| copies.on_disk),
            wait_for: outcomes.wait_for,
            members: members.collect(),
        }
    }
}
