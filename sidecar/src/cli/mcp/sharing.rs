//! `tidings mcp share`, `use` and `list`: an MCP server on standard input and output, for the hosts
//! of other machines.
//!
//! A *sharer* runs the server, and a *caller* stands in for it at a host. Both are ordinary clients
//! of their nodes ([`endpoint`]), and speak the protocol of [`tidings_servers::sharing`].
//! [`multiplexer`] lets sessions share a process.
//!
//! The server's command, environment and standard error never leave the sharer.

pub(crate) mod caller;
mod endpoint;
pub(crate) mod list;
mod multiplexer;
mod pipe;
mod process;
pub(crate) mod sharer;

use tidings_servers::sharing::{channel, lines, roster, rpc, wire};
