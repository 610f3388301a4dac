use std::fmt::Debug;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use tidings_identity::{NodeId, NodeRun};
use tokio::time::Instant;

use crate::pipe::Handover;

/// The links that carry a node's messages, as far as membership has to do with them.
///
/// The view drops a peer as soon as it is down. Delivery may wait longer: for the
/// [hold](Self::hold), the [`EventSink`](crate::EventSink) keeps the peer and its members. The sink
/// gets their leaves and [`NodeDown`](crate::Event::NodeDown) only if the peer is not back by then,
/// or if it has restarted, has left or is revoked.
///
/// The gossip task calls these methods, so they must not block.
pub trait Links: Debug + Send + Sync {
    /// Returns how long the sink keeps a peer that is down.
    fn hold(&self) -> Duration;

    /// Returns when each linked peer last sent a packet of any kind, or a later time if its round
    /// trip explains a pause. It is needed only if the links [carry no probes](Self::all_take_probes).
    fn heard(&self) -> Vec<(NodeRun, Instant)>;

    /// Sends gossip to a peer by its name, whichever other nodes advertise the same address. Returns
    /// `None` if the links cannot do that, as by default. The message then goes to the peer's address.
    fn gossip(&self, _to: &NodeRun, _message: &Bytes) -> Option<Handover> {
        None
    }

    /// Returns a future that ends when all gossip sent to a peer so far has arrived, or is lost with
    /// the link. Returns `None` if the links cannot tell, as by default. Long answers may then fill a slow link.
    fn gossip_delivery(&self, _to: &NodeRun) -> Option<Delivery> {
        None
    }

    /// Returns whether these links carry probes. Otherwise the node gossips heartbeats in every
    /// interval, and the methods about probes and round trips may do nothing.
    fn all_take_probes(&self) -> bool {
        false
    }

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

    /// Learns that a peer is down and held, before the view drops it.
    fn held(&self, run: &NodeRun);

    /// Learns that a held peer is live again, before the view shows it.
    fn returned(&self, run: &NodeRun);
}

/// The future that [`Links::gossip_delivery`] returns.
pub type Delivery<T = ()> = Pin<Box<dyn Future<Output = T> + Send + Sync>>;
