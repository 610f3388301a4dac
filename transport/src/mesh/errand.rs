use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeId};

/// Whom a link is to reach.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Peer(NodeId),
    /// Whichever node answers at this address.
    Address(SocketAddr),
}

impl Target {
    pub(crate) fn peer(&self) -> Option<&NodeId> {
        match self {
            Self::Peer(peer) => Some(peer),
            Self::Address(_) => None,
        }
    }
}

/// Where to look for a target that has no link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sought {
    pub(crate) addr: SocketAddr,
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) dials_addr: bool,
}

/// Gossip for a target without a link. It is worth one dial and, for a peer, one search.
#[derive(Debug)]
pub(super) struct Errand {
    pub(super) sought: Sought,
    pub(super) needs_search: bool,
    /// Up to 64 messages. Gossip repeats itself, and the newest message is the most useful one, so a
    /// full queue drops the oldest. A failed dial drops all. The dropped ones are counted.
    pub(super) messages: VecDeque<Bytes>,
}

/// Membership soon calls a peer dead that cannot be reached, so few messages are worth keeping.
pub(super) const MESSAGES_MAX: usize = 64;
