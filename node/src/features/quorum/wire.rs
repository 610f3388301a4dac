//! The one question that the participants of the quorum ask each other, and its answer.

use serde::{Deserialize, Serialize};

use super::lessees::{Lessee, Work};
use super::roll::{Roll, RollId, VOTERS_MAX, Voter};
use super::vote::{Change, ChangeReply, Renewal};
use crate::core::questions::Body;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct QuorumQuestion {
    pub(super) sender: Introduction,
    pub(super) request: Request,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct QuorumAnswer {
    pub(super) sender: Introduction,
    pub(super) reply: Reply,
}

/// Every message begins with this, so every exchange brings both nodes up to date.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Introduction {
    pub(super) profile: Profile,
    pub(super) roll: Option<RollId>,
    /// The sender's roll and lessees, if the receiver may have an earlier roll.
    pub(super) news: Option<(Roll, Vec<Lessee>)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Profile {
    /// Grows with each change of the other fields, because an answer that waits for the disk can be overtaken.
    pub(super) version: u64,
    pub(super) store: u64,
    /// None until the node has been a voter.
    pub(super) seniority: Option<u64>,
    /// False for a node that is ephemeral, or is leaving.
    pub(super) may_vote: bool,
    pub(super) wants_to_found: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Request {
    Greet,
    Change(Change),
    Renew {
        renewal: Renewal,
        /// The number of the sender's last change of members before its nodes changed. It has told the
        /// receiver of all later work directly.
        change: u64,
        /// A hash of the sender's nodes. A receiver with the same nodes leaves their records out.
        nodes: u64,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Reply {
    /// Answers a greeting, and a request that the receiver cannot grant under its roll.
    Nothing,
    Change(ChangeReply),
    Renewed {
        lessees: Vec<Lessee>,
        /// False if the voter's disk has not taken the record in time, so that a restart could lose it.
        is_stored: bool,
    },
}

/// A node has at most one open question of each kind to a peer, so a slow disk delays only changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Greet,
    Change,
    Renew,
}

/// The result of a question.
#[derive(Debug)]
pub(crate) enum Outcome {
    Answered(Box<QuorumAnswer>),
    /// The peer runs a release without a quorum.
    NotUnderstood,
    Lost,
}

impl QuorumQuestion {
    pub(crate) fn kind(&self) -> Kind {
        match self.request {
            Request::Greet => Kind::Greet,
            Request::Change(_) => Kind::Change,
            Request::Renew { .. } => Kind::Renew,
        }
    }

    /// Whether the sender asks for a lease for this work.
    pub(crate) fn is_for(&self, work: Work) -> bool {
        matches!(self.request, Request::Renew { renewal, .. } if renewal.work.includes(work))
    }
}

/// Whether a list of voters could come from a node that keeps the rules.
pub(super) fn is_valid(voters: &[Voter]) -> bool {
    let is_first = |(index, voter): (usize, &Voter)| {
        voters[..index].iter().all(|other| other.node != voter.node)
    };
    (1..=VOTERS_MAX).contains(&voters.len()) && voters.iter().enumerate().all(is_first)
}

impl Body for QuorumQuestion {
    const KIND: u8 = 20;
}

impl Body for QuorumAnswer {
    const KIND: u8 = 20;
}

/// The transport allows 64 KiB for an answer, which may also have news.
pub(super) const RENEWED_BYTES_MAX: usize = 48_000;
