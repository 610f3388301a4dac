//! The conditions under which a claim may be granted, for the [quorum](crate::features::quorum).

use std::time::Duration;

use tidings_identity::NodeId;

use super::polls::Polls;
use super::ticket::Terms;
use crate::features::quorum::lease::{Applicant, FRESH};
use crate::features::quorum::lessees::{LEASE, Run, Work};

/// A claimant of this node that is about to get its claim.
pub(super) struct Grant<'a> {
    pub(super) node: &'a NodeId,
    pub(super) polls: &'a Polls,
    pub(super) terms: &'a Terms,
}

impl Applicant for Grant<'_> {
    fn work(&self) -> Work {
        Work::CLAIMS
    }

    /// A rival is assumed to have the same TTL.
    fn overrun(&self) -> Duration {
        self.terms.ttl().clamp(FRESH, OVERRUN_MAX)
    }

    fn asks(&self, run: &Run) -> bool {
        run.0 == *self.node || self.polls.asks(run)
    }
}

/// Returns for how long after its last answer to a node a voter remembers that node's ticket. The answer extends the
/// node's lease, and then the holder's TTL runs.
pub(super) fn memory_for(terms: &Terms) -> Duration {
    LEASE + terms.ttl().max(FRESH)
}

/// If no node knows which claims an absent node has had, all claims wait. A holder that has lost its node stops
/// within this time, even if its TTL is longer.
const OVERRUN_MAX: Duration = Duration::from_mins(1);
