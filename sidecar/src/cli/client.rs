//! How the commands talk to a running node: over its client gateway and over HTTP.
//!
//! These are small clients for this program only. They never start or configure a node.

pub(crate) mod connection;
mod credentials;
pub(crate) mod default_node;
pub(crate) mod events;
pub(crate) mod failover;
pub(crate) mod greeting;
pub(crate) mod http;
pub(crate) mod mcp;
pub(crate) mod nats;
mod protocol;
pub(crate) mod requests;
pub(crate) mod retry;
pub(crate) mod selected;
mod servers;
pub(crate) mod stream_reader;
pub(crate) mod subscriber;
mod tls;
