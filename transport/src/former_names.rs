//! Names of earlier releases, which keep working.

pub use crate::{BudgetShare as Held, Headroom as Room};

/// The first protocol version with jobs. Every peer speaks a later one.
pub const JOBS_VERSION: u16 = 8;
/// The first protocol version in which lanes carry subscriptions and the chunks of streams. Every
/// peer speaks a later one.
pub const PUSH_VERSION: u16 = 11;
/// The first protocol version with change streams. Every peer speaks at least this version.
pub const CHANGES_VERSION: u16 = 12;

#[doc(hidden)]
impl crate::Transport {
    pub fn all_take_probes(&self) -> bool {
        true
    }
}
