//! The core: messages, routes, mailboxes, flow control, and the broker that connects them.
//!
//! The core brings a message from a publisher to its subscribers, on this node and on peers. It
//! imports nothing from the [features](crate::features), the sessions or the node, so it can be read
//! and tested without them.

pub(crate) mod access;
pub(crate) mod atomic_file;
pub(crate) mod backup_disk;
pub(crate) mod broker;
pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod file_owner;
pub(crate) mod flow;
pub(crate) mod limits;
pub(crate) mod mailbox;
pub(crate) mod message;
pub(crate) mod pattern_tree;
pub(crate) mod questions;
pub(crate) mod registry;
pub(crate) mod routing;
pub(crate) mod stats;
