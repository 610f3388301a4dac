use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::assured::{MemberOutcome, Outcomes, WaitFor};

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
    pub members: Vec<MemberOutcome>,
}

impl From<Outcomes> for AssuredAnswer {
    fn from(outcomes: Outcomes) -> Self {
        Self {
            complete: outcomes.is_complete(),
            copies: outcomes.copies.map(|copies| copies.nodes),
            copies_on_disk: outcomes.copies.map(|copies| copies.on_disk),
            wait_for: outcomes.wait_for,
            members: outcomes.members,
        }
    }
}
