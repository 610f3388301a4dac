//! `tidings init`, `join` and `token` make a machine a node of a cluster.
//!
//! `init` and `join` write the files that an operator could write by hand, and then start `tidings
//! run`. They never replace settings, a key, or a certificate that is still valid.

mod addresses;
mod init;
mod join;
mod node_args;
pub(crate) mod place;
pub(crate) mod state_dir;
mod token;
pub(crate) mod validity;

pub(crate) use init::{InitArgs, init};
pub(crate) use join::{JoinArgs, join};
pub(crate) use token::{TokenArgs, token};
