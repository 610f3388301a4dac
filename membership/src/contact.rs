use std::net::SocketAddr;

use tidings_identity::NodeRun;

/// The recipient of a gossip message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::From)]
pub(crate) enum Contact {
    /// A known peer. It is addressed by name, because nodes behind different NATs may advertise the
    /// same address.
    Peer(NodeRun),
    /// Whichever node answers at an address, such as a seed.
    Address(SocketAddr),
}

impl Contact {
    pub(crate) fn peer(&self) -> Option<&NodeRun> {
        match self {
            Self::Peer(run) => Some(run),
            Self::Address(_) => None,
        }
    }
}
