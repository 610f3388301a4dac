//! The sharer's log of sessions and calls, on standard error.

use std::fmt::Display;

use crate::cli::mcp::sharing::endpoint::Remote;
use crate::cli::output;

pub(super) fn log_session(caller: &Remote, id: u64, what: impl Display) {
    log(format_args!(
        "session {:08x} of {} on {} {what}",
        id >> 32,
        caller.identity,
        caller.node
    ));
}

/// Bypasses the usual log, which leaves out repeated lines.
pub(super) fn log(line: impl Display) {
    output::write_stderr(format_args!("{:.3} {line}", jiff::Timestamp::now()));
}
