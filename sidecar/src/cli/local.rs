//! `tidings start`, `status`, `stop` and `logs`: a user's node in the background.
//!
//! These commands find the node through its files. They never stop a node that another user or a
//! supervisor runs.

pub(crate) mod logs;
pub(crate) mod node;
mod private;
mod process;
pub(crate) mod start;
pub(crate) mod status;
pub(crate) mod stop;
pub(crate) mod whereabouts;
