//! The nodes that this node knows only through its peers, because they or this node started during a
//! partition.
//!
//! Such a node may have serial jobs, even if its former incarnation left cleanly. So rounds ask for its
//! heads, and it counts as absent until it has a channel or one hold has passed.

use std::collections::BTreeMap;

use tidings_identity::{Incarnation, NodeId};
use tokio::time::Instant;

use crate::features::jobs::scheduler::ledger::Ledger;

#[derive(Default)]
pub(super) struct Newcomers(BTreeMap<NodeId, Newcomer>);

struct Newcomer {
    incarnation: Incarnation,
    named_at: Instant,
}

impl Newcomers {
    /// Notes an incarnation that a peer has named. Returns whether it is news.
    pub(super) fn add(
        &mut self,
        ledger: &Ledger<'_>,
        node: &NodeId,
        incarnation: Incarnation,
    ) -> bool {
        let known = self.incarnation(node).max(ledger.peers.incarnation(node));
        let is_new = known < Some(incarnation) && self.0.len() < COUNT_MAX;
        if is_new {
            let named_at = ledger.moment.now;
            self.0.insert(
                node.clone(),
                Newcomer {
                    incarnation,
                    named_at,
                },
            );
        }
        is_new
    }

    /// Forgets a node that has got a channel, unless that leads to an earlier incarnation.
    pub(super) fn remove(&mut self, node: &NodeId, met: Incarnation) {
        self.0
            .retain(|name, newcomer| name != node || newcomer.incarnation > met);
    }

    pub(super) fn expire(&mut self, ledger: &Ledger<'_>) {
        self.0
            .retain(|_, newcomer| ledger.moment.now < newcomer.named_at + ledger.peers.hold);
    }

    pub(super) fn incarnation(&self, node: &NodeId) -> Option<Incarnation> {
        Some(self.0.get(node)?.incarnation)
    }

    pub(super) fn has(&self, node: &NodeId) -> bool {
        self.0.contains_key(node)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &NodeId> {
        self.0.keys()
    }
}

/// Only a faulty peer names more.
pub(super) const COUNT_MAX: usize = 4_096;
