//! Gossips heartbeats in every interval on a bare [`Pipe`](crate::Pipe), which acknowledges no probe.
//!
//! Heartbeats are only evidence, and [`Health`](crate::health::Health) still decides. With links they do
//! not count, because one may arrive long after its node has died.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::seq::IteratorRandom;
use rand::{Rng, RngExt};
use tidings_identity::NodeRun;
use tokio::time::Instant;

use crate::config::Config;
use crate::peers::Peers;
use crate::peers::peer::ObservedNode;

#[derive(Debug)]
pub(super) struct HeartbeatGossip {
    interval: Duration,
    /// The nodes in gossip. Empty while heartbeats are not gossiped.
    nodes: BTreeMap<NodeRun, Signs>,
}

/// The signs of life of one node.
#[derive(Debug, Default)]
struct Signs {
    heartbeat: u64,
    last_at: Option<Instant>,
    /// Whether the last sign shows that the node was running then. A single heartbeat may be of any age.
    is_fresh: bool,
}

impl HeartbeatGossip {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            interval: config.interval.get(),
            nodes: BTreeMap::new(),
        }
    }

    /// Records the heartbeats of these nodes, and forgets all other nodes.
    pub(super) fn observe(&mut self, nodes: &[ObservedNode], now: Instant) {
        let mut known = std::mem::take(&mut self.nodes);
        for node in nodes {
            let mut signs = known.remove(&node.run).unwrap_or_default();
            if signs.heartbeat > 0 && node.heartbeat > signs.heartbeat {
                signs.is_fresh = self.next_due(&signs).is_some_and(|due| now <= due);
                signs.last_at = Some(now);
            }
            signs.heartbeat = signs.heartbeat.max(node.heartbeat);
            self.nodes.insert(node.run.clone(), signs);
        }
    }

    /// Records that a node itself has sent something at this time.
    pub(super) fn heard(&mut self, run: &NodeRun, at: Instant) {
        if let Some(signs) = self.nodes.get_mut(run) {
            signs.is_fresh |= signs.last_at <= Some(at + self.interval);
            signs.last_at = signs.last_at.max(Some(at));
        }
    }

    /// Returns whether a node that is down should come up.
    pub(super) fn shows_life(&self, run: &NodeRun, now: Instant) -> bool {
        let signs = self.nodes.get(run).filter(|signs| signs.is_fresh);
        signs.and_then(|signs| self.next_due(signs)) >= Some(now)
    }

    /// Returns the time from which on a node owes its next sign of life.
    pub(super) fn silent_from(&self, run: &NodeRun) -> Option<Instant> {
        self.next_due(self.nodes.get(run)?)
    }

    /// Returns the peers that get a digest in this interval: a few live ones, and now and then one that is down.
    pub(super) fn partners(peers: &Peers, rng: &mut impl Rng) -> Vec<NodeRun> {
        let lost = || peers.lost().map(|peer| peer.run.clone());
        let lost_wanted = match peers.book.live().count() {
            0 => PARTNERS,
            live => usize::from(rng.random_range(0..=live) < lost().count()),
        };
        let mut partners = peers.book.sample_live(PARTNERS, rng);
        partners.extend(lost().sample(rng, lost_wanted));
        partners
    }

    fn next_due(&self, signs: &Signs) -> Option<Instant> {
        Some(signs.last_at? + 2 * self.interval)
    }
}

const PARTNERS: usize = 3;
