//! The questions with which a node polls a peer about its tickets, and passes on a forced release.

use serde::{Deserialize, Serialize};
use tidings_membership::MemberId;

use super::ticket::Name;
use crate::core::questions::Body;
use crate::features::kept::recent::KeptWrite;
pub(crate) use crate::features::quorum::lessees::Run;
use crate::features::release_0_6;

/// Asks for a verdict on each of the asker's tickets, once the peer has the asker's changes up to a number.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClaimQuery {
    pub(super) change: u64,
    pub(super) tickets: Vec<(Name, MemberId)>,
    /// The last of the peer's kept messages that the asker has waited for.
    pub(super) last_write: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ClaimReply {
    /// The greatest ticket number or fencing number that the peer knows.
    pub(super) last_number: u64,
    pub(super) uptime_ms: release_0_6::UptimeMs,
    /// The verdicts on the first tickets, as many as fit into an answer.
    pub(super) verdicts: Vec<Verdict>,
    /// The later kept messages, the newest first. A release can overtake them, because it takes another stream.
    pub(super) writes: Vec<KeptWrite>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    /// The peer lacks the ticket.
    Unknown,
    /// This ticket of the peer itself goes first.
    Behind(MemberId),
    /// No ticket of the peer goes first. These other nodes have tickets too, and must speak for themselves.
    Clear(Vec<Run>),
    /// The ticket resumes a claim whose earlier ticket the peer knows.
    Vouched,
}

/// An operator releases a claim.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReleaseQuery {
    pub(super) name: Name,
    /// The fencing number of the holder to revoke. It is needed because the question may arrive after a
    /// successor has got the claim.
    pub(super) fence: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReleaseReply {
    /// Whether the peer had that holder, or an orphan.
    pub(super) was_blocked: bool,
}

impl Body for ReleaseQuery {
    const KIND: u8 = 17;
}

impl Body for ReleaseReply {
    const KIND: u8 = 15;
}

impl Body for ClaimQuery {
    const KIND: u8 = 15;
}

impl Body for ClaimReply {
    const KIND: u8 = 13;
}

impl Verdict {
    pub(super) fn bytes_max(&self) -> usize {
        match self {
            Self::Clear(runs) => {
                runs.iter()
                    .map(|run| run.0.as_str().len() + 11)
                    .sum::<usize>()
                    + 4
            }
            _ => 20,
        }
    }
}

/// The transport allows 16 KiB for a question, and 64 KiB for an answer.
pub(super) const QUERY_BYTES_MAX: usize = 16_000;
pub(super) const VERDICTS_BYTES_MAX: usize = 49_000;
pub(super) const WRITES_BYTES_MAX: usize = 16_000;
