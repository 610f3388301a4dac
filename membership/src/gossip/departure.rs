//! Tracks which peers have learnt that this node leaves.

use std::collections::BTreeSet;

use tidings_identity::NodeRun;

/// This node's announcement that it leaves.
#[derive(Debug)]
pub(super) struct Departure {
    /// The version of its state that has the announcement.
    version: u64,
    /// The peers whose digests have not listed that version yet.
    unconfirmed: BTreeSet<NodeRun>,
}

impl Departure {
    pub(super) fn new(version: u64, peers: impl Iterator<Item = NodeRun>) -> Self {
        let unconfirmed = peers.collect();
        Self {
            version,
            unconfirmed,
        }
    }

    /// Records the version of this node's state that a peer's digest lists.
    pub(super) fn confirm(&mut self, peer: &NodeRun, version: u64) {
        if version >= self.version {
            self.unconfirmed.remove(peer);
        }
    }

    /// Gives up on the peers that do not run, and returns the others that have not confirmed.
    pub(super) fn remaining(&mut self, is_running: impl Fn(&NodeRun) -> bool) -> Vec<NodeRun> {
        self.unconfirmed.retain(is_running);
        self.unconfirmed.iter().cloned().collect()
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.unconfirmed.is_empty()
    }
}
