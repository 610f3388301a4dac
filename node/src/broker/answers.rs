//! The way of an answer to the reply inbox that the question named.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_identity::NodeId;
use tidings_membership::Topic;
use tidings_transport::Peer;

use super::Broker;
use crate::message::Message;
use crate::routing::inbox_locations::{InboxLocation, is_inbox};
use crate::routing::peer_handle::PeerHandle;
use crate::routing::routes::{Matching, Routes};

/// The peers on which an inbox may live.
#[derive(Default)]
pub(super) struct InboxPeers {
    /// Peers that are live or held.
    pub(super) live: Vec<Arc<PeerHandle>>,
    /// Peers that have asked something, but are not in the view yet.
    pub(super) new: Vec<Arc<Peer>>,
}

impl Broker {
    /// Returns the node of the reply inbox that a message names. A subscriber on
    /// this node takes precedence.
    pub(super) fn inbox_location(&self, routes: &Routes, message: &Message) -> InboxLocation {
        let reply_to = message.reply_to.as_ref();
        let Some(inbox) = reply_to.filter(|topic| is_inbox(topic)) else {
            return InboxLocation::Unknown;
        };
        let nodes = self.inbox_locations.find(&routes.scope, inbox);
        match nodes.into_iter().next() {
            _ if routes.matching(inbox).has_inbox() => InboxLocation::Sender,
            Some(node) => InboxLocation::Node(node),
            None => InboxLocation::Unknown,
        }
    }

    /// Returns the peers that get a message for an inbox in addition to those with subscribers: the
    /// nodes on which the inbox may live. If none is known, these are all peers, unless the inbox
    /// is here. The same holds if one of them drains, because its clients move to unknown nodes.
    pub(super) fn inbox_peers(
        &self,
        routes: &Routes,
        matching: &Matching,
        topic: &Topic,
    ) -> InboxPeers {
        let mut peers = InboxPeers::default();
        for node in self.inbox_locations.find(&routes.scope, topic) {
            match self.routed_peer(&node) {
                Some(remote) => peers.live.push(remote),
                None => peers.new.extend(self.asker(&node)),
            }
        }
        let InboxPeers { live, new } = &mut peers;
        let is_draining = |peer: &Arc<PeerHandle>| peer.is_draining.load(Relaxed);
        let is_unknown = live.is_empty() && new.is_empty();
        if (is_unknown || live.iter().any(is_draining)) && !matching.has_inbox() {
            *live = self.remotes.pin().values().cloned().collect();
        }
        live.retain(|peer| matching.peers().all(|own| own.node != peer.node));
        peers
    }

    /// Returns a peer that has asked something, unless membership has called it gone since.
    fn asker(&self, node: &NodeId) -> Option<Arc<Peer>> {
        let askers = self.askers.pin();
        let is_there = |peer: &&Arc<Peer>| peer.is_linked() || !peer.is_forgotten();
        askers.get(node).filter(is_there).map(Arc::clone)
    }
}
