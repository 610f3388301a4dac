//! The queues at both ends of a link's control stream, which carries everything but frames: gossip,
//! confirmations, credit, reports, revocation lists, policies and questions.
//!
//! The queues bound and order these messages. They never interpret gossip, questions or answers,
//! and do no I/O: the tasks in `link_io` write and read the stream.

pub(crate) mod confirmations;
pub(crate) mod document_outbox;
pub(crate) mod gossip_inbox;
pub(crate) mod gossip_queue;
mod gossip_scheduler;
pub(crate) mod questions;
pub(crate) mod report_queue;
