//! Claims: at most one holder for each name.
//!
//! Each claimant has a [ticket], which is a membership. So membership shows every node who waits for a
//! name, and in which order. The first in line becomes the holder once all live peers have confirmed that
//! they know its ticket and have none before it. The [arbiter] decides this without I/O, the [service]
//! connects it with sessions, and the [task] connects it with peers. A ticket also competes with those for
//! overlapping [paths]. By default, its node also needs a lease from a [majority].
//!
//! Only a bound on the [numbers] is stored on disk, and no message is routed: the holder's session makes an ordinary
//! subscription. `docs/claim-protocol.md` explains why the rules are safe.

mod arbiter;
pub(crate) mod error;
mod leases;
mod lines;
pub(crate) mod listing;
mod majority;
mod numbers;
pub(crate) mod options;
mod paths;
mod polls;
pub(crate) mod reason;
pub(crate) mod release;
pub(crate) mod service;
pub(crate) mod task;
#[cfg(test)]
mod tests;
pub(crate) mod ticket;
pub(crate) mod wait;
pub(crate) mod wire;
