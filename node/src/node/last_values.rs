//! The tasks that keep the [last values](crate::features::last_values) of this node in step with its
//! peers, its view and its data directory.

pub(crate) mod descriptions;
pub(crate) mod repair;
pub(crate) mod succession;
