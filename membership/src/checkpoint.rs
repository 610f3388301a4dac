//! Checkpoints: a node's memberships as signed buckets in its gossip state.
//!
//! Linked peers follow a node's [changes](crate::changes) and need no checkpoint. So a node writes
//! checkpoints only while some peer depends on gossip: because it runs release 0.4, or because it is
//! live without a link. A checkpoint rewrites the buckets that have changed, and then the number of
//! its last change. Nothing here signs or sends a value.

pub(crate) mod placement;
pub(crate) mod reader;
pub(crate) mod writer;
