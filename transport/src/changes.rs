//! The two ends of a *change stream*, on which a node sends numbered changes of its state to a peer.
//!
//! Each link has one such stream in each direction. The transport never interprets its messages. It
//! paces them, and lets [frames wait](crate::Peer::order_after) for the changes that precede them.

use std::pin::Pin;

use bytes::Bytes;

use crate::Violation;

/// The future that the ends of a change stream return.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Produces the messages of a change stream. The transport asks only as fast as the peer reads.
pub trait ChangeSource: Send {
    /// Waits until there is a next message. It must be cancel-safe.
    fn changed(&mut self) -> Pending<'_, ()>;

    /// Returns the next message, of up to 65,535 bytes, or `None` if there is none at present.
    fn next_message(&mut self) -> Option<Bytes>;
}

/// Takes the messages of a change stream, in order. It is dropped when the stream ends.
pub trait ChangeSink: Send {
    /// Returns the number of the last change that has taken effect, or 0. A new stream continues from it.
    fn last_change(&self) -> u64;

    /// Applies the next messages. Returns false if there is no room for them. The transport then ends the
    /// stream, lets no frame wait for it, and opens another one later.
    ///
    /// # Errors
    /// Return an error if a message breaks the protocol. The node then closes the link.
    fn apply<'a>(&'a mut self, messages: &'a [Bytes]) -> Pending<'a, Result<bool, Violation>>;
}
