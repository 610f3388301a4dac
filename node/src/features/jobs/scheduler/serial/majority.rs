//! The conditions under which a serial job may get its turn, for the [quorum](crate::features::quorum).

use std::time::Duration;

use tidings_identity::NodeId;

use super::round_trips::RoundTrips;
use crate::features::jobs::scheduler::ledger::Ledger;
use crate::features::quorum::lease::Applicant;
use crate::features::quorum::lessees::{LEASE, Run, Work};
use crate::features::resume_key::EXCLUSIVE_WAIT;

/// The turns that this node is about to give.
pub(super) struct Turns<'a, 'b> {
    pub(super) ledger: &'a Ledger<'b>,
    pub(super) round_trips: &'a RoundTrips,
}

impl Applicant for Turns<'_, '_> {
    fn work(&self) -> Work {
        Work::SERIAL_JOBS
    }

    fn overrun(&self) -> Duration {
        EXCLUSIVE_WAIT
    }

    fn asks(&self, (node, _): &Run) -> bool {
        *node == self.ledger.me.node
            || self.ledger.peers.is_connected(node)
            || self.ledger.moment.without_jobs.contains(node)
    }

    fn hears_from(&self, voter: &NodeId, absent: &NodeId) -> bool {
        match *voter == self.ledger.me.node {
            true => !may_have_forgotten(self.ledger, absent),
            false => self.round_trips.is_witness(voter, absent),
        }
    }

    /// A node's jobs outlast its incarnations, in its store or in their copies. A store that fails tells nothing.
    fn knows(&self, (node, _): &Run) -> bool {
        *node == self.ledger.me.node || self.round_trips.answers(node)
    }
}

/// Whether this store may have had the heads of an absent node before it was opened, and has not got them again.
pub(super) fn may_have_forgotten(ledger: &Ledger<'_>, node: &NodeId) -> bool {
    ledger.moment.now < ledger.peers.started + LEASE + EXCLUSIVE_WAIT
        && ledger.peers.incarnation(node).is_none()
}
