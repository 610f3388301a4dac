//! The duties of process 1 of a container: it inherits every orphan, and the kernel gives it only
//! the signals that it listens for. So it runs the command as its child, as an init system would.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::Context;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::signal::unix::SignalKind;

use crate::cli::signals::{self, Stop, StopSignals};

/// Runs this command again as a child. Passes signals on and reaps orphans until the child ends.
pub(crate) async fn supervise() -> anyhow::Result<ExitCode> {
    let mut stops = StopSignals::listen()?;
    let mut exits = signals::listen(SignalKind::child())?;
    let program = std::env::current_exe().context("cannot find this program")?;
    let mut command = Command::new(program);
    // In the group of this process, the child would get each Ctrl-C twice.
    command.args(std::env::args_os().skip(1)).process_group(0);
    let child = Pid::from_child(&command.spawn().context("cannot run this program")?);
    loop {
        tokio::select! {
            stop = stops.next() => {
                let signal = if stop == Stop::Interrupt { Signal::INT } else { Signal::TERM };
                kill_process(child, signal).context("cannot pass a signal on")?;
            }
            _ = exits.recv() => {
                while let Ok(Some((exited, status))) = wait(WaitOptions::NOHANG) {
                    if exited == child {
                        let of_signal = status.terminating_signal().map(|signal| 128 + signal);
                        let code = status.exit_status().or(of_signal).unwrap_or(1);
                        return Ok(u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from));
                    }
                }
            }
        }
    }
}
