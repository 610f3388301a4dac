//! Keeps a node that has been away from running jobs again that others have finished meanwhile.
//!
//! After a start or a long absence, the scheduler hands out no jobs until the other holders of its
//! jobs have sent it their changes. It waits only briefly for holders that do not appear.

use std::time::Duration;

use tidings_identity::NodeId;

use super::Step;
use super::state::peers::GREETING_WAIT;
use crate::features::jobs::protocol::Replication;

impl Step<'_> {
    /// Begins to wait for all nodes that could have taken over jobs of this one.
    pub(super) fn catch_up(&mut self) {
        let catching_up = &mut self.scheduler.catching_up;
        if !catching_up.is_waiting() {
            catching_up.began = self.now;
        }
        for (holder, shared) in &self.tables.summary.holders {
            if shared.open_and_owned > 0 && holder.node != self.me.node {
                catching_up.awaited.entry(holder.node.clone()).or_default();
            }
        }
    }

    /// Asks and answers once this node has sent its own changes. A peer then hears of them before the
    /// question, so its answer also covers what they cause there.
    pub(super) fn follow_catching_up(&mut self) {
        let (catching_up, peers) = (&mut self.scheduler.catching_up, &mut self.scheduler.peers);
        let was_waiting = catching_up.is_waiting();
        let mut messages = Vec::new();
        for (node, peer) in peers.connected_mut() {
            if peer.store().is_none() {
                if peer.has_greeted {
                    catching_up.awaited.remove(node);
                }
            } else if peer.outbox.has_sent_all() {
                if let Some(is_asked @ false) = catching_up.awaited.get_mut(node) {
                    *is_asked = true;
                    messages.push((node.clone(), Replication::CatchUp));
                }
                if std::mem::take(&mut peer.awaits_catching_up) {
                    messages.push((node.clone(), Replication::CaughtUp));
                }
            }
        }
        let may_appear = self.now < catching_up.rejoined + GREETING_WAIT;
        let is_overdue = self.now >= catching_up.began + WAIT_MAX;
        let is_awaited = |node: &NodeId| !is_overdue && (may_appear || peers.is_connected(node));
        catching_up.awaited.retain(|node, _| is_awaited(node));
        if was_waiting && !catching_up.is_waiting() {
            self.wake_at(self.now);
        }
        for (node, message) in messages {
            self.send(&node, message);
        }
    }
}

/// The longest wait for a holder that is connected.
const WAIT_MAX: Duration = Duration::from_secs(60);
