//! Routing: who gets a message.
//!
//! Each scope has routes from patterns to local subscribers and to peers with members. Publishers
//! read them without a lock, and each change replaces a version by the next. This module finds
//! recipients. It never sends anything.

pub(crate) mod inbox_locations;
mod local_subscribers;
pub(crate) mod peer_handle;
pub(crate) mod queue_groups;
pub(crate) mod route;
pub(crate) mod routes;
pub(crate) mod scopes;
mod turns;
