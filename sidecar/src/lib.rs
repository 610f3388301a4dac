//! The names of [`tidings_servers`] under the paths that they had before that crate existed. New
//! programs should depend on `tidings-servers`, which builds without the command line.

mod former_names;

pub use former_names::{join, tls_client, tls_files};
pub use tidings_servers::*;
