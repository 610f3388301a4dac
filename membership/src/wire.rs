//! The formats of gossip: chitchat's messages, the keys of a node's state, signed records,
//! delegated keys, heartbeat tokens and probes. Also the format of the changes that a node sends directly.
//!
//! The parsers bound every count and length, and never panic on the bytes of a peer. Nothing here
//! sends a message or decides whether to accept one: the [`guard`](crate::guard) decides that.

pub(crate) mod blocks;
pub(crate) mod changes;
pub(crate) mod delegation;
pub(crate) mod gossip_message;
pub(crate) mod heartbeat;
pub(crate) mod indirect_probe;
pub(crate) mod keys;
pub(crate) mod message_error;
pub(crate) mod outgoing;
pub(crate) mod probe;
pub(crate) mod reader;
pub(crate) mod signed_record;
