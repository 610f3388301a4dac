//! Runs a program in a process group of its own, so that Ctrl-C does not interrupt it, and so that it
//! can be killed together with its children. Children that start another group are out of reach.

use std::io::{self, PipeWriter, Write};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::sleep;

/// A running program. If this is dropped before the program has exited, the whole group is killed.
pub(crate) struct ProcessGroup {
    pub(crate) leader: Child,
    watchdog: Option<Watchdog>,
}

/// A shell that reads the id of a group, and kills that group when its input ends. The system closes
/// the pipe however this process dies.
struct Watchdog {
    /// Declared first, so that a drop kills the shell before its input ends.
    _shell: Child,
    input: PipeWriter,
}

impl ProcessGroup {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self {
            leader: command.process_group(0).spawn()?,
            watchdog: None,
        })
    }

    /// Like [`spawn`](Self::spawn), but the group is also killed if this process dies, even of SIGKILL.
    pub(crate) fn spawn_watched(command: &mut Command) -> io::Result<Self> {
        let mut watchdog = Watchdog::spawn()?;
        let mut group = Self::spawn(command)?;
        if let Some(id) = group.leader.id() {
            watchdog.input.write_all(format!("{id}\n").as_bytes())?;
        }
        group.watchdog = Some(watchdog);
        Ok(group)
    }

    /// Waits for the program to exit, and then kills the rest of its group. Once `stop` is done,
    /// the program has one second until SIGTERM, and two more until SIGKILL.
    pub(crate) async fn run_until(
        mut self,
        stop: impl Future<Output = ()>,
    ) -> io::Result<ExitStatus> {
        let group = self.leader.id();
        let overdue = async {
            stop.await;
            sleep(Duration::from_secs(1)).await;
        };
        tokio::select! {
            _ = self.leader.wait() => {}
            () = overdue => {
                // A wrapper such as `npx` may exit before its children have cleaned up.
                signal_group(group, Signal::TERM);
                sleep(Duration::from_secs(2)).await;
            }
        }
        signal_group(group, Signal::KILL);
        self.leader.wait().await
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        signal_group(self.leader.id(), Signal::KILL);
    }
}

fn signal_group(leader: Option<u32>, signal: Signal) {
    if let Some(leader) = leader.and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        // The group may have ended just now.
        let _ = kill_process_group(leader, signal);
    }
}

impl Watchdog {
    fn spawn() -> io::Result<Self> {
        const SCRIPT: &str = r#"read -r group || exit; read -r end; kill -KILL "-$group""#;
        let (reader, input) = io::pipe()?;
        let shell = Command::new("sh")
            .args(["-c", SCRIPT])
            .stdin(reader)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // It has to survive a signal to the whole group of this process.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self {
            _shell: shell,
            input,
        })
    }
}
