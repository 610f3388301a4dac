//! The inboxes of agents, where messages wait between two calls of `receive`, and where the jobs
//! and claims that an agent has taken stay until it ends them.
//!
//! An inbox lives on the node that opened it. If its agent calls another node, that node forwards
//! the call. Nothing here handles an HTTP request or authenticates a caller.

pub(crate) mod agent_inbox;
pub(crate) mod attachment;
pub(crate) mod cursor;
mod hand_over;
mod held_claims;
mod inbox_call;
pub(crate) mod inbox_handle;
pub(crate) mod inbox_server;
pub(crate) mod inboxes;
pub(crate) mod last_message;
pub(crate) mod owner;
pub(crate) mod reader;
pub(crate) mod remote_inbox;
pub(crate) mod taken_jobs;
