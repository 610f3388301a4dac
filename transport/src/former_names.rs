//! Names of earlier releases, which keep working.

pub use crate::{BudgetShare as Held, Headroom as Room};
