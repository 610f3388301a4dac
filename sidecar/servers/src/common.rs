//! The parts that the NATS gateway, HTTP and MCP share, so that a request means the same in each:
//! who the caller is, how a message names its audience, how the cluster is
//! watched, and how much long-running work a node accepts.
//!
//! Nothing here owns a connection, or depends on one of the servers.

pub(crate) mod assured_options;
pub(crate) mod audience;
pub(crate) mod call_drain;
pub(crate) mod caller;
pub(crate) mod characters;
pub(crate) mod job_options;
pub(crate) mod job_receipt;
pub(crate) mod job_times;
pub(crate) mod json_schema;
pub(crate) mod long_answers;
pub(crate) mod long_requests;
pub(crate) mod mailbox_bounds;
pub(crate) mod name_hint;
pub(crate) mod publishers;
pub(crate) mod route;
pub(crate) mod stream_drain;
pub(crate) mod stream_options;
pub(crate) mod stream_uri;
pub(crate) mod watch_feed;
pub(crate) mod web_origin;
