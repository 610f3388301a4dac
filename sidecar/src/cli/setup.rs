//! `tidings init`, `join` and `token` make a machine a node of a cluster, and `leave` resets it.
//!
//! `init` and `join` write the files that an operator could write by hand, and then start `tidings
//! run`. They never replace a key or a certificate that is still valid, and they change existing
//! settings only if the node would not find its cluster or its data.

mod addresses;
pub(crate) mod control;
pub(crate) mod files_args;
mod init;
mod join;
mod leave;
mod lone_node;
mod membership;
pub(crate) mod moving;
mod node_args;
pub(crate) mod place;
pub(crate) mod settings_file;
mod token;
pub(crate) mod validity;

pub(crate) use init::{InitArgs, init};
pub(crate) use join::{JoinArgs, join};
pub(crate) use leave::{LeaveArgs, leave};
pub(crate) use token::{TokenArgs, token};
