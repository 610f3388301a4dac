//! The scheduler's knowledge of other nodes: which are connected, which stores they have, and which
//! have been absent for long enough to count as gone.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use super::outbox::Outbox;
use crate::core::questions::encode;
use crate::features::jobs::id::fingerprint;
use crate::features::jobs::protocol::Greeting;
use crate::features::jobs::record::Holder;

/// The connected nodes, including this one, and the nodes that have disconnected within the hold.
pub(crate) struct Peers {
    by_name: BTreeMap<NodeId, Peer>,
    hold: Duration,
    started: Instant,
}

pub(crate) struct Peer {
    /// None while the node is connected.
    disconnected: Option<Instant>,
    /// The node's store, or since when it has had none that this node knows of.
    store: Result<Greeting, Instant>,
    pub(crate) has_greeted: bool,
    /// The greeting that this node has last sent.
    pub(crate) greeted_with: Option<Greeting>,
    pub(crate) outbox: Outbox,
    /// Whether the node waits for the message that it has caught up.
    pub(crate) awaits_catching_up: bool,
    /// How much the node is preferred for copies. Nodes differ in this, so copies spread.
    preference: u128,
}

impl Peer {
    pub(crate) fn holder(&self, node: &NodeId) -> Option<Holder> {
        let greeting = self.store.ok()?;
        Some(Holder {
            node: node.clone(),
            store: greeting.store,
            is_on_disk: greeting.is_on_disk,
        })
    }

    pub(crate) fn store(&self) -> Option<u64> {
        self.store.ok().map(|greeting| greeting.store)
    }

    pub(crate) fn set_store(&mut self, greeting: Option<Greeting>, now: Instant) {
        if self.store() != greeting.map(|greeting| greeting.store) {
            self.outbox = Outbox::default();
        }
        self.store = greeting.ok_or(self.store.err().unwrap_or(now));
    }

    pub(crate) fn refuse_copies(&mut self) {
        if let Ok(greeting) = &mut self.store {
            greeting.takes_copies = false;
        }
    }
}

impl Peers {
    pub(crate) fn new(hold: Duration, started: Instant) -> Self {
        Self {
            by_name: BTreeMap::new(),
            hold,
            started,
        }
    }

    pub(crate) fn connect(&mut self, node: &NodeId, this_node: &NodeId, now: Instant) {
        let former = self
            .by_name
            .get(node)
            .filter(|peer| peer.disconnected.is_none());
        let peer = Peer {
            disconnected: None,
            store: Err(former.and_then(|peer| peer.store.err()).unwrap_or(now)),
            has_greeted: node == this_node,
            greeted_with: None,
            outbox: Outbox::default(),
            awaits_catching_up: false,
            preference: fingerprint(&encode(&(this_node, node))),
        };
        self.by_name.insert(node.clone(), peer);
    }

    pub(crate) fn disconnect(&mut self, node: &NodeId, now: Instant) {
        if let Some(peer) = self.get_mut(node) {
            peer.set_store(None, now);
            peer.disconnected = Some(now);
        }
        let hold = self.hold;
        self.by_name
            .retain(|_, peer| peer.disconnected.is_none_or(|since| now < since + hold));
    }

    /// Returns a connected node.
    pub(crate) fn get_mut(&mut self, node: &NodeId) -> Option<&mut Peer> {
        let peer = self.by_name.get_mut(node);
        peer.filter(|peer| peer.disconnected.is_none())
    }

    pub(crate) fn is_connected(&self, node: &NodeId) -> bool {
        let peer = self.by_name.get(node);
        peer.is_some_and(|peer| peer.disconnected.is_none())
    }

    pub(crate) fn connected(&self) -> impl Iterator<Item = (&NodeId, &Peer)> {
        let peers = self.by_name.iter();
        peers.filter(|(_, peer)| peer.disconnected.is_none())
    }

    pub(crate) fn connected_mut(&mut self) -> impl Iterator<Item = (&NodeId, &mut Peer)> {
        let peers = self.by_name.iter_mut();
        peers.filter(|(_, peer)| peer.disconnected.is_none())
    }

    /// Whether the node has been without a channel for the whole hold.
    pub(crate) fn is_gone(&self, node: &NodeId, now: Instant) -> bool {
        match self.by_name.get(node) {
            Some(peer) => peer
                .disconnected
                .is_some_and(|since| since + self.hold <= now),
            None => self.started + self.hold.max(GREETING_WAIT) <= now,
        }
    }

    /// Whether the holder's node is gone, or has had another store or none for the whole hold.
    pub(crate) fn is_holder_gone(&self, holder: &Holder, now: Instant) -> bool {
        match self.by_name.get(&holder.node).map(|peer| peer.store) {
            Some(Ok(greeting)) => greeting.store != holder.store,
            Some(Err(since)) if since + self.hold.max(GREETING_WAIT) <= now => true,
            _ => self.is_gone(&holder.node, now),
        }
    }

    /// Returns the store that a connected node has now.
    pub(crate) fn store_of(&self, node: &NodeId) -> Option<u64> {
        self.by_name.get(node)?.store()
    }

    /// Whether a connected node has yet to say which store it has.
    pub(crate) fn awaits_greeting(&self, now: Instant) -> bool {
        let is_recent = |since| now < since + GREETING_WAIT;
        let is_awaited = |peer: &Peer| !peer.has_greeted && peer.store.err().is_some_and(is_recent);
        self.connected().any(|(_, peer)| is_awaited(peer))
    }

    /// Returns the best store for a further copy. One in memory is chosen only if no disk is in sight.
    pub(crate) fn choose(&self, holders: &[Holder], now: Instant) -> Option<Holder> {
        let candidates = self.connected().filter_map(|(node, peer)| {
            let greeting = peer.store.ok().filter(|greeting| greeting.takes_copies)?;
            let is_new = holders.iter().all(|holder| holder.store != greeting.store);
            is_new.then_some((greeting.is_on_disk, peer.preference, node))
        });
        let (is_on_disk, _, node) = candidates.max()?;
        let holder = self.by_name.get(node)?.holder(node);
        holder.filter(|_| is_on_disk || !self.awaits_greeting(now))
    }
}

/// The time that a node gets to appear and open its store, however short the hold is.
pub(crate) const GREETING_WAIT: Duration = Duration::from_secs(5);
