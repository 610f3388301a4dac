//! Certificates and keys on disk: the [files] of authorities and nodes, reloading them when they
//! change, and the authorities that the program trusts as a [client].
//!
//! Nothing here accepts a connection or issues a certificate: the [gateway](crate::gateway) and
//! [`join`](crate::join) do.

pub mod client;
pub(crate) mod file_watch;
pub mod files;
pub(crate) mod reload;
pub(crate) mod status;
