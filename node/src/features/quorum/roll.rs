//! The list of voters, and the rule for its majority.

use serde::{Deserialize, Serialize};
use tidings_identity::NodeId;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Roll {
    pub(super) id: RollId,
    /// The oldest voter comes first.
    pub(super) voters: Vec<Voter>,
}

/// Names one roll. When two nodes meet, both keep the roll with the greater id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct RollId {
    /// Grows whenever a roll is founded in place of one that has lost its majority for good.
    pub(super) era: u64,
    /// The number of changes since the founding.
    pub(super) changes: u64,
    /// A random number, which tells apart the rolls of nodes that have founded at the same time.
    pub(super) founder: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Voter {
    /// Lower for a voter that has been in the cluster for longer.
    pub(super) seniority: u64,
    pub(super) node: NodeId,
    /// The random number of the node's stored vote. A node that has lost its disk is another voter.
    pub(super) store: u64,
}

impl Roll {
    /// Returns the roll that a majority of this one has chosen.
    pub(super) fn followed_by(&self, voters: Vec<Voter>) -> Self {
        let id = RollId {
            changes: self.id.changes.saturating_add(1),
            ..self.id
        };
        Self { id, voters }
    }

    pub(super) fn find(&self, node: &NodeId, store: u64) -> Option<&Voter> {
        let mut voters = self.voters.iter();
        voters.find(|voter| voter.node == *node && voter.store == store)
    }

    /// Whether the counted voters are more than half, or half with the oldest one. Any two majorities share a voter.
    pub(super) fn is_majority(&self, is_counted: impl Fn(&Voter) -> bool) -> bool {
        let count = self.voters.iter().filter(|voter| is_counted(voter)).count();
        let has_oldest = self.voters.first().is_some_and(is_counted);
        2 * count + usize::from(has_oldest) > self.voters.len()
    }
}

/// A larger cluster has its oldest nodes as voters, because each lease is renewed with every voter.
pub(super) const VOTERS_MAX: usize = 31;
