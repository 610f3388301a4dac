use std::collections::BTreeMap;
use std::net::SocketAddr;

use tidings_identity::{Incarnation, NodeId};

use super::effect::Effect;
use super::pair::Pair;
use crate::{CloseCode, LinkNumber};

/// The mesh's record of a peer.
#[derive(Debug)]
pub(super) struct PeerRecord<C> {
    pub(super) pair: Pair<C>,
    pub(super) desired: Option<DesiredPeer>,
    /// The incarnation of the peer for which frames are queued.
    pub(super) incarnation: Option<Incarnation>,
}

/// The incarnation of a peer to which the node keeps a link.
#[derive(Debug, Clone, Copy)]
pub(super) struct DesiredPeer {
    pub(super) incarnation: Incarnation,
    pub(super) addr: SocketAddr,
}

impl<C: Copy + Eq> PeerRecord<C> {
    /// Returns the incarnation to which the node keeps a link.
    pub(super) fn desired_run(&self) -> Option<Incarnation> {
        self.desired.map(|desired| desired.incarnation)
    }

    /// Returns whether the peer is kept or has a link.
    pub(super) fn is_present(&self) -> bool {
        self.desired.is_some() || self.link().is_some()
    }

    pub(super) fn link(&self) -> Option<C> {
        self.pair
            .slot()
            .filter(|slot| slot.up)
            .map(|slot| slot.connection)
    }

    pub(super) fn evict(&mut self, code: CloseCode) -> Option<Effect<C>> {
        let connection = self.pair.evict()?;
        Some(Effect::Close(connection, code))
    }

    /// Sets the incarnation of the peer for which frames are queued from now on.
    pub(super) fn expect_run(
        &mut self,
        peer: &NodeId,
        incarnation: Incarnation,
    ) -> Option<Effect<C>> {
        let before = self.incarnation.replace(incarnation)?;
        (before != incarnation).then(|| Effect::RestartLanes(peer.clone()))
    }
}

/// The data from which this node derives the numbers of its links.
#[derive(Debug)]
pub(super) struct Numbering {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    /// The highest number that this node has given out in a pair whose record it has dropped. New pairs
    /// continue from there, because that peer may still know the number.
    pub(super) dropped: LinkNumber,
}

/// Returns the record of a peer, and creates it if there is none. The node with the smaller name
/// numbers the links of a pair.
pub(super) fn peer_record<'a, C: Copy + Eq>(
    peers: &'a mut BTreeMap<NodeId, PeerRecord<C>>,
    numbering: &Numbering,
    peer: &NodeId,
) -> &'a mut PeerRecord<C> {
    peers.entry(peer.clone()).or_insert_with(|| {
        let arbiter = (numbering.node < *peer).then_some(numbering.incarnation);
        let mut pair = Pair::new(arbiter);
        if arbiter.is_some() {
            pair.latest = numbering.dropped;
        }
        PeerRecord {
            pair,
            desired: None,
            incarnation: None,
        }
    })
}
