//! The quorum: decides which side of a partition may do exclusive work, such as claims and serial jobs.
//!
//! The nodes agree on a [roll] of voters. A majority of one roll chooses the next one in a [proposal], so the voters
//! follow the nodes that come and go. A node that does exclusive work has a [lease] from a majority, and each voter
//! remembers the [lessees] in its [vote]. The [participant] decides all of this without I/O, the [service] connects
//! it with features, and the [task] with peers and the disk.
//!
//! The quorum knows no claim and no job, keeps no log, and sends nothing while the nodes stay the same and none wants
//! a lease. `docs/quorum.md` explains why the rules are safe.

mod file;
pub(crate) mod lease;
pub(crate) mod lessees;
pub(crate) mod listing;
pub(crate) mod participant;
mod proposal;
mod roll;
pub(crate) mod service;
mod store;
pub(crate) mod task;
mod vote;
pub(crate) mod wire;
