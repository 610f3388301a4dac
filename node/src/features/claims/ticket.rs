//! A claimant's place in the line for a name, and its form as a membership.
//!
//! The tickets for the topic `t` are members of `$TIDINGS.line.t`. Their ids are UUIDs of version 8, which
//! no subscription gets, so a session cannot forge a ticket.

use std::cmp::Reverse;
use std::time::Duration;

use derive_more::Display;
use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;
use tidings_membership::{AgentName, Member, MemberId, Metadata, Pattern, Profile, Scope, Topic};

use super::reason::ClaimReason;
use super::wait::ClaimWait;
use crate::features::resume_key::Mark;

/// A claimed topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Name {
    pub(crate) scope: Scope,
    pub(crate) topic: Topic,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(super) id: MemberId,
    pub(super) node: NodeId,
    pub(super) agent: Option<AgentName>,
    pub(super) terms: Terms,
}

/// The metadata of a ticket.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Terms {
    /// Greater than every number that the claimant's node knew when it made the ticket.
    pub(super) number: u64,
    /// Set once the claimant holds the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) fence: Option<u64>,
    pub(super) ttl_ms: u32,
    pub(super) min_nodes: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) wait: Option<ClaimWait>,
    /// Set if the claimant can resume the claim in another session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) mark: Option<Mark>,
    /// The fencing number of the claim that it is resuming, until it holds that claim again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) resumes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) reason: Option<ClaimReason>,
}

/// The holder of a claim, or a standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{} on {node}", agent.as_ref().map_or("an agent", AgentName::as_str))]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct Claimant {
    /// Its node.
    pub node: NodeId,
    /// The agent's name, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<AgentName>,
    /// Its fencing number, if it holds the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// Why it wants the claim, in its own words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<ClaimReason>,
    /// The topic that it has claimed, if that is another file or folder which overlaps with yours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schemars", schemars(with = "Option<String>"))]
    pub topic: Option<Topic>,
}

impl Name {
    /// Returns the name whose tickets are members of this pattern.
    pub(super) fn of_line(scope: Scope, pattern: &Pattern) -> Option<Self> {
        let topic = Topic::parse(pattern.as_str().strip_prefix(LINE_PREFIX)?).ok()?;
        Some(Self { scope, topic })
    }

    /// Whether only nodes claim this name, for their streams. Such a claim outlasts a drain, and no holder
    /// can believe in it once its node has left or restarted.
    pub(super) fn is_for_nodes(&self) -> bool {
        self.topic.as_str().starts_with("$TIDINGS.")
    }

    /// Returns the topic of the tickets, unless it would be too long.
    pub(crate) fn line(&self) -> Option<Pattern> {
        Pattern::parse(&[LINE_PREFIX, self.topic.as_str()].concat()).ok()
    }
}

impl Ticket {
    /// Turns the id of a subscription into the id of a ticket.
    pub(crate) fn id_from(member: MemberId) -> MemberId {
        let mut bytes = member.to_bytes();
        bytes[6] = 0x80 | bytes[6] & 0x0f;
        MemberId::from_bytes(bytes)
    }

    /// Whether a member is a ticket.
    pub(crate) fn has_id(member: MemberId) -> bool {
        member == Self::id_from(member)
    }

    pub(super) fn read(member: Member) -> Option<Self> {
        let terms: Terms = serde_json::from_str(member.metadata.as_json()).ok()?;
        let is_valid = Self::has_id(member.member) && terms.ttl() <= Duration::from_hours(1);
        is_valid.then_some(Self {
            id: member.member,
            node: member.node,
            agent: member.agent,
            terms,
        })
    }

    pub(super) fn profile(&self) -> Profile {
        Profile {
            agent: self.agent.clone(),
            queue: None,
            metadata: self.terms.metadata(),
        }
    }

    /// Holders come first, the oldest one before the others. A resumed claim goes before its earlier tickets.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let Terms { number, fence, .. } = self.terms;
        (
            fence.is_none(),
            fence.unwrap_or(number),
            Reverse(number),
            self.id,
        )
    }

    /// Whether `other` is an earlier ticket of the claim that this ticket holds or is resuming.
    pub(super) fn continues(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.terms, &other.terms);
        ours.mark.is_some()
            && ours.mark == theirs.mark
            && theirs.fence.is_some()
            && theirs.fence == ours.fence.or(ours.resumes)
            && (ours.fence.is_none() || theirs.number < ours.number)
    }

    pub(super) fn claimant(&self) -> Claimant {
        Claimant {
            node: self.node.clone(),
            agent: self.agent.clone(),
            fence: self.terms.fence,
            reason: self.terms.reason.clone(),
            topic: None,
        }
    }
}

impl Terms {
    pub(super) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms.into())
    }

    pub(super) fn greatest_number(&self) -> u64 {
        self.fence.unwrap_or(0).max(self.number)
    }

    /// Whether the claim is held, and outlasts its session.
    pub(super) fn is_resumable(&self) -> bool {
        self.mark.is_some() && self.fence.is_some()
    }

    pub(super) fn needs_quorum(&self) -> bool {
        self.min_nodes != 1
    }

    pub(super) fn metadata(&self) -> Metadata {
        let json = serde_json::to_string(self).expect("terms always serialise");
        Metadata::parse(&json).expect("terms are valid metadata")
    }
}

pub(super) const LINE_PREFIX: &str = "$TIDINGS.line.";
