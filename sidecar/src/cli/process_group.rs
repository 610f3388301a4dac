//! Runs a program in a process group of its own, so that Ctrl-C does not interrupt it, and so that it
//! can be killed together with its children. Children that start another group are out of reach.

use std::io::{self, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout_at};

/// A running program. If this is dropped before the program has exited, the whole group is killed.
pub(crate) struct ProcessGroup {
    pub(crate) leader: Child,
    watchdog: Option<Watchdog>,
}

/// A group that is killed at a deadline, even if this process is frozen. It is also killed when this
/// value is dropped or this process dies, whether or not its leader has exited.
pub(crate) struct LeasedGroup {
    pub(crate) leader: Child,
    id: Option<u32>,
    timer: Option<Timer>,
    watchdog: Watchdog,
}

/// A second watchdog, whose input is held open only by `sleep`. Both are children of this process,
/// so replacing a timer leaves no orphans.
struct Timer {
    /// Declared first, so that a drop kills the shell before its input ends.
    _shell: Child,
    _sleep: Child,
}

/// A shell that reads the id of a group. When its input ends, it kills that group and then its own.
/// The system closes the pipe however this process dies.
struct Watchdog {
    /// Declared first, so that a drop kills the shell before its input ends.
    shell: Child,
    input: PipeWriter,
}

impl ProcessGroup {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self {
            leader: command.process_group(OWN_GROUP).spawn()?,
            watchdog: None,
        })
    }

    /// Like [`spawn`](Self::spawn), but the group is also killed if this process dies, even of SIGKILL.
    pub(crate) fn spawn_watched(command: &mut Command) -> io::Result<Self> {
        let mut watchdog = Watchdog::spawn(Stdio::null(), OWN_GROUP)?;
        let mut group = Self::spawn(command)?;
        watchdog.watch(group.leader.id())?;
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

impl LeasedGroup {
    /// Starts a program without a deadline. If this process dies, `lock` stays open until the group
    /// has been killed.
    pub(crate) fn spawn(command: &mut Command, lock: OwnedFd) -> io::Result<Self> {
        let watchdog = Watchdog::spawn(lock.into(), OWN_GROUP)?;
        let leader = command.process_group(OWN_GROUP).spawn()?;
        let mut group = Self {
            id: leader.id(),
            leader,
            timer: None,
            watchdog,
        };
        group.watchdog.watch(group.id)?;
        Ok(group)
    }

    /// Sets the deadline. The former one applies until the new timer runs.
    pub(crate) fn kill_at(&mut self, deadline: Instant) -> io::Result<()> {
        // A timer dies with the first watchdog, so it cannot hit a later group that has the same id.
        let watchdogs = Pid::as_raw(pid(self.watchdog.shell.id()));
        let mut watchdog = Watchdog::spawn(Stdio::null(), watchdogs)?;
        watchdog.watch(self.id)?;
        let time_left = deadline.saturating_duration_since(Instant::now());
        let sleep = Command::new("sleep")
            .arg(format!("{:.3}", time_left.as_secs_f64()))
            .stdout(watchdog.input.try_clone()?)
            .process_group(watchdogs)
            .kill_on_drop(true)
            .spawn()?;
        self.timer = Some(Timer {
            _shell: watchdog.shell,
            _sleep: sleep,
        });
        Ok(())
    }

    pub(crate) fn terminate(&self) {
        signal_group(self.id, Signal::TERM);
    }

    /// Waits for the whole group to exit, and kills what is left of it at the deadline.
    pub(crate) async fn end_by(mut self, deadline: Instant) -> io::Result<ExitStatus> {
        let all_have_exited = async {
            let _ = self.leader.wait().await;
            while pid(self.id).is_some_and(|group| test_kill_process_group(group).is_ok()) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let _ = timeout_at(deadline, all_have_exited).await;
        signal_group(self.id.take(), Signal::KILL);
        self.leader.wait().await
    }
}

impl Drop for LeasedGroup {
    fn drop(&mut self) {
        signal_group(self.id, Signal::KILL);
    }
}

fn pid(id: Option<u32>) -> Option<Pid> {
    Pid::from_raw(id?.try_into().ok()?)
}

fn signal_group(leader: Option<u32>, signal: Signal) {
    if let Some(leader) = pid(leader) {
        // The group may have ended just now.
        let _ = kill_process_group(leader, signal);
    }
}

impl Watchdog {
    fn watch(&mut self, group: Option<u32>) -> io::Result<()> {
        group.map_or(Ok(()), |id| {
            self.input.write_all(format!("{id}\n").as_bytes())
        })
    }

    /// The shell never writes to `kept_open`. It must not run in the group of this process, because it
    /// has to survive a signal to that whole group.
    fn spawn(kept_open: Stdio, in_group: i32) -> io::Result<Self> {
        const SCRIPT: &str = r#"read -r group || exit; read -r end; kill -KILL "-$group" 0"#;
        let (reader, input) = io::pipe()?;
        let shell = Command::new("sh")
            .args(["-c", SCRIPT])
            .stdin(reader)
            .stdout(kept_open)
            .stderr(Stdio::null())
            .process_group(in_group)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self { shell, input })
    }
}

/// Makes a new process the leader of a new group.
const OWN_GROUP: i32 = 0;
