//! Remembers and logs the limits that have kept subscriptions or nodes out of a view.

use derive_more::Display;
use strum::{VariantArray, VariantNames};
use tidings_bounds::RecentCases;
use tidings_identity::NodeId;
use tracing::warn;

/// A limit of membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, VariantArray, VariantNames)]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum Limit {
    /// The size of a node's own memberships.
    Memberships,
    /// The size of the memberships of all its peers.
    PeerMemberships,
    /// The size of the memberships that gossip can carry for a node.
    Checkpoint,
    /// The number of its peers' gossip states, or the memory for them.
    GossipStates,
}

/// A limit that was reached within the last minutes. It displays as the consequence and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{}: {}", self.problem(), self.remedy())]
#[non_exhaustive]
pub struct ReachedLimit {
    /// The limit.
    pub limit: Limit,
    /// The peer that has reached the limit, and has therefore refused something of this node. `None` if
    /// this node itself has reached it.
    pub refused_by: Option<NodeId>,
    /// The last peer for which this node had no room, if the limit concerns peers.
    pub refused: Option<NodeId>,
}

/// The latest case of each limit on this node, and on any of its peers.
#[derive(Debug, Default)]
pub(crate) struct ReachedLimits(RecentCases<(Limit, bool), ReachedLimit>);

impl Limit {
    /// All limits.
    pub const ALL: [Self; 4] = *<Self as VariantArray>::VARIANTS.as_array().unwrap();

    /// Returns the name that metrics use.
    pub const fn name(self) -> &'static str {
        <Self as VariantNames>::VARIANTS[self as usize]
    }
}

impl ReachedLimit {
    /// Says what has happened.
    pub fn problem(&self) -> String {
        let [full, other] = [&self.refused_by, &self.refused].map(|node| {
            node.as_ref()
                .map_or("this node".to_owned(), |node| format!("node {node}"))
        });
        match self.limit {
            Limit::Memberships => {
                format!("{full} has refused subscriptions because it has too many")
            }
            Limit::PeerMemberships => format!(
                "{full} has no room for the subscriptions of {other}, and sends no messages to those that it lacks"
            ),
            Limit::Checkpoint => format!(
                "the subscriptions of {full} do not fit into gossip, so nodes without a link to it \
                 lack some or all of them"
            ),
            Limit::GossipStates => format!(
                "{full} has no room for the gossip state of {other}, and may not know that node or its latest changes"
            ),
        }
    }

    /// Says what to do.
    pub fn remedy(&self) -> &'static str {
        match self.limit {
            Limit::Memberships => {
                "raise gossip.memberships_bytes_max, or move clients to other nodes"
            }
            Limit::PeerMemberships => "raise gossip.peer_memberships_bytes_max on all nodes",
            Limit::Checkpoint => "repair missing links, or move clients to other nodes",
            Limit::GossipStates => "remove topic descriptions, or run no more than 5,000 nodes",
        }
    }
}

impl ReachedLimits {
    /// Records that this node has reached a limit, and has therefore refused something of a `peer`, if any.
    pub(crate) fn reach(&self, limit: Limit, peer: Option<&NodeId>) {
        self.record(ReachedLimit {
            limit,
            refused_by: None,
            refused: peer.cloned(),
        });
    }

    /// Records that a peer has refused something of this node because of a limit.
    pub(crate) fn refused_by(&self, limit: Limit, peer: &NodeId) {
        self.record(ReachedLimit {
            limit,
            refused_by: Some(peer.clone()),
            refused: None,
        });
    }

    pub(crate) fn recent(&self) -> Vec<ReachedLimit> {
        self.0.all()
    }

    fn record(&self, reached: ReachedLimit) {
        let kind = (reached.limit, reached.refused_by.is_some());
        if let Some(reached) = self.0.record(kind, reached) {
            warn!(limit = reached.limit.name(), "{reached}");
        }
    }
}
