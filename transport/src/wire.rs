//! The formats that two nodes exchange: control messages, frames, close codes, link numbers,
//! questions about paths, and the header of relayed packets.
//!
//! This is the lowest layer. It encodes and decodes, and never queues a message or acts on one.

pub(crate) mod close_code;
pub(crate) mod control;
pub(crate) mod frame;
pub(crate) mod inquiry;
pub(crate) mod relay;

use std::fmt;

use serde::{Deserialize, Serialize};
use tidings_identity::Incarnation;

/// The number of a link within its pair of nodes, the same at both ends. A later link has a higher
/// number, also after restarts.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct LinkNumber {
    /// The incarnation of the node that numbers the links of the pair.
    incarnation: Incarnation,
    counter: u64,
}

impl LinkNumber {
    pub(crate) fn new(incarnation: Incarnation, counter: u64) -> Self {
        Self {
            incarnation,
            counter,
        }
    }

    /// Returns the next number, as given out by this incarnation of the numbering node.
    pub(crate) fn next(self, incarnation: Incarnation) -> Self {
        Self::new(incarnation, self.counter + 1)
    }

    /// Returns the incarnation of the numbering node that gave out this number.
    pub(crate) fn incarnation(self) -> Incarnation {
        self.incarnation
    }
}

impl fmt::Display for LinkNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.incarnation, self.counter)
    }
}

/// The highest number of lanes that a node can open to a peer.
pub(crate) const LANES_MAX: u8 = 16;
/// The bytes of a change stream that may be in flight, besides its last message.
pub(crate) const CHANGE_WINDOW_BYTES: usize = 256 << 10;
