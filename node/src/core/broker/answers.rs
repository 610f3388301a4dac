//! The path of an answer to the reply topic that the request named.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_identity::NodeId;
use tidings_membership::Topic;
use tidings_transport::Peer;

use super::Broker;
use super::envelope::Envelope;
use super::outgoing::Outgoing;
use super::receipt::Dispatch;
use crate::core::message::Message;
use crate::core::routing::inbox_locations::{InboxLocation, are_many, is_inbox};
use crate::core::routing::peer_handle::PeerHandle;
use crate::core::routing::queue_groups::ChosenPeers;
use crate::core::routing::routes::{Matching, Routes};

impl Broker {
    /// Returns the node on which a message's reply topic has its subscriber. A subscriber on this
    /// node takes precedence.
    pub(super) fn inbox_location(&self, routes: &Routes, message: &Message) -> InboxLocation {
        let Some(reply_to) = &message.reply_to else {
            return InboxLocation::Unknown;
        };
        if is_here(&routes.read().matching(reply_to), reply_to) {
            return InboxLocation::Sender;
        }
        if !self.inbox_locations.may_know(reply_to) {
            return InboxLocation::Unknown;
        }
        let nodes = self.inbox_locations.find(&routes.scope, reply_to);
        let last = nodes.into_iter().next();
        last.map_or(InboxLocation::Unknown, InboxLocation::Node)
    }

    /// Records the node that the sender of a message names for its reply topic.
    #[inline]
    pub(super) fn learn_inbox_location(&self, from: &Arc<Peer>, envelope: &mut Envelope<'_>) {
        let Some(reply_to) = &envelope.message.reply_to else {
            return;
        };
        if envelope.inbox_location == InboxLocation::Sender {
            envelope.inbox_location = InboxLocation::Node(from.name().clone());
            let askers = self.askers.pin();
            if !askers.contains_key(from.name()) {
                askers.insert(from.name().clone(), Arc::clone(from));
            }
        }
        if let InboxLocation::Node(node) = &envelope.inbox_location
            && *node != self.node
        {
            self.inbox_locations.learn(envelope.scope, reply_to, node);
        }
    }

    /// Sends an answer to the nodes that requests have named for its topic, unless they get it
    /// anyway for their subscribers.
    pub(super) fn send_answer(
        &self,
        routes: &Routes,
        matching: &Matching<'_>,
        chosen: &ChosenPeers,
        outgoing: &mut Outgoing<'_>,
        dispatch: &mut Dispatch,
    ) {
        let topic = &outgoing.batch.first.topic;
        let (routed, not_in_view) = self.askers_of(routes, matching, topic);
        for remote in routed {
            if !chosen.has(&remote) && matching.peers().all(|peer| peer.node != remote.node) {
                outgoing.send(&remote, dispatch);
            }
        }
        for peer in not_in_view {
            outgoing.send_back(&peer, dispatch);
        }
    }

    /// Returns the peers that may wait for an answer on a topic: those in the view, and the others.
    ///
    /// An answer to an inbox that is not on this node goes to all peers if no node is known for it,
    /// or if its node is draining, because the clients of that node move to unknown nodes.
    pub(super) fn askers_of(
        &self,
        routes: &Routes,
        matching: &Matching<'_>,
        topic: &Topic,
    ) -> (Vec<Arc<PeerHandle>>, Vec<Arc<Peer>>) {
        let nodes = self.inbox_locations.find(&routes.scope, topic);
        let mut routed = Vec::new();
        let mut not_in_view = Vec::new();
        for node in &nodes {
            match self.routed_peer(node) {
                Some(remote) => routed.push(remote),
                None => not_in_view.extend(self.asker(node)),
            }
        }
        let is_draining = |peer: &Arc<PeerHandle>| peer.is_draining.load(Relaxed);
        let is_unknown = routed.is_empty() && not_in_view.is_empty();
        let may_be_anywhere = is_inbox(topic) && (is_unknown || routed.iter().any(is_draining));
        if are_many(&nodes) || (may_be_anywhere && !matching.has_inbox()) {
            routed = self.remotes.pin().values().cloned().collect();
        }
        (routed, not_in_view)
    }

    /// Returns a peer that has sent a request, unless membership has declared it gone since.
    fn asker(&self, node: &NodeId) -> Option<Arc<Peer>> {
        let askers = self.askers.pin();
        let is_there = |peer: &&Arc<Peer>| peer.is_linked() || !peer.is_forgotten();
        askers.get(node).filter(is_there).map(Arc::clone)
    }
}

/// Whether the asker of a request with this reply topic may be on this node.
fn is_here(matching: &Matching<'_>, reply_to: &Topic) -> bool {
    match is_inbox(reply_to) {
        true => matching.has_inbox(),
        false => matching.has_local(),
    }
}
