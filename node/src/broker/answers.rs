//! The path of an answer to the reply topic that the request named.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_identity::NodeId;
use tidings_membership::Topic;
use tidings_transport::Peer;

use super::Broker;
use crate::message::Message;
use crate::routing::inbox_locations::{InboxLocation, are_many, is_inbox};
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
    /// Returns the node on which a message's reply topic has its subscriber. One on this node takes
    /// precedence.
    pub(super) fn inbox_location(&self, routes: &Routes, message: &Message) -> InboxLocation {
        let Some(reply_to) = &message.reply_to else {
            return InboxLocation::Unknown;
        };
        if is_here(&routes.matching(reply_to), reply_to) {
            return InboxLocation::Sender;
        }
        if !self.inbox_locations.may_know(reply_to) {
            return InboxLocation::Unknown;
        }
        let nodes = self.inbox_locations.find(&routes.scope, reply_to);
        let last = nodes.into_iter().next();
        last.map_or(InboxLocation::Unknown, InboxLocation::Node)
    }

    /// Returns the peers that get an answer in addition to those with subscribers: the nodes that
    /// requests have named. For an inbox without a known node these are all peers, unless it is
    /// here. The same holds if one of them drains, because its clients move to unknown nodes.
    pub(super) fn inbox_peers(
        &self,
        routes: &Routes,
        matching: &Matching,
        topic: &Topic,
    ) -> InboxPeers {
        let mut peers = InboxPeers::default();
        let nodes = self.inbox_locations.find(&routes.scope, topic);
        for node in &nodes {
            match self.routed_peer(node) {
                Some(remote) => peers.live.push(remote),
                None => peers.new.extend(self.asker(node)),
            }
        }
        let InboxPeers { live, new } = &mut peers;
        let is_draining = |peer: &Arc<PeerHandle>| peer.is_draining.load(Relaxed);
        let is_unknown = live.is_empty() && new.is_empty();
        let may_be_anywhere = is_inbox(topic) && (is_unknown || live.iter().any(is_draining));
        if are_many(&nodes) || (may_be_anywhere && !matching.has_inbox()) {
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

/// Whether the asker of a request with this reply topic may be on this node.
fn is_here(matching: &Matching, reply_to: &Topic) -> bool {
    match is_inbox(reply_to) {
        true => matching.has_inbox(),
        false => matching.has_local(),
    }
}
