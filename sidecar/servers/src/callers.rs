//! Who calls a server, and what the node holds for a caller. The NATS gateway, HTTP and MCP share these parts, so that
//! a request means the same in each.
//!
//! Nothing here owns a connection, or depends on one of the servers.

pub(crate) mod caller;
pub(crate) mod long_answers;
pub(crate) mod long_requests;
pub(crate) mod name_hint;
pub(crate) mod publishers;
pub(crate) mod watch_feed;
pub(crate) mod web_origin;
