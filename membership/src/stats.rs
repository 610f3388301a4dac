use std::time::Duration;

use tokio::time::Instant;

use crate::fault::Faults;

/// Counters since the start of membership, and its current state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Gossip messages that the links accepted.
    pub messages_out: u64,
    /// Bytes of gossip messages that the links accepted.
    pub bytes_out: u64,
    /// Gossip messages received from peers.
    pub messages_in: u64,
    /// Bytes of gossip messages received from peers.
    pub bytes_in: u64,
    /// Gossip messages that the links dropped at once.
    pub messages_dropped: u64,
    /// Faults in gossip messages from peers. The message, or the faulty part of it, was dropped.
    pub faults: Faults,
    /// Malformed values in the gossip of peers. The last valid value was kept.
    pub values_malformed: u64,
    /// Updates that this node sent to its peers without waiting for a gossip round.
    pub eager_rounds: u64,
    /// Live nodes, including this one.
    pub nodes_live: usize,
    /// Known nodes that are not live.
    pub nodes_gone: usize,
    /// Memberships on this node.
    pub memberships_local: usize,
    /// Memberships in the whole cluster.
    pub memberships: usize,
    /// The last pause of this node that was long enough to make its peers suspect it.
    pub last_pause: Option<Pause>,
}

/// A time in which a node was suspended or got no processor time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pause {
    /// How long the pause lasted.
    pub length: Duration,
    /// When the node ran again.
    pub ended_at: Instant,
}
