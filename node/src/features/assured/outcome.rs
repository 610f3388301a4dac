use derive_more::Display;
use serde::{Deserialize, Serialize};
use tidings_bounds::Time;
use tidings_identity::NodeId;
use tidings_membership::{AgentName, MemberId};

/// How an assured message is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AssuredOptions {
    /// The longest time that the publisher waits, 1 ms to 10 min. Default 5 s.
    pub timeout: Time<1, 600_000>,
    /// The result that the publisher waits for. Default [`WaitFor::Taken`].
    pub wait_for: WaitFor,
}

/// The result that the publisher of an assured message waits for from each member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub enum WaitFor {
    /// The member's mailbox has the message.
    #[default]
    Taken,
    /// The member's agent has [acknowledged](crate::assured::Acknowledger::acknowledge) the message.
    Acknowledged,
}

/// The outcome of an assured message for one member.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display(rename_all = "lowercase")]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub enum Outcome {
    /// The member's mailbox has, or had, the message. This does not say that the agent
    /// has read it. The message can still be lost if the mailbox drops its oldest
    /// messages or the session is cut off.
    Taken,
    /// The member's agent has acknowledged the message.
    Acknowledged,
    /// The member's mailbox was full, so the message was dropped or the session cut
    /// off. Or its permissions do not let it receive messages on that topic.
    Refused,
    /// The member had ended its membership before the message arrived. A node remembers
    /// the last 65,536 memberships that ended with their sessions, and reports older
    /// ones as `Left` instead of `Died`.
    Left,
    /// The member's session ended before the message arrived, or before the agent acknowledged it.
    Died,
    /// The member's node left, died, or was considered dead before it reported an outcome.
    /// A node that was only cut off may have the message, or may still receive it.
    #[display("node lost")]
    NodeLost,
    /// The timeout passed before anything was known. The member may have the message,
    /// or may still receive it.
    #[display("timed out")]
    TimedOut,
}

/// The outcome of an assured message for one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct MemberOutcome {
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

/// The outcome of an assured message for every member that the publisher's node showed
/// or held messages for when it was published, sorted by node and member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcomes {
    /// The result that the publisher waited for.
    pub wait_for: WaitFor,
    /// Each member once.
    pub members: Vec<MemberOutcome>,
    /// The copies of the message, if its topic has a history.
    pub copies: Option<Copies>,
}

/// The copies of an assured message in the history, as far as the publisher's node knows of them. It waits only for
/// the first peer, and does not learn when peers sync their disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Copies {
    /// The number of nodes that are known to have the message.
    pub nodes: usize,
    /// The number of those nodes that are known to have it on a disk.
    pub on_disk: usize,
    /// Whether a second node has the message. A node without peers needs it on its own disk instead, unless it has
    /// no data directory. A node that cannot reach its peers still has peers.
    pub is_safe: bool,
}

impl Default for AssuredOptions {
    fn default() -> Self {
        Self {
            timeout: Time::of_ms::<5_000>(),
            wait_for: WaitFor::default(),
        }
    }
}

impl Outcomes {
    /// Whether every member has taken the message, or acknowledged it if the publisher
    /// waited for that. On a topic with a history, the message must also be
    /// [safe](Copies::is_safe).
    pub fn is_complete(&self) -> bool {
        let is_met = |member: &MemberOutcome| match member.outcome {
            Outcome::Acknowledged => true,
            Outcome::Taken => self.wait_for == WaitFor::Taken,
            _ => false,
        };
        self.members.iter().all(is_met) && self.copies.is_none_or(|copies| copies.is_safe)
    }

    /// The number of members with this outcome.
    pub fn count(&self, outcome: Outcome) -> usize {
        let same = self
            .members
            .iter()
            .filter(|member| member.outcome == outcome);
        same.count()
    }
}
