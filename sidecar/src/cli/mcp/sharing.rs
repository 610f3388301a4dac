//! `tidings mcp share`, `use` and `list`: an MCP server on standard input and output, for the hosts
//! of other machines.
//!
//! A *sharer* runs the server, and a *caller* stands in for it at a host. Both are ordinary clients
//! of their nodes ([`endpoint`]), find each other as members ([`roster`]), and exchange the bytes of
//! a session over a [`channel`]. [`conversation`] carries a host from one session to the next, and
//! [`multiplexer`] lets sessions share a process. All but the endpoint are free of I/O.
//!
//! A tool call is never sent to a second process. The server's command, environment and standard
//! error never leave the sharer.

pub(crate) mod caller;
mod channel;
mod conversation;
mod endpoint;
mod lines;
pub(crate) mod list;
mod multiplexer;
mod pipe;
mod process;
mod revision;
mod roster;
mod rpc;
pub(crate) mod sharer;
mod sharer_log;
