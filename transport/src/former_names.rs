//! Names of earlier releases, which keep working.

pub use crate::{BudgetShare as Held, Headroom as Room};

/// The first protocol version with jobs. Every peer speaks a later one.
pub const JOBS_VERSION: u16 = 8;

#[doc(hidden)]
impl crate::Transport {
    pub fn all_take_probes(&self) -> bool {
        true
    }
}
