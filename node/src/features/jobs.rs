//! Jobs: messages that are stored until one worker has finished them.
//!
//! Three parts work together, and talk only through [messages](protocol):
//!
//! - The [scheduler] owns the [store]. It hands the jobs that this node *owns* to workers, and keeps
//!   the copies on other nodes current. Nothing that it decides leaves the node before it is on disk.
//! - The [local workers](local_workers) know which jobs run on this node, and how many slots are
//!   free. They also know the stream that each attempt writes, and need no disk.
//! - The [router] connects both with each other, and with the same parts of every peer, through one
//!   ordered [channel] for each node. When a channel restarts, both ends repeat what the other may
//!   have missed. This is the only recovery mechanism, whether a link, a node or a disk has failed.
//!
//! Nodes never vote. If two of them own one job, for example in a partition, the
//! [ranks](status::Status::outranks) of their records decide later. A node runs none of this until
//! it or a peer first uses jobs.

pub(crate) mod actions;
mod channel;
pub(crate) mod config;
mod engine;
pub(crate) mod error;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
pub(crate) mod guard;
pub(crate) mod id;
pub(crate) mod info;
mod listing;
mod local_workers;
mod notes;
pub(crate) mod options;
pub(crate) mod peer_watch;
mod placement;
pub(crate) mod protocol;
pub(crate) mod queries;
mod record;
pub(crate) mod resumption;
pub(crate) mod router;
pub(crate) mod schedule;
mod scheduler;
mod seal;
pub(crate) mod service;
mod stall;
pub(crate) mod stats;
mod status;
pub(crate) mod store;
mod stream_search;
pub(crate) mod submitting;
mod wire;
pub(crate) mod worker;
