//! The protocol of shared MCP servers, without I/O. It is public only for the `tidings` program.
//!
//! A *sharer* runs a server, and a *caller* stands in for it at a host. They find each other as
//! members ([`roster`]), and exchange the bytes of a session over a [`channel`]. A *conversation*
//! carries a host from one session to the next. A tool call is never sent to a second process.

pub mod caller;
pub mod channel;
mod conversation;
pub mod lines;
mod notice;
pub mod revision;
pub mod roster;
pub mod rpc;
pub mod wire;
