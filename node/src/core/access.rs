//! The permissions of identities: what their sessions may publish, subscribe to, work on and see.
//!
//! Sessions that share an [`Access`](handle::Access) belong to one identity. This module checks
//! permissions, and counts and logs refusals. It never authenticates anybody: the code that opens a
//! session chooses its access.

pub(crate) mod compiled_permissions;
pub(crate) mod grant;
pub(crate) mod handle;
mod inboxes;
pub(crate) mod permissions;
mod reply_permits;
pub(crate) mod user;
