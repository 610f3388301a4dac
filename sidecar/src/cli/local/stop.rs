use std::fs;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::node::{CHECK_INTERVAL, LocalArgs};
use crate::cli::output;
use crate::cli::run::background::Background;
use crate::cli::run::process_file;
use crate::cli::setup::control;

/// Stop the node of `tidings start`, `init` or `join`, and return once it has ended
///
/// In a cluster, the node first hands its jobs over. Otherwise they wait on the disk for its next start.
/// The command repeats the warnings that the node logs meanwhile, which say what work it has cut.
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    #[command(flatten)]
    node: LocalArgs,
}

pub(crate) async fn stop(args: &StopArgs) -> anyhow::Result<()> {
    let node = args.node.find()?;
    let stopped = format!("Stopped the node in {}.\n", node.place.dir.display());
    if node.background.has_crashed() {
        // Taking the lock clears the record of the crash, so that no client restarts the node.
        node.background.lock()?;
    }
    if node.background.is_locked() {
        let log = node.background.log_path();
        let logged = fs::metadata(&log).map_or(0, |log| log.len() as usize);
        let ended = timeout(STOP_MAX, terminate(&node.background)).await;
        ended.context("the node has not ended yet; a second `tidings stop` ends it at once")??;
        let log = fs::read(&log).unwrap_or_default();
        // The log is shorter if the node has moved its content to the older file.
        let new_lines = String::from_utf8_lossy(log.get(logged..).unwrap_or(&log));
        for warning in new_lines.lines().filter_map(warning_in) {
            output::write_stderr(format_args!("warning: {warning}"));
        }
        return output::write_stdout(stopped);
    }
    if !node.place.is_supervised() && process_file::holder(&node.place.data_dir()).is_some() {
        control::stop(&node.place, Signal::TERM)?;
        return output::write_stdout(stopped);
    }
    if args.node.dir.is_none()
        && let Ok(Some(_)) = node.probe().await
    {
        bail!(
            "the node at {} was not started by your `tidings start`; stop it where it was started",
            node.client
        );
    }
    output::write_stdout("No node is running.\n")
}

/// Returns the text of a warning, from a line of the log in either format.
fn warning_in(line: &str) -> Option<String> {
    match serde_json::from_str::<Value>(line) {
        Ok(entry) => entry["message"]
            .as_str()
            .filter(|_| entry["level"] == "WARN")
            .map(Into::into),
        Err(_) => Some(line.split_once(" WARN ")?.1.split_once(": ")?.1.into()),
    }
}

/// Ends the node that has the directory, and not one that a client starts right afterwards.
async fn terminate(background: &Background) -> anyhow::Result<()> {
    let mut signalled = None;
    while background.is_locked() {
        let pid = background
            .pid()
            .and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        match (pid, signalled) {
            (Some(pid), None) => match kill_process(pid, Signal::TERM) {
                Ok(()) | Err(Errno::SRCH) => signalled = Some(pid),
                Err(error) => bail!("cannot signal the node: {error}"),
            },
            (Some(pid), Some(signalled)) if pid != signalled => break,
            _ => sleep(CHECK_INTERVAL).await,
        }
    }
    Ok(())
}

/// Twice the time that a node may need to hand its jobs over and leave.
const STOP_MAX: Duration = Duration::from_secs(60);
