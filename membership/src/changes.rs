//! Sends this node's memberships directly to each linked peer, and follows theirs.
//!
//! A node numbers the changes of its memberships. A peer says which number it has, and then gets all
//! later changes in order, or a snapshot if the log no longer has them. The link proves who speaks,
//! so nothing is signed, and a node never passes on the changes of another.
//!
//! Invariants:
//! - The members that a peer has under a number are exactly those that the node had at that number.
//! - The number that a peer has of one incarnation never decreases.
//!
//! The caller carries the messages, in order and without loss, and starts again after a failure.
//! Nothing here decides whether a peer is live.

pub(crate) mod reader;
pub(crate) mod room;
#[cfg(test)]
mod tests;
pub(crate) mod writer;
