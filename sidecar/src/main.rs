//! The `tidings` program: runs a node next to agents. Other commands inspect
//! a running cluster, send and receive messages, and create certificates.

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic where nothing can be written"
)]

mod cli;
mod settings;

use std::process::ExitCode;

use tidings_memcpy as _;

use crate::cli::Cli;
use crate::cli::output::{self, StdoutClosed};

/// jemalloc returns memory to the system a few seconds after it is freed. The system's
/// allocator keeps most of what a burst took for as long as the process lives.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let Cli { logging, command } = Cli::read();
    let logging = match logging.start(command.log_level(), command.background()) {
        Ok(logging) => logging,
        Err(error) => {
            output::write_stderr(format_args!("error: {error:#}"));
            return ExitCode::FAILURE;
        }
    };
    let code = match command.execute() {
        Ok(code) => code,
        Err(error) if error.is::<StdoutClosed>() => ExitCode::SUCCESS,
        Err(error) => {
            logging.report(&error);
            ExitCode::FAILURE
        }
    };
    logging.finish();
    code
}
