use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId, NodeRun};
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::Instant;

use crate::limits::ReachedLimits;
use crate::stats::Stats;

/// State that the gossip task shares with the handles of a membership.
#[derive(Debug, Default)]
pub(crate) struct GossipShared {
    /// The counters. Whatever the view shows stays 0 here.
    pub(crate) stats: Mutex<Stats>,
    pub(crate) limits: ReachedLimits,
    /// The version of this node's gossip state.
    pub(crate) version: AtomicU64,
    /// The last complete checkpoint of this node, unless it was dropped.
    pub(crate) checkpoint: watch::Sender<Option<Written>>,
    /// This node's certificate was renewed.
    pub(crate) renewed: Notify,
    /// This node should announce that it leaves.
    pub(crate) leaving: Notify,
    /// Set once every peer has confirmed the announcement.
    pub(crate) has_left: SetOnce<()>,
    /// A later incarnation of this node that has ended.
    pub(crate) outdated_by: watch::Sender<Option<Incarnation>>,
    /// The reason why gossip has failed for good.
    pub(crate) failure: SetOnce<String>,
    /// The incarnation of each peer that sent a message last, and when.
    heard: Mutex<BTreeMap<NodeId, (NodeRun, Instant)>>,
}

/// A checkpoint in this node's gossip state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) last_change: u64,
    /// A version of the state that contains the checkpoint.
    pub(crate) version: u64,
}

impl GossipShared {
    /// Records a message that came directly from this incarnation of a peer. Returns whether it is
    /// the first one.
    pub(super) fn set_heard(&self, from: &NodeRun, now: Instant) -> bool {
        let mut heard = self.heard.lock();
        if heard.len() >= HEARD_MAX && !heard.contains_key(&from.node) {
            heard.retain(|_, (_, at)| now.duration_since(*at) < HEARD_FOR);
        }
        let before = heard.insert(from.node.clone(), (from.clone(), now));
        before.is_none_or(|(before, _)| before != *from)
    }

    /// Returns when this incarnation of a peer last sent a message.
    pub(super) fn heard_at(&self, peer: &NodeRun) -> Option<Instant> {
        let heard = self.heard.lock();
        let (run, at) = heard.get(&peer.node)?;
        (run == peer).then_some(*at)
    }

    pub(super) fn forget_heard(&self, name: &NodeId) {
        self.heard.lock().remove(name);
    }

    /// Returns the incarnation of each peer that sent a message last, and when.
    pub(crate) fn heard(&self) -> BTreeMap<NodeId, (NodeRun, Instant)> {
        self.heard.lock().clone()
    }
}

/// Above this number of peers, those that were silent for `HEARD_FOR` are forgotten.
const HEARD_MAX: usize = 4_096;
const HEARD_FOR: Duration = Duration::from_secs(60);
