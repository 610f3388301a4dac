//! The goals that a leaving node has for each of its jobs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::super::status::Status;

/// The goals of a hand-over, the most urgent one first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Goal {
    /// A staying holder confirms that it has the job. An owner that does not stay may have named the
    /// holder, but never sent the copy.
    Verified,
    /// The job has a staying holder.
    OneCopy,
    /// An unfinished job has all its copies on staying nodes.
    AllCopies,
    /// An unfinished job of this node has a new owner, and so does not wait for a takeover.
    NewOwner,
}

/// The stores that matter to a leaving node.
#[derive(PartialEq)]
pub(crate) struct Stores {
    pub(crate) mine: u64,
    /// The stores that stay, and whether each takes copies.
    pub(crate) staying: BTreeMap<u64, bool>,
}

/// The stores that have a job. Most jobs share a few placements, so a node can count those that lack a
/// copy without reading them.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Placement {
    pub(crate) is_open: bool,
    pub(crate) copies: u8,
    pub(crate) owner: u64,
    pub(crate) holders: Vec<u64>,
}

impl Placement {
    pub(crate) fn of(status: &Status, copies: u8) -> Self {
        Self {
            is_open: !status.state.has_ended(),
            copies,
            owner: status.owner.store,
            holders: status.holders.iter().map(|holder| holder.store).collect(),
        }
    }
}

impl Goal {
    pub(crate) const ALL: [Self; 4] = [
        Self::Verified,
        Self::OneCopy,
        Self::AllCopies,
        Self::NewOwner,
    ];
}

impl Stores {
    /// Returns the staying holders of a job.
    pub(crate) fn holders(&self, placed: &Placement) -> impl Iterator<Item = u64> {
        placed
            .holders
            .iter()
            .copied()
            .filter(|store| self.staying.contains_key(store))
    }

    /// Whether a job misses a goal that it can reach.
    pub(crate) fn misses(&self, goal: Goal, placed: &Placement) -> bool {
        let holding = self.holders(placed).count();
        let is_mine = placed.owner == self.mine;
        let can_copy = || {
            self.staying
                .iter()
                .any(|(store, takes)| *takes && !placed.holders.contains(store))
        };
        match goal {
            Goal::Verified => holding > 0 && !is_mine && !self.staying.contains_key(&placed.owner),
            Goal::OneCopy => holding == 0 && can_copy(),
            Goal::AllCopies => {
                placed.is_open && holding < placed.copies.min(2).into() && can_copy()
            }
            Goal::NewOwner => placed.is_open && is_mine && holding > 0,
        }
    }
}
