//! The dialogue between the benchmark and a peer process.
//!
//! A peer gets its [`Job`] as an argument. It prints `listening` once the other peer may start, and
//! `ready` once it is set up. After a line on its input it finishes its part and prints a [`Report`].
//! It exits at the end of its input.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// A publisher waits while this many deliveries are outstanding. Buffers count messages, so with
/// many subscribers they would take far longer to drain than the run lasts.
pub(crate) const DELIVERIES_IN_FLIGHT_MAX: u64 = 1_000_000;

/// The work of a run.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) mode: Mode,
    pub(crate) subscribers: usize,
    pub(crate) payload_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mode {
    /// Publish to another process as fast as possible.
    Flood,
    /// Publish within the process as fast as possible.
    InProcess,
    /// Publish to another process, and wait for the last subscriber's answer each time.
    RoundTrip,
    /// Join topics while another process watches.
    Join,
}

/// The part of one process. A receiver listens, and a sender connects to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Role {
    Receiver,
    Sender,
    Both,
}

/// The instructions for a peer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) load: Load,
    pub(crate) role: Role,
    pub(crate) duration: Duration,
    /// The receiver's address.
    pub(crate) address: SocketAddr,
    /// The directory of this peer's certificate.
    pub(crate) tls_dir: PathBuf,
}

/// The observations of a peer. The reports of a run add up to its outcome.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) published: u64,
    pub(crate) delivered: u64,
    /// Messages that came again, or after a later one.
    pub(crate) disordered: u64,
    /// When each flood, round trip or join began, in nanoseconds of a clock that the peers share.
    pub(crate) started: Vec<u64>,
    /// When each of them ended.
    pub(crate) ended: Vec<u64>,
}

impl Mode {
    pub(crate) fn is_flood(self) -> bool {
        matches!(self, Self::Flood | Self::InProcess)
    }
}

/// Runs a peer process. `work` runs as a task on tokio's default runtime.
pub(crate) fn serve<F>(job: &str, work: impl FnOnce(Job) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(runtime.spawn(work(serde_json::from_str(job)?)))?
}

/// Tells the benchmark that it may start the other peer.
pub(crate) fn listening() {
    println!("listening");
}

/// Tells the benchmark that the peer is set up, and waits for its signal.
pub(crate) async fn ready() -> Result<()> {
    ask("ready").await
}

/// Prints the report, and waits while the benchmark reads the usage of the process.
pub(crate) async fn finish(report: &Report) -> Result<()> {
    ask(&serde_json::to_string(report)?).await
}

async fn ask(line: &str) -> Result<()> {
    println!("{line}");
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    Ok(())
}

/// Returns the machine's monotonic time in nanoseconds, which all processes share.
pub(crate) fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
