//! The log of the process: a filter that limits repeated lines, and a writer that never blocks.
//!
//! A log must not bring a node down. If it cannot be written, or nobody reads
//! it, lines are lost and nothing else happens. Clients and peers can cause
//! the same line a million times, so each place in the code writes only a few
//! lines a minute. The log also reports how many lines were left out.

mod limit;
mod writer;

use std::error::Error;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub use limit::CallSiteLimit;
pub use writer::LogWriter;

/// The number of log lines that this process has lost since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LostLines {
    /// Lines that exceeded the limit of their call site.
    pub limited: u64,
    /// Lines that could not be written, or not fast enough.
    pub unwritten: u64,
}

impl LostLines {
    /// Returns the present counts.
    pub fn now() -> Self {
        Self {
            limited: LIMITED.load(Relaxed),
            unwritten: UNWRITTEN.load(Relaxed),
        }
    }
}

/// Formats an error and its cause in one line.
pub fn with_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

// Global, because a process has one log.
static LIMITED: AtomicU64 = AtomicU64::new(0);
static UNWRITTEN: AtomicU64 = AtomicU64::new(0);
