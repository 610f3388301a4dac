//! The formats of gossip: chitchat's messages, the keys of a node's state, signed records,
//! delegated keys, heartbeat tokens, ranges of names, probes and refusals. Also the format of the changes
//! that a node sends directly.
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
pub(crate) mod name_range;
pub(crate) mod probe;
pub(crate) mod reader;
pub(crate) mod refusal;
pub(crate) mod signed_record;

use chitchat::Serializable;
use tidings_identity::NodeRun;

/// Encodes an incarnation of a node, as chitchat encodes its ids.
fn write_run(run: &NodeRun, to: &mut Vec<u8>) {
    run.node.as_str().serialize(to);
    run.incarnation.get().serialize(to);
    run.addr.serialize(to);
}
