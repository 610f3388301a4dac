//! Lanes: streams that carry frames in order from one node to another.
//!
//! Each end has state that outlives the links: the sender's queue, and the receiver's position.
//! Each link has a writer and a reader for every lane, which connect the two. Lanes never interpret
//! frames, and never deliver one twice.

pub(crate) mod frame;
mod publisher_queue;
pub(crate) mod queue;
pub(crate) mod reader;
pub(crate) mod receive_position;
pub(crate) mod unconfirmed;
pub(crate) mod writer;
