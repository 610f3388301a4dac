use std::net::SocketAddr;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeId};

use super::errand::Target;
use crate::CloseCode;

/// An action that the caller of the mesh must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect<C> {
    /// Close a connection with this code.
    Close(C, CloseCode),
    /// Look again at what this target needs, because that may have changed.
    Review(Target),
    /// Log that an address cannot be dialled because too many others are.
    TooManyDials(SocketAddr),
    /// Send a message that waited for a dial over this link.
    Gossip(C, Bytes),
    /// Count this many lost messages that waited for a dial.
    GossipLost(u64),
    /// Accept frames for the peer from now on.
    ReviveLanes(NodeId),
    /// Drop the frames for the peer, and accept no more.
    ShutLanes {
        peer: NodeId,
        /// The incarnation of the peer that has announced that it leaves, if one has.
        left: Option<Incarnation>,
    },
    /// An incarnation has ended while the lanes serve a later one. Report a gap if some of its
    /// frames may be missing.
    CheckEnd {
        peer: NodeId,
        /// The incarnation, if it has announced that it leaves.
        left: Option<Incarnation>,
    },
    /// Drop the frames for the peer. Later frames are for another incarnation of it.
    RestartLanes(NodeId),
    /// Drop the frames for the peer, and accept no more until another link comes up. Membership
    /// does not know the peer, so that may never happen.
    DropFrames(NodeId),
    /// Read the peer's lanes from its next link, although earlier links had greater numbers.
    RenumberLinks(NodeId),
}

/// The outcome of sending a gossip message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "the transport does not count dropped messages, so the caller must"]
pub enum Gossiped {
    /// The message is queued on a link that is up. It is lost only with the link.
    Sent,
    /// The message is queued for a link that is being dialled. It is lost if the dial fails, or if
    /// too many newer messages wait for the same dial.
    Waiting,
    /// The message is dropped. It is too large or addressed to this node itself, the queue of the
    /// link is full, too many addresses are being dialled, or the transport is closing.
    Dropped,
}
