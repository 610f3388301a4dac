//! Flow control: who has to slow down, and when.
//!
//! Queues that fill up ask their publishers to wait. A window bounds what a publisher has under way
//! to a peer, and the peer returns credit only while its mailboxes have room. Nothing here stops a
//! publisher for good, and nothing here stores a message.

pub(crate) mod backpressure;
pub(crate) mod congestion;
pub(crate) mod credit_gate;
pub(crate) mod full_queues;
pub(crate) mod send_window;
