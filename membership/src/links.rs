//! The interface through which membership uses the network. Membership opens no socket itself.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_core::future::BoxFuture;
use tidings_identity::{NodeId, NodeRun};
use tokio::time::Instant;

/// The longest gossip message, in bytes.
pub const GOSSIP_BYTES_MAX: usize = 65_507;

/// The links that carry a node's messages, as far as membership has to do with them. By default, each
/// method describes a node that reaches no peer.
///
/// Messages may be lost, repeated, reordered or corrupt. Gossip accepts only signed records of each node.
///
/// The view drops a peer as soon as it is down. Delivery may wait longer: for the
/// [hold](Self::hold), the [`EventSink`](crate::EventSink) keeps the peer and its members. The sink
/// gets their leaves and [`NodeDown`](crate::Event::NodeDown) only if the peer is not back by then,
/// or if it has restarted, has left or is revoked.
///
/// The gossip task calls these methods, so they must not block.
pub trait Links: Send + Sync {
    /// Sends a message of at most [`GOSSIP_BYTES_MAX`] bytes to the node at this address, and dials it if
    /// necessary. Returns false if the message was dropped at once.
    fn gossip(&self, _to: SocketAddr, _message: Bytes) -> bool {
        false
    }

    /// Like [`gossip`](Self::gossip), for a known peer. Links that can should find it by its name, because
    /// other nodes may advertise the same address.
    fn gossip_to(&self, peer: &NodeRun, message: Bytes) -> bool {
        self.gossip(peer.addr, message)
    }

    /// Returns a future that ends when all gossip sent to a peer so far has arrived, or is lost with
    /// the link. Returns `None` if the links cannot tell. Long answers may then fill a slow link.
    fn gossip_delivery(&self, _to: &NodeRun) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Learns of a message that was rejected as a whole. Honest peers never send such a message, nor
    /// forward content that makes another peer send one.
    fn blame(&self, _sender: &NodeRun, _reason: &str) {}

    /// Returns whether each link connects a [`ChangeWriter`](crate::ChangeWriter) with a
    /// [`ChangeReader`](crate::ChangeReader) in both directions. Otherwise members travel by gossip.
    fn carry_changes(&self) -> bool {
        false
    }

    /// Asks a linked peer for a sign of life. It receives the message as gossip.
    fn probe(&self, _run: &NodeRun, _message: Bytes) {}

    /// Returns the peers that owe a sign of life, each with the time from which on it counts as
    /// silent. A live peer owes one after any message to it, and while it has no link.
    fn unanswered(&self) -> Vec<(NodeId, Instant)> {
        Vec::new()
    }

    /// Returns the shortest round trip of the present or last link to a peer.
    fn round_trip(&self, _peer: &NodeId) -> Duration {
        Duration::ZERO
    }

    /// Returns whether there is a link to this incarnation of a peer.
    fn is_linked(&self, _run: &NodeRun) -> bool {
        false
    }

    /// Returns the time from which on the timers of the links count their periods. Gossip then counts
    /// from there too, because waking up is most of what an idle node costs.
    fn timer_origin(&self) -> Option<Instant> {
        None
    }

    /// Returns how long the sink keeps a peer that is down.
    fn hold(&self) -> Duration {
        Duration::ZERO
    }

    /// Learns that a peer is down and held, before the view drops it.
    fn held(&self, _run: &NodeRun) {}

    /// Learns that a held peer is live again, before the view shows it.
    fn returned(&self, _run: &NodeRun) {}
}
