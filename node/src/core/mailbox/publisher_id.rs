use std::sync::Arc;

use tidings_transport::Peer;

use crate::core::registry::SessionId;

/// The publisher of a message. Messages of one source keep their order, and sources
/// share a queue fairly.
///
/// If two publishers had the same source, they would only share their turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PublisherId {
    /// The address of the peer's record, which is unique as long as the transport
    /// exists; 0 for this node.
    peer: usize,
    publisher: u64,
}

impl PublisherId {
    /// Kept messages. They take no turns: each follows all that wait, and precedes all later ones.
    pub(crate) const KEPT: Self = Self {
        peer: usize::MAX,
        publisher: 0,
    };

    pub(crate) fn local(session: SessionId) -> Self {
        Self {
            peer: 0,
            publisher: session.number(),
        }
    }

    /// A publisher on a peer, with the number that the peer gave it.
    pub(crate) fn remote(peer: &Arc<Peer>, publisher: u64) -> Self {
        Self {
            peer: Arc::as_ptr(peer).addr(),
            publisher,
        }
    }
}
