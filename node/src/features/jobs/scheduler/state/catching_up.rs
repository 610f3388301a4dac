use std::collections::BTreeMap;

use tidings_identity::NodeId;
use tokio::time::Instant;

/// The wait for the changes that other holders have made while this node was away.
pub(crate) struct CatchingUp {
    /// The nodes whose changes are awaited, and whether they have been asked.
    pub(crate) awaited: BTreeMap<NodeId, bool>,
    pub(crate) began: Instant,
    /// When this node last started, or found a peer after it had been alone.
    pub(crate) rejoined: Instant,
}

impl CatchingUp {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            awaited: BTreeMap::new(),
            began: now,
            rejoined: now,
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(crate) fn rejoin(&mut self, now: Instant) {
        self.rejoined = now;
    }

    pub(crate) fn ask_again(&mut self, node: &NodeId) {
        if let Some(is_asked) = self.awaited.get_mut(node) {
            *is_asked = false;
        }
    }

    pub(crate) fn finish(&mut self, node: &NodeId) {
        if self.awaited.get(node) == Some(&true) {
            self.awaited.remove(node);
        }
    }
}
