//! Lanes: streams that carry frames in order from one node to another.
//!
//! This folder has the state of both ends, which outlives the links: the sender's queue and
//! window, and the receiver's position. It never interprets a frame or lets one through twice.
//! It does no I/O: the tasks in `link_io` connect the two ends.

mod publisher_queue;
pub(crate) mod queue;
pub(crate) mod receive_position;
pub(crate) mod unconfirmed;
pub(crate) mod window;
