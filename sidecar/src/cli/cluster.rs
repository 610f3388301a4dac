//! The commands with which operators inspect a running cluster, describe its topics, revoke tokens and drain a node.
//!
//! They call the HTTP API of one node and print its answers. They never publish a message.

pub(super) mod agents;
pub(super) mod claims;
pub(super) mod doctor;
pub(super) mod drain;
pub(super) mod explain;
pub(super) mod members;
pub(super) mod nodes;
pub(super) mod ready;
pub(super) mod revoke;
pub(super) mod top;
pub(super) mod topics;
pub(super) mod voters;
pub(super) mod watch;
