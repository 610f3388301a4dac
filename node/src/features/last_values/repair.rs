//! Anti-entropy: brings a node the last values that it has missed.
//!
//! A node that has values offers their checksum to a peer that is new or has lost frames, and to all
//! when a node has died. In between it offers it to one peer after the other. A peer with another
//! checksum lists the ids that it has, and pulls the rest. Nodes without values send nothing.
//!
//! A node that starts pulls without an offer, and one that leaves waits until a peer has pulled.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId, NodeRun};
use tidings_transport::{Answering, Transport};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::map::LastValueMap;
use super::value::{Value, micros};
use crate::core::questions::node_questions::ASK_AGAIN;
use crate::core::questions::{Body, NotYet, Yes};

/// One of the maps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MapKind {
    Kept,
    Schemas,
    History,
}

impl MapKind {
    pub(crate) const ALL: [Self; 3] = [Self::Kept, Self::Schemas, Self::History];
}

/// The checksum of one map of a node. The peer replies `Yes` at once, and pulls if its own differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) kind: MapKind,
    checksum: u64,
    /// Whether the peer has probably missed something. Otherwise, recent values may still be on a lane.
    is_urgent: bool,
}

/// Asks for the values with ids from `first` to `last`, except the `known` ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pull {
    pub(crate) kind: MapKind,
    first: u64,
    pub(crate) last: u64,
    /// In ascending order.
    known: Vec<u64>,
    with_recent: bool,
}

/// An offer to which the peer replies after its pull: `Yes` if that is complete, or else `NotYet`.
#[derive(Serialize, Deserialize)]
pub(crate) struct HandOver(pub(crate) Offer);

/// The reply to a pull.
#[derive(Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) values: Vec<Value>,
    /// The id at which more values follow.
    pub(crate) next: Option<u64>,
}

impl Body for Offer {
    const KIND: u8 = 5;
}

impl Body for Pull {
    const KIND: u8 = 6;
}

impl Body for HandOver {
    const KIND: u8 = 7;
}

impl Body for Page {
    const KIND: u8 = 8;
}

/// The offers that wait for their pull: at most one for each peer and map.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    waiting: Mutex<VecDeque<PeerOffer>>,
    added: Notify,
}

/// The offer of an incarnation of a peer.
#[derive(Debug)]
pub(crate) struct PeerOffer {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) offer: Offer,
    /// Set if the peer waits for the end of the pull.
    pub(crate) answering: Option<Answering>,
}

impl Offers {
    /// Queues an offer, in place of the peer's earlier one.
    pub(crate) fn add(&self, mut new: PeerOffer) {
        let mut waiting = self.waiting.lock();
        let is_same = |earlier: &&mut PeerOffer| {
            earlier.node == new.node && earlier.offer.kind == new.offer.kind
        };
        match waiting.iter_mut().find(is_same) {
            Some(earlier) => {
                new.offer.is_urgent |= earlier.offer.is_urgent;
                new.answering = new.answering.or(earlier.answering.take());
                *earlier = new;
            }
            None => waiting.push_back(new),
        }
        self.added.notify_one();
    }

    pub(crate) async fn next(&self) -> PeerOffer {
        loop {
            if let Some(next) = self.waiting.lock().pop_front() {
                return next;
            }
            self.added.notified().await;
        }
    }
}

impl Offer {
    /// Returns the offer for a map, unless it is empty.
    pub(crate) fn of(kind: MapKind, map: &LastValueMap, is_urgent: bool) -> Option<Self> {
        (!map.is_empty()).then_some(Self {
            kind,
            checksum: map.checksum(),
            is_urgent,
        })
    }

    /// Returns an offer whose checksum differs from this map's, which forces a pull.
    pub(crate) fn unknown(kind: MapKind, map: &LastValueMap) -> Self {
        Self {
            kind,
            checksum: !map.checksum(),
            is_urgent: true,
        }
    }

    /// Returns the next pull for this node's map, from this id on; none if the maps are the same.
    pub(crate) fn pull(self, map: &LastValueMap, first: u64) -> Option<Pull> {
        if map.checksum() == self.checksum {
            return None;
        }
        let known: Vec<_> = map.ids_from(first).take(KNOWN_MAX).collect();
        Some(Pull {
            kind: self.kind,
            first,
            last: known.get(KNOWN_MAX - 1).copied().unwrap_or(u64::MAX),
            known,
            with_recent: self.is_urgent,
        })
    }
}

impl Pull {
    /// Returns some of the values that the peer lacks.
    pub(crate) fn answer(&self, map: &LastValueMap, now: u64) -> Page {
        let stored_by = match self.with_recent {
            true => u64::MAX,
            false => now.saturating_sub(micros(RECENT)),
        };
        let (values, next) = map.page(self.first..=self.last, &self.known, stored_by);
        Page { values, next }
    }
}

/// Waits until a peer has pulled all values of a map. Returns false if the peer does not know the map, and none if the
/// peer cannot be asked.
pub(crate) async fn hand_over_map(
    map: &RwLock<LastValueMap>,
    kind: MapKind,
    transport: &Transport,
    peer: &NodeRun,
) -> Option<bool> {
    let offer = || Offer::of(kind, &map.read(), true);
    while let Some(offer) = offer() {
        let reply = transport.ask(&peer.node, peer.incarnation, HandOver(offer).encode());
        let reply = reply.await.ok()?;
        if NotYet::decode(&reply).is_none() {
            return Some(Yes::decode(&reply).is_some());
        }
        sleep(ASK_AGAIN).await;
    }
    Some(true)
}

/// A value of this age has usually left every lane.
const RECENT: Duration = Duration::from_secs(2);
/// The ids that fit into a question.
const KNOWN_MAX: usize = 1_500;
