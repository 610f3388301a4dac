//! Runs a holder's program. The claim is renewed until the program has ended, also while it stops.
//!
//! Without renewals, the program gets SIGTERM after 70 % of the TTL, and SIGKILL after 90 %. The rest allows
//! for late timers and for clocks that run at different rates. If this process is frozen, a timer outside it
//! acts after those 90 %. It only pauses the program if the claim outlasts the freeze.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow};
use tidings::Topic;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::lease::{Ended, Event, Lease};
use crate::cli::client::retry::temporary;
use crate::cli::process_group::{LeasedGroup, Overdue};

/// Dropping it kills all processes of the program.
pub(super) struct Program(LeasedGroup);

impl Program {
    /// Starts a shell that waits for a line before it runs the command. So the command never runs
    /// unwatched, at whatever moment this process is killed or frozen.
    pub(super) fn start(
        words: &[OsString],
        topic: &Topic,
        fence: u64,
        lease: &Lease<'_>,
    ) -> anyhow::Result<Self> {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", r#"read -r _ && exec "$@""#, "sh"])
            .args(words)
            .env("TIDINGS_TOPIC", topic.as_str())
            .env("TIDINGS_FENCE", fence.to_string())
            .stdin(Stdio::piped());
        let group = LeasedGroup::spawn(&mut shell, lease.client.duplicate_socket()?);
        Ok(Self(group.context("cannot run sh")?))
    }

    /// Runs the program until it exits, the claim is lost or `stop` is cancelled. Returns only when all
    /// its processes have ended, for which they have at most `stop_timeout`.
    pub(super) async fn supervise(
        mut self,
        lease: &mut Lease<'_>,
        stop: &CancellationToken,
        stop_timeout: Duration,
        on_loss: impl FnOnce(&anyhow::Error),
    ) -> anyhow::Result<ExitCode> {
        lease.margin = lease.ttl * 3 / 10;
        let held = stop.run_until_cancelled(self.run(lease)).await;
        self.0.terminate();
        let mut deadline = Instant::now() + stop_timeout;
        let held = held.transpose();
        // From here on, losing the claim only shortens the program's time to stop, because the
        // program has finished or has already been told to stop.
        let late_loss = match held {
            Ok(_) => timeout_at(deadline, self.wait_for_end(lease))
                .await
                .ok()
                .and_then(Result::err),
            Err(_) => None,
        };
        if let Some(error) = held.as_ref().err().or(late_loss.as_ref()) {
            on_loss(error);
            if !error.is::<Ended>() && lease.check().is_ok() {
                deadline = deadline.min(Instant::now() + GRACE_WITHOUT_CONNECTION);
            } else if Ended::has_code(error, "forced") {
                deadline = deadline.min(Instant::now() + GRACE_WHEN_FORCED);
            }
        }
        let status = self.0.end_by(deadline.min(kill_time(lease))).await?;
        held?;
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        let code = code.and_then(|code| u8::try_from(code).ok());
        Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
    }

    async fn run(&mut self, lease: &mut Lease<'_>) -> anyhow::Result<()> {
        self.extend(lease).await?;
        if Instant::now() >= kill_time(lease) {
            return Err(temporary(anyhow!("the claim was not confirmed in time")));
        }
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
                event = lease.next() => self.follow(&event?, lease).await?,
            }
        }
    }

    async fn wait_for_end(&mut self, lease: &mut Lease<'_>) -> anyhow::Result<()> {
        loop {
            tokio::select! {
                biased;
                () = self.0.ended() => return Ok(()),
                event = lease.next() => self.follow(&event?, lease).await?,
            }
        }
    }

    async fn follow(&mut self, event: &Event, lease: &mut Lease<'_>) -> anyhow::Result<()> {
        match event {
            Event::Renewed => self.extend(lease).await,
            Event::Resumed => {
                self.0.replace_lock(lease.client.duplicate_socket()?)?;
                self.extend(lease).await
            }
            _ => Ok(()),
        }
    }

    async fn extend(&mut self, lease: &mut Lease<'_>) -> anyhow::Result<()> {
        let overdue = match lease.outlasts_freeze() {
            true => Overdue::Pause,
            false => Overdue::Kill,
        };
        let extended = self.0.set_deadline(kill_time(lease), overdue).await;
        lease.check()?;
        extended.context("cannot run sh and sleep, which watch the program")
    }
}

fn kill_time(lease: &Lease<'_>) -> Instant {
    lease.safe_until() - lease.ttl / 10
}

/// A successor may have begun if the connection has ended and the claim cannot be resumed: a proxy may have closed
/// both sides of the connection, or the only node may have restarted and forgotten the holder.
const GRACE_WITHOUT_CONNECTION: Duration = Duration::from_millis(100);
/// The successor starts 5 s after a forced release.
const GRACE_WHEN_FORCED: Duration = Duration::from_millis(4_500);
