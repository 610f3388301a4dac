//! The measured processes: starts them, and ends them by their ids.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::usage::ProcessUsage;

/// How much of its log an error shows.
const LOG_BYTES_MAX: usize = 4 << 10;
/// How long a process may take to print a line. It exceeds the longest run.
const LINE_WAIT_MAX: Duration = Duration::from_secs(100);

/// All running processes. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Processes {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    children: BTreeMap<u32, Child>,
    closed: bool,
}

/// A running process. Dropping this ends it.
#[derive(Debug)]
pub(crate) struct Process {
    processes: Processes,
    pid: u32,
    log: PathBuf,
    /// Its standard input and output. Unlike a pipe, a socket has a timeout.
    console: BufReader<UnixStream>,
}

impl Processes {
    /// Starts a process with its standard error in a file.
    pub(crate) fn start(&self, mut command: Command, log: &Path) -> Result<Process> {
        let mut state = self.state();
        ensure!(!state.closed, "interrupted");
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(LINE_WAIT_MAX))?;
        let child = command
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            .stderr(File::create(log)?)
            .spawn()
            .with_context(|| format!("start {:?}", command.get_program()))?;
        let pid = child.id();
        state.children.insert(pid, child);
        Ok(Process {
            processes: self.clone(),
            pid,
            log: log.to_owned(),
            console: BufReader::new(ours),
        })
    }

    /// Kills all processes and prevents new ones.
    pub(crate) fn close(&self) {
        let mut state = self.state();
        state.closed = true;
        state.children.values_mut().for_each(end);
        state.children.clear();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The processes must end even after a panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Process {
    /// Returns its usage. Fails if it has exited.
    pub(crate) fn usage(&self) -> Result<ProcessUsage> {
        ensure!(
            !self.has_ended(),
            "a process has exited; its log:\n{}",
            self.log()
        );
        ProcessUsage::of(self.pid)
    }

    /// Writes a line to its standard input.
    pub(crate) fn write_line(&mut self, line: &str) -> Result<()> {
        writeln!(self.console.get_mut(), "{line}")
            .with_context(|| format!("a process does not read; its log:\n{}", self.log()))
    }

    /// Waits for a line of its standard output.
    pub(crate) fn read_line(&mut self) -> Result<String> {
        let line = (&mut self.console).lines().next().and_then(Result::ok);
        line.with_context(|| format!("a process does not answer; its log:\n{}", self.log()))
    }

    /// Returns whether it has ended by itself.
    pub(crate) fn has_ended(&self) -> bool {
        let mut state = self.processes.state();
        let child = state.children.get_mut(&self.pid);
        child.is_none_or(|child| !matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the end of its log.
    pub(crate) fn log(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let end = &log[log.len().saturating_sub(LOG_BYTES_MAX)..];
        String::from_utf8_lossy(end).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(mut child) = self.processes.state().children.remove(&self.pid) {
            end(&mut child);
        }
    }
}

/// Runs a command to its end, and returns its standard output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let [text, errors] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(
        output.status.success(),
        "{command:?} failed: {text}{errors}"
    );
    Ok(text.trim().to_owned())
}

fn end(child: &mut Child) {
    // Fails if the process has ended by itself, which is fine.
    let _ = child.kill();
    let _ = child.wait();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_ends_when_dropped_and_none_starts_after_the_close() {
        let (processes, log) = (
            Processes::default(),
            tempfile::NamedTempFile::new().unwrap(),
        );
        let sleep = || {
            let mut command = Command::new("sleep");
            command.arg("60");
            command
        };
        let process = processes.start(sleep(), log.path()).unwrap();
        assert!(!process.has_ended());
        let pid = process.pid;
        drop(process);
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
        let process = processes.start(sleep(), log.path()).unwrap();
        processes.close();
        assert!(process.has_ended());
        assert!(processes.start(sleep(), log.path()).is_err());
    }
}
