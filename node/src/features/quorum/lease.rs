//! Decides from the voters' last confirmations whether this node may do exclusive work.
//!
//! A node may *continue* its exclusive work for [`LEASE`] after a majority has confirmed it. To *begin* work, it needs
//! fresher confirmations, and must be able to ask every other lessee, or a witness of it, what that lessee is doing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::lessees::{LEASE, Lessee, Run, Work};
use super::roll::Roll;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    /// Whether the node has no links, and so needs nobody's consent.
    is_alone: bool,
    /// When this node sent the last request that a majority has confirmed.
    confirmed_at: Option<Instant>,
    pub(super) terms: LeaseTerms,
    /// The last confirmation of each voter under these terms.
    confirmations: BTreeMap<NodeId, Confirmation>,
}

/// The circumstances in which a node has asked. Confirmations count only together with others for the same terms.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct LeaseTerms {
    pub(super) roll: Option<Roll>,
    /// The live nodes with links, and this node itself, in their order.
    pub(super) nodes: Vec<Run>,
    pub(super) work: Work,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Confirmation {
    asked_at: Instant,
    /// The voter's records of the lessees that are not among the nodes of the terms.
    absent: Vec<Lessee>,
    /// Whether the voter would still know of this node's lease after a restart.
    is_stored: bool,
}

/// The reason for which a node may not begin exclusive work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    NoMajority,
    /// The feature does not reach all live nodes that have links.
    UnaskedNode,
    /// A node that this one does not reach may begin work too.
    UnreachableRival,
    /// An absent node may be working until this time, and no reachable voter knows on what.
    UnknownWork(Instant),
}

/// A feature that wants to begin exclusive work.
pub(crate) trait Applicant {
    fn work(&self) -> Work;

    /// Returns how long its work may go on after the lease has ended.
    fn overrun(&self) -> Duration;

    /// Whether the feature asks this node before it begins any work.
    fn asks(&self, run: &Run) -> bool;

    /// Whether this voter would tell the feature what it has seen of an absent node's work.
    fn hears_from(&self, _voter: &NodeId, _absent: &NodeId) -> bool {
        true
    }

    /// Whether the feature knows the work of an absent incarnation from other sources.
    fn knows(&self, _absent: &Run) -> bool {
        false
    }
}

impl Lease {
    pub(crate) fn alone() -> Self {
        Self {
            is_alone: true,
            ..Self::default()
        }
    }

    /// Returns when a majority has last confirmed this node.
    pub(crate) fn confirmed_at(&self, now: Instant) -> Option<Instant> {
        self.is_alone.then_some(now).or(self.confirmed_at)
    }

    /// Returns until when this node may continue its work, unless the lease is renewed.
    pub(crate) fn end(&self, now: Instant) -> Instant {
        self.confirmed_at(now).map_or(now, |at| at + LEASE)
    }

    pub(super) fn set_terms(&mut self, terms: LeaseTerms) {
        self.terms = terms;
        self.confirmations.clear();
    }

    /// Records that a voter has confirmed a request under the present terms.
    pub(super) fn confirm(
        &mut self,
        voter: &NodeId,
        asked_at: Instant,
        mut absent: Vec<Lessee>,
        is_stored: bool,
    ) {
        let is_present = |run: &Run| self.terms.nodes.binary_search(run).is_ok();
        absent.retain(|lessee| !lessee.run.as_ref().is_some_and(is_present));
        let confirmation = Confirmation {
            asked_at,
            absent,
            is_stored,
        };
        self.confirmations.insert(voter.clone(), confirmation);
        let times = self.confirmations.values().map(|other| other.asked_at);
        let confirmed = times.filter(|at| self.has_majority(|other| other.asked_at >= *at));
        self.confirmed_at = confirmed.max().max(self.confirmed_at);
    }

    /// Checks that the node may continue work which it has taken over, and which no rival can have begun meanwhile.
    pub(crate) fn may_take_over(
        &self,
        applicant: &impl Applicant,
        now: Instant,
    ) -> Result<(), Obstacle> {
        if self.is_alone {
            return Ok(());
        }
        let is_covered = self.terms.work.includes(applicant.work());
        if !is_covered || !self.is_on_record(|confirmation| confirmation.is_fresh(now)) {
            return Err(Obstacle::NoMajority);
        }
        // The voters are witnesses of this node's work only because the feature tells each of them.
        match self.terms.nodes.iter().all(|run| applicant.asks(run)) {
            true => Ok(()),
            false => Err(Obstacle::UnaskedNode),
        }
    }

    /// Checks that the node may begin work which none of the nodes that it asks knows of.
    pub(crate) fn may_begin(
        &self,
        applicant: &impl Applicant,
        now: Instant,
    ) -> Result<(), Obstacle> {
        self.may_take_over(applicant, now)?;
        let objection = |confirmation: &Confirmation| {
            let mut rivals = confirmation.rivals(applicant);
            rivals.find_map(|rival| match rival.age {
                age if age < FRESH => Some(Obstacle::UnreachableRival),
                _ if self.is_witnessed(rival, applicant) => None,
                age => Some(Obstacle::UnknownWork(
                    confirmation.asked_at + (LEASE + applicant.overrun() - age),
                )),
            })
        };
        // Each lease of a rival is in the records of some voter of any majority.
        if self.has_majority(|confirmation| {
            confirmation.is_fresh(now) && objection(confirmation).is_none()
        }) {
            return Ok(());
        }
        let mut objections = self.confirmations.values().filter_map(objection);
        objections.next().map_or(Ok(()), Err)
    }

    /// Returns the absent nodes that may still be working.
    pub(crate) fn absent(&self, applicant: &impl Applicant) -> BTreeSet<NodeId> {
        let confirmations = self.confirmations.values();
        let rivals = confirmations.flat_map(|confirmation| confirmation.rivals(applicant));
        rivals
            .filter_map(|rival| Some(rival.run.as_ref()?.0.clone()))
            .collect()
    }

    /// Whether a voter has got this request of a lessee itself, or a later one.
    fn is_witnessed(&self, lessee: &Lessee, applicant: &impl Applicant) -> bool {
        let Some((node, _)) = &lessee.run else {
            return false;
        };
        self.confirmations.iter().any(|(voter, confirmation)| {
            let mut records = confirmation.absent.iter();
            records.any(|seen| {
                seen.run == lessee.run && seen.is_witnessed && seen.number >= lessee.number
            }) && applicant.hears_from(voter, node)
        })
    }

    /// Whether a majority confirms the lease, but too few of them can store it, and other voters are missing.
    pub(super) fn lacks_disks(&self) -> bool {
        self.has_majority(|_| true) && !self.is_on_record(|_| true)
    }

    /// Whether every majority knows of this node's lease, even if some of its voters restart. If too many disks are
    /// sick for that, it is enough that this node reaches the nodes of all voters, and so tells each of them.
    fn is_on_record(&self, is_counted: impl Fn(&Confirmation) -> bool) -> bool {
        let mut voters = self.terms.roll.iter().flat_map(|roll| &roll.voters);
        let is_reached = |node: &NodeId| self.terms.nodes.iter().any(|run| run.0 == *node);
        self.has_majority(|confirmation| is_counted(confirmation) && confirmation.is_stored)
            || self.has_majority(&is_counted) && voters.all(|voter| is_reached(&voter.node))
    }

    fn has_majority(&self, is_counted: impl Fn(&Confirmation) -> bool) -> bool {
        self.terms.roll.as_ref().is_some_and(|roll| {
            roll.is_majority(|voter| self.confirmations.get(&voter.node).is_some_and(&is_counted))
        })
    }
}

impl Confirmation {
    fn is_fresh(&self, now: Instant) -> bool {
        now < self.asked_at + FRESH
    }

    /// Returns the absent lessees that may have been working when the voter answered. They may have renewed their
    /// leases since, so their ages do not grow here.
    fn rivals(&self, applicant: &impl Applicant) -> impl Iterator<Item = &Lessee> {
        self.absent.iter().filter(|lessee| {
            lessee.work.includes(applicant.work())
                && lessee.age < LEASE + applicant.overrun()
                && !lessee.run.as_ref().is_some_and(|run| applicant.knows(run))
        })
    }
}

/// A node may begin work for this long after a request that a majority has confirmed.
pub(crate) const FRESH: Duration = Duration::from_secs(2);
