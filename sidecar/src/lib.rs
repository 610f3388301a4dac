//! The names of [`tidings_servers`] under the paths that they had before that crate existed. New
//! programs should depend on `tidings-servers`, which builds without the command line.

pub use tidings_servers::tls::{client as tls_client, files as tls_files};
pub use tidings_servers::*;
