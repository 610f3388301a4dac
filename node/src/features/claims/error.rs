use super::ticket::Claimant;
use crate::core::access::permissions::Denied;
use crate::features::quorum::listing::GIVE_UP;

/// Why a session does not get a claim, or has lost it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// Another claimant holds the claim or is about to, and this one does not wait. The holder is
    /// unknown if this node cannot reach its node.
    #[error("the claim is held by {}", describe(.0.as_ref()))]
    Taken(Option<Claimant>),
    /// A partition has healed, and the holder on its other side has had the claim for longer.
    #[error("the claim has an older holder, {}", describe(Some(.0)))]
    Superseded(Claimant),
    /// The claimant or its node was frozen for longer than the TTL.
    #[error("the claim was not renewed within its TTL")]
    Expired,
    /// The node does not reach a majority of the cluster's voters.
    #[error(
        "the claim needs a majority of the cluster's voters, and this node reaches too few; {GIVE_UP}"
    )]
    NoMajority,
    /// A node that has just gone missing may have a holder, and this one does not wait.
    #[error("a node that cannot be reached may hold the claim; try again in a few seconds")]
    Uncertain,
    /// Fewer than `min_nodes` nodes answer.
    #[error("the claim needs {min} nodes that reach each other, and fewer answer")]
    TooFewNodes {
        /// The required number.
        min: usize,
    },
    /// An operator has released the claim.
    #[error("an operator has released the claim")]
    Forced,
    /// The node is about to leave.
    #[error("the node is draining; claim the topic on another node")]
    Draining,
    /// The session may not subscribe to the topic, or may not work on it.
    #[error("a claim needs the rights to subscribe and to work: {0}")]
    Denied(#[from] Denied),
    /// The topic or an option cannot be used.
    #[error("{0}")]
    Invalid(&'static str),
    /// A limit of the session, the node or the topic is reached.
    #[error("cannot add the claim: {0}")]
    Full(String),
    /// The session has ended, or the node has stopped.
    #[error("the session has ended")]
    Ended,
}

impl ClaimError {
    /// Returns the kind of error as one word, which gateways pass on to programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Taken(_) => "taken",
            Self::Superseded(_) => "superseded",
            Self::Expired => "expired",
            Self::NoMajority | Self::Uncertain | Self::TooFewNodes { .. } => "too_few_nodes",
            Self::Forced => "forced",
            Self::Draining => "draining",
            Self::Denied(_) => "denied",
            Self::Invalid(_) => "invalid",
            Self::Full(_) => "full",
            Self::Ended => "ended",
        }
    }

    /// Returns the claimant that has the claim instead, if the error names one.
    pub fn holder(&self) -> Option<&Claimant> {
        match self {
            Self::Taken(holder) => holder.as_ref(),
            Self::Superseded(holder) => Some(holder),
            _ => None,
        }
    }
}

fn describe(holder: Option<&Claimant>) -> String {
    let Some(holder) = holder else {
        return "an agent on an unreachable node".into();
    };
    let mut text = holder.to_string();
    if let Some(topic) = &holder.topic {
        text += &format!(" as {topic}");
    }
    if let Some(reason) = &holder.reason {
        text += &format!(", with the reason {:?}", reason.as_str());
    }
    text
}
