//! The flags of `tidings mcp share`.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, ValueEnum, value_parser};
use tidings_servers::sharing::revision;
use tidings_servers::sharing::rpc::Rpc;

#[derive(Debug, Args)]
pub(super) struct Options {
    /// The server's program and its arguments
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
    /// Serve all sessions from one process, without roots, logging and tasks
    #[arg(long)]
    pub(super) shared: bool,
    /// The MCP revision for a shared process that supports both [default: that of the first host]
    #[arg(long, value_name = "YEAR", requires = "shared")]
    pub(super) revision: Option<Revision>,
    /// Offer only the tools with these exact names, separated by commas [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(super) tools: Option<Vec<String>>,
    /// The most sessions at a time, and so the most processes. Further hosts get an error
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = value_parser!(u16).range(1..=1024))]
    pub(super) sessions_max: u16,
    /// How long to keep the session of a silent caller, such as a sleeping laptop
    #[arg(long, value_name = "TIME", default_value = "2h", value_parser = parse_time)]
    pub(super) session_expiry: Duration,
    /// How long the server may take to start, and how long one call may block the others with --shared
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_time)]
    pub(super) hang_timeout: Duration,
    /// How long running calls may take after SIGTERM or Ctrl-C. A second signal ends them at once
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = tidings::config::parse_duration)]
    pub(super) stop_timeout: Duration,
    /// Also serve anonymous callers, and callers on nodes without identities although your own node has identities
    #[arg(long)]
    pub(super) allow_unverified: bool,
    /// Pass the hosts' roots on to the server. With some servers, a caller can then choose any directory of this machine
    #[arg(long, conflicts_with = "shared")]
    pub(super) roots: bool,
    /// Hide the hosts' roots from the server, which is the default
    #[arg(long, overrides_with = "roots")]
    no_roots: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
pub(super) enum Revision {
    #[value(name = "2025")]
    Handshake,
    #[value(name = "2026")]
    Stateless,
}

impl Revision {
    /// Returns the revision of a host that begins with this request.
    pub(super) fn of(request: &Rpc) -> Self {
        match revision::is_stateless(request) && !request.is("initialize") {
            true => Self::Stateless,
            false => Self::Handshake,
        }
    }
}

/// A shorter time would end healthy sessions between two heartbeats.
fn parse_time(text: &str) -> anyhow::Result<Duration> {
    let time = tidings::config::parse_duration(text)?;
    ensure!(time >= Duration::from_secs(2), "the minimum is 2s");
    Ok(time)
}
