//! Runs a holder's program, and ends it within the claim's safe time.
//!
//! Counted from the last confirmed renewal, the program gets SIGTERM after 70 % of the TTL, and SIGKILL
//! after 90 %. The rest allows for late timers and for clocks that run at different rates.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::Context;
use tidings::Topic;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::lease::{Ended, Event, Lease};
use crate::cli::process_group::LeasedGroup;

/// Dropping it kills the program's whole group.
pub(super) struct Program(LeasedGroup);

impl Program {
    /// Starts a shell that waits for a line before it runs the command. So the command never runs
    /// unwatched, at whatever moment this process is killed or frozen.
    pub(super) fn start(
        command: &str,
        topic: &Topic,
        fence: u64,
        lease: &Lease<'_>,
    ) -> anyhow::Result<Self> {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", r#"read -r _ && exec sh -c "$1""#, "sh", command])
            .env("TIDINGS_TOPIC", topic.as_str())
            .env("TIDINGS_FENCE", fence.to_string())
            .stdin(Stdio::piped());
        let group = LeasedGroup::spawn(&mut shell, lease.client.duplicate_socket()?);
        Ok(Self(group.context("cannot run sh")?))
    }

    /// Runs the program until it exits, the claim is lost or `stop` is cancelled. Returns only when the
    /// whole group has ended.
    pub(super) async fn supervise(
        mut self,
        lease: &mut Lease<'_>,
        stop: &CancellationToken,
        on_loss: impl FnOnce(&anyhow::Error),
    ) -> anyhow::Result<ExitCode> {
        lease.margin = lease.ttl * 3 / 10;
        let held = stop.run_until_cancelled(self.run(lease)).await;
        self.0.terminate();
        let grace = match &held {
            Some(Err(error)) if !error.is::<Ended>() && lease.check().is_ok() => {
                GRACE_WITHOUT_CONNECTION
            }
            _ => GRACE_MAX,
        };
        let held = held.transpose().inspect_err(on_loss);
        let deadline = kill_time(lease).min(Instant::now() + grace);
        let status = self.0.end_by(deadline).await?;
        held?;
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        let code = code.and_then(|code| u8::try_from(code).ok());
        Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
    }

    async fn run(&mut self, lease: &mut Lease<'_>) -> anyhow::Result<()> {
        self.extend(lease)?;
        if let Some(mut input) = self.0.leader.stdin.take() {
            // If the shell has been killed, its exit status says so.
            let _ = input.write_all(b"\n").await;
        }
        loop {
            tokio::select! {
                biased;
                status = self.0.leader.wait() => {
                    // The timer may have killed the program while this process was frozen.
                    return status?.signal().map_or(Ok(()), |_| lease.check());
                }
                event = lease.next() => {
                    if let Event::Renewed = event? {
                        self.extend(lease)?;
                    }
                }
            }
        }
    }

    fn extend(&mut self, lease: &Lease<'_>) -> anyhow::Result<()> {
        let extended = self.0.kill_at(kill_time(lease));
        lease.check()?;
        extended.context("cannot run sh and sleep, which watch the program")
    }
}

fn kill_time(lease: &Lease<'_>) -> Instant {
    lease.safe_until() - lease.ttl / 10
}

/// With a long TTL, a program that ignores SIGTERM would otherwise delay its successor for that long.
const GRACE_MAX: Duration = Duration::from_secs(10);
/// A successor may not wait for the TTL once the connection has ended: a proxy may have closed both of
/// its sides, or the only node may restart and forget the holder.
const GRACE_WITHOUT_CONNECTION: Duration = Duration::from_millis(100);
