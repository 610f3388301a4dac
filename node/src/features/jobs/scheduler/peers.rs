//! The scheduler's knowledge of other nodes: which are connected, which stores they have, and which
//! have been absent for long enough to count as gone.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::{Incarnation, NodeId};
use tokio::time::Instant;

use crate::core::questions::encode;
use crate::features::jobs::id::fingerprint;
use crate::features::jobs::placement::Presence;
use crate::features::jobs::protocol::Greeting;
use crate::features::jobs::status::Holder;
use crate::features::resume_key::EXCLUSIVE_WAIT;

/// The connected peers, and those that have disconnected recently.
pub(super) struct Peers {
    this_node: NodeId,
    by_name: BTreeMap<NodeId, Peer>,
    pub(super) hold: Duration,
    pub(super) started: Instant,
    /// Whether this node has no time left to wait for a peer that may have a disk.
    pub(super) is_closing: bool,
}

struct Peer {
    incarnation: Incarnation,
    /// None while the node is connected.
    disconnected: Option<Instant>,
    /// The node's store, or since when it has had none that this node knows of.
    store: Result<Greeting, Instant>,
    has_greeted: bool,
    is_leaving: bool,
    has_left: bool,
    /// Whether a closing node has stopped waiting for the peer's answer.
    is_silent: bool,
    /// How much the node is preferred for copies. Nodes differ in this, so copies spread.
    preference: u128,
}

impl Peer {
    fn stays(&self) -> bool {
        !self.is_leaving && !self.is_silent
    }
}

impl Peers {
    pub(super) fn new(this_node: NodeId, hold: Duration, started: Instant) -> Self {
        Self {
            this_node,
            by_name: BTreeMap::new(),
            hold,
            started,
            is_closing: false,
        }
    }

    pub(super) fn connect(&mut self, node: &NodeId, now: Instant) {
        let former = self
            .by_name
            .get(node)
            .filter(|peer| peer.disconnected.is_none());
        let peer = Peer {
            incarnation: Incarnation::default(),
            disconnected: None,
            store: Err(former.and_then(|peer| peer.store.err()).unwrap_or(now)),
            has_greeted: false,
            is_leaving: false,
            has_left: false,
            is_silent: false,
            preference: fingerprint(&encode(&(&self.this_node, node))),
        };
        self.by_name.insert(node.clone(), peer);
    }

    pub(super) fn disconnect(&mut self, node: &NodeId, has_left: bool, now: Instant) {
        self.set_store(node, None, now);
        if let Some(peer) = self.by_name.get_mut(node) {
            peer.disconnected.get_or_insert(now);
            peer.is_leaving |= has_left;
            peer.has_left |= has_left;
        }
        let memory = self.hold.max(EXCLUSIVE_WAIT);
        self.by_name
            .retain(|_, peer| peer.disconnected.is_none_or(|since| now < since + memory));
    }

    pub(super) fn set_store(&mut self, node: &NodeId, greeting: Option<Greeting>, now: Instant) {
        if let Some(peer) = self.by_name.get_mut(node) {
            peer.has_greeted = true;
            peer.store = greeting.ok_or(peer.store.err().unwrap_or(now));
        }
    }

    pub(super) fn set_leaving(&mut self, node: &NodeId) {
        if let Some(peer) = self.by_name.get_mut(node) {
            peer.is_leaving = true;
        }
    }

    pub(super) fn set_run(&mut self, node: &NodeId, incarnation: Incarnation) {
        if let Some(peer) = self.by_name.get_mut(node) {
            peer.incarnation = incarnation;
        }
    }

    pub(super) fn set_silent(&mut self, node: &NodeId, is_silent: bool) {
        if let Some(peer) = self.by_name.get_mut(node) {
            peer.is_silent = is_silent;
        }
    }

    pub(super) fn set_full(&mut self, node: &NodeId) {
        if let Some(Peer {
            store: Ok(greeting),
            ..
        }) = self.by_name.get_mut(node)
        {
            greeting.takes_copies = false;
        }
    }

    pub(super) fn known(&self) -> impl Iterator<Item = &NodeId> {
        self.by_name.keys()
    }

    pub(super) fn connected(&self) -> impl Iterator<Item = &NodeId> {
        let peers = self.by_name.iter();
        peers.filter_map(|(node, peer)| peer.disconnected.is_none().then_some(node))
    }

    pub(super) fn is_connected(&self, node: &NodeId) -> bool {
        self.by_name
            .get(node)
            .is_some_and(|peer| peer.disconnected.is_none())
    }

    /// Returns the connected peers, and those that have become unreachable since this time.
    pub(super) fn connected_since(&self, since: Option<Instant>) -> impl Iterator<Item = &NodeId> {
        self.by_name.iter().filter_map(move |(node, peer)| {
            let may_return = !peer.is_leaving && peer.disconnected >= since;
            (peer.disconnected.is_none() || may_return).then_some(node)
        })
    }

    /// Returns the last incarnation of a known peer that has had a channel.
    pub(super) fn incarnation(&self, node: &NodeId) -> Option<Incarnation> {
        Some(self.by_name.get(node)?.incarnation)
    }

    pub(super) fn has_greeted(&self, node: &NodeId) -> bool {
        self.by_name.get(node).is_some_and(|peer| peer.has_greeted)
    }

    pub(super) fn is_within_first_hold(&self, now: Instant) -> bool {
        now < self.started + self.hold
    }

    /// Whether the node is absent without having left, and still has time to appear.
    pub(super) fn is_awaited(&self, node: &NodeId, now: Instant) -> bool {
        let is_absent = |peer: &Peer| peer.disconnected.is_some() && !peer.is_leaving;
        *node != self.this_node
            && self.by_name.get(node).is_none_or(is_absent)
            && !self.is_gone(node, now)
    }

    /// Whether the node has left in order, too recently to have come back and taken jobs over.
    pub(super) fn has_just_left(&self, node: &NodeId, now: Instant) -> bool {
        let has_left = |peer: &Peer| peer.disconnected.is_some() && peer.is_leaving;
        self.by_name.get(node).is_some_and(has_left) && !self.is_gone(node, now)
    }

    /// Returns how long ago the node has announced its departure, if it has.
    pub(super) fn left_for(&self, node: &NodeId, now: Instant) -> Option<Duration> {
        let peer = self.by_name.get(node).filter(|peer| peer.has_left)?;
        Some(now - peer.disconnected?)
    }

    /// Whether the node has been without a channel for the whole hold.
    pub(super) fn is_gone(&self, node: &NodeId, now: Instant) -> bool {
        self.is_absent_for(node, self.hold, now)
    }

    pub(super) fn is_absent_for(&self, node: &NodeId, time: Duration, now: Instant) -> bool {
        let since = self
            .by_name
            .get(node)
            .map_or(Some(self.started), |peer| peer.disconnected);
        *node != self.this_node && since.is_some_and(|since| since + time <= now)
    }

    pub(super) fn presence(&self, holder: &Holder, now: Instant) -> Presence {
        let peer = self.by_name.get(&holder.node);
        match peer.and_then(|peer| peer.store.ok()) {
            Some(greeting) if greeting.store != holder.store => Presence::Replaced,
            Some(_) if peer.is_some_and(Peer::stays) => Presence::Staying,
            Some(_) => Presence::Leaving,
            None if self.has_lacked_store(&holder.node, now) => Presence::Gone,
            None if self.has_just_left(&holder.node, now) => Presence::Left,
            None => Presence::Absent,
        }
    }

    /// Whether no store of the node has been known for the whole hold, with or without a channel.
    pub(super) fn has_lacked_store(&self, node: &NodeId, now: Instant) -> bool {
        let peer = self.by_name.get(node);
        let since = peer.map_or(Some(self.started), |peer| peer.store.err());
        since.is_some_and(|since| since + self.hold <= now)
    }

    /// Returns the store that a connected peer has now.
    fn store_of(&self, node: &NodeId) -> Option<u64> {
        Some(self.by_name.get(node)?.store.ok()?.store)
    }

    pub(super) fn holder(&self, node: &NodeId) -> Option<Holder> {
        let Greeting {
            store, is_on_disk, ..
        } = self.by_name.get(node)?.store.ok()?;
        Some(Holder {
            node: node.clone(),
            store,
            is_on_disk,
        })
    }

    /// Whether the holder is the store of a connected peer.
    pub(super) fn is_present(&self, holder: &Holder) -> bool {
        self.store_of(&holder.node) == Some(holder.store)
    }

    pub(super) fn is_staying(&self, holder: &Holder) -> bool {
        self.is_present(holder) && self.by_name.get(&holder.node).is_some_and(Peer::stays)
    }

    /// Returns the stores of the connected peers that stay, and whether each can be chosen for a copy.
    pub(super) fn staying(&self, now: Instant) -> BTreeMap<u64, bool> {
        let awaits_disk = self.awaits_disk(now);
        let peers = self.by_name.values().filter(|peer| peer.stays());
        let stores = peers.filter_map(|peer| peer.store.ok());
        stores
            .map(|greeting| {
                (
                    greeting.store,
                    greeting.takes_copies && (greeting.is_on_disk || !awaits_disk),
                )
            })
            .collect()
    }

    fn awaits_disk(&self, now: Instant) -> bool {
        !self.is_closing && self.awaits_greeting(now)
    }

    /// Whether a connected node has yet to say which store it has.
    pub(super) fn awaits_greeting(&self, now: Instant) -> bool {
        let is_recent = |since| now < since + GREETING_WAIT;
        let mut peers = self.by_name.values();
        peers.any(|peer| !peer.has_greeted && peer.store.is_err_and(is_recent))
    }

    /// Whether a peer that has not left is silent or without a store, but does not count as gone yet.
    pub(super) fn expects_store(&self, now: Instant) -> bool {
        let mut peers = self.by_name.values();
        peers.any(|peer| {
            !peer.is_leaving
                && (peer.is_silent || peer.store.is_err_and(|since| now < since + self.hold))
        })
    }

    /// Whether a peer has gone so recently that it, or its replacement, may be starting.
    pub(super) fn awaits_restart(&self, now: Instant) -> bool {
        let mut departures = self.by_name.values().filter_map(|peer| peer.disconnected);
        !self.is_closing && departures.any(|since| now < since + GREETING_WAIT)
    }

    /// Returns the best store for a further copy. One in memory is chosen only if no disk is in sight.
    pub(super) fn choose(&self, holders: &[Holder], now: Instant) -> Option<Holder> {
        let candidates = self.by_name.iter().filter_map(|(node, peer)| {
            let greeting = peer.store.ok().filter(|greeting| greeting.takes_copies)?;
            let is_new = holders.iter().all(|holder| holder.store != greeting.store);
            (is_new && peer.stays()).then_some((greeting.is_on_disk, peer.preference, node))
        });
        let (is_on_disk, _, node) = candidates.max()?;
        self.holder(node)
            .filter(|_| is_on_disk || !self.awaits_disk(now))
    }
}

/// The time that a node gets to appear and open its store.
pub(super) const GREETING_WAIT: Duration = Duration::from_secs(5);
