//! Runs a program in a [session] of its own, so that Ctrl-C does not interrupt it, and so that it can be
//! ended together with its children.

mod session;

use std::io::{self, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::session::{SIGNAL_SCRIPT, Session};

/// A running program. If this is dropped before the program has exited, all its processes are killed.
pub(crate) struct ProcessGroup {
    pub(crate) leader: Child,
    session: Session,
    watchdog: Option<Watchdog>,
}

/// A program that is killed or paused at a deadline, even if this process is frozen. It is also killed when this
/// value is dropped or this process dies, whether or not its leader has exited.
pub(crate) struct LeasedGroup {
    pub(crate) leader: Child,
    session: Session,
    timer: Option<Timer>,
    /// The first deadline at which a timer may have paused the program.
    pauses_at: Option<Instant>,
    watchdog: Watchdog,
}

/// The action that a watchdog takes on its session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overdue {
    Kill,
    Pause,
}

/// A second watchdog, whose input is held open only by `sleep`. Both are children of this process,
/// so replacing a timer leaves no orphans.
struct Timer {
    /// Declared first, so that a drop kills the shell before its input ends.
    shell: Child,
    _sleep: Child,
}

/// A shell that reads the id of a session. When its input ends, it pauses that session, or kills it and then its own group.
/// The system closes the pipe however this process dies.
struct Watchdog {
    /// Declared first, so that a drop kills the shell before its input ends.
    shell: Child,
    input: PipeWriter,
}

impl ProcessGroup {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        let (session, leader) = Session::spawn(command)?;
        Ok(Self {
            leader,
            session,
            watchdog: None,
        })
    }

    /// Like [`spawn`](Self::spawn), but the group is also killed if this process dies, even of SIGKILL.
    pub(crate) fn spawn_watched(command: &mut Command) -> io::Result<Self> {
        let mut watchdog = Watchdog::spawn(Stdio::null(), OWN_GROUP, Overdue::Kill)?;
        let mut group = Self::spawn(command)?;
        watchdog.watch(group.session)?;
        group.watchdog = Some(watchdog);
        Ok(group)
    }

    /// Waits for the program to exit, and then kills the rest of its group. Once `stop` is done,
    /// the program has one second until SIGTERM, and two more until SIGKILL.
    pub(crate) async fn run_until(
        mut self,
        stop: impl Future<Output = ()>,
    ) -> io::Result<ExitStatus> {
        let session = self.session;
        let overdue = async {
            stop.await;
            sleep(Duration::from_secs(1)).await;
        };
        tokio::select! {
            _ = self.leader.wait() => {}
            () = overdue => {
                // A wrapper such as `npx` may exit before its children have cleaned up.
                session.signal(Signal::TERM);
                sleep(Duration::from_secs(2)).await;
            }
        }
        session.signal(Signal::KILL);
        self.leader.wait().await
    }

    /// Waits for the program to exit. If `stop` is done first, all its processes get SIGTERM, and SIGKILL
    /// after the time that `stop` returns.
    pub(crate) async fn wait_or_stop(
        &mut self,
        stop: impl Future<Output = Duration>,
    ) -> io::Result<ExitStatus> {
        let time = tokio::select! {
            status = self.leader.wait() => return status,
            time = stop => time,
        };
        if !time.is_zero() {
            self.session.signal(Signal::TERM);
            let _ = timeout(time, all_exited(&mut self.leader, self.session)).await;
        }
        self.session.signal(Signal::KILL);
        self.leader.wait().await
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if self.leader.id().is_some() {
            self.session.signal(Signal::KILL);
        }
    }
}

impl LeasedGroup {
    /// Starts a program without a deadline. If this process dies, `lock` stays open until the group
    /// has been killed.
    pub(crate) fn spawn(command: &mut Command, lock: OwnedFd) -> io::Result<Self> {
        let watchdog = Watchdog::spawn(lock.into(), OWN_GROUP, Overdue::Kill)?;
        let (session, leader) = Session::spawn(command)?;
        let mut group = Self {
            leader,
            session,
            timer: None,
            pauses_at: None,
            watchdog,
        };
        group.watchdog.watch(session)?;
        Ok(group)
    }

    /// Replaces the file that stays open until the group has been killed. Set the deadline again afterwards.
    pub(crate) fn replace_lock(&mut self, lock: OwnedFd) -> io::Result<()> {
        let mut watchdog = Watchdog::spawn(lock.into(), OWN_GROUP, Overdue::Kill)?;
        watchdog.watch(self.session)?;
        self.watchdog = watchdog;
        Ok(())
    }

    /// Sets the deadline. The former one applies until the new timer runs. A paused program continues
    /// if the new deadline has not passed.
    pub(crate) async fn set_deadline(
        &mut self,
        deadline: Instant,
        overdue: Overdue,
    ) -> io::Result<()> {
        // A timer dies with the first watchdog, so it cannot hit a later session that has the same id.
        let watchdogs = self.watchdog.shell.id().map_or(OWN_GROUP, u32::cast_signed);
        let mut watchdog = Watchdog::spawn(Stdio::null(), watchdogs, overdue)?;
        watchdog.watch(self.session)?;
        let time_left = deadline.saturating_duration_since(Instant::now());
        let sleep = Command::new("sleep")
            .arg(format!("{:.3}", time_left.as_secs_f64()))
            .stdout(watchdog.input.try_clone()?)
            .process_group(watchdogs)
            .kill_on_drop(true)
            .spawn()?;
        let former = self.timer.replace(Timer {
            shell: watchdog.shell,
            _sleep: sleep,
        });
        if overdue == Overdue::Kill {
            return Ok(());
        }
        // The former timer must not pause the program after it has continued.
        if let Some(mut former) = former {
            former.shell.kill().await?;
        }
        let soon = Instant::now() + TIMER_SLACK;
        let pauses_at = self.pauses_at.get_or_insert(deadline);
        if soon < deadline && std::mem::replace(pauses_at, deadline) <= soon {
            self.session.signal(Signal::CONT);
        }
        Ok(())
    }

    pub(crate) fn terminate(&self) {
        self.session.signal(Signal::TERM);
    }

    /// Waits until all processes have exited. Cancelling the call loses nothing.
    pub(crate) async fn ended(&mut self) {
        all_exited(&mut self.leader, self.session).await;
    }

    /// Waits for all processes to exit, and kills the remaining ones at the deadline.
    pub(crate) async fn end_by(mut self, deadline: Instant) -> io::Result<ExitStatus> {
        let _ = timeout_at(deadline, self.ended()).await;
        self.session.signal(Signal::KILL);
        self.leader.wait().await
    }
}

impl Drop for LeasedGroup {
    fn drop(&mut self) {
        self.session.signal(Signal::KILL);
    }
}

async fn all_exited(leader: &mut Child, session: Session) {
    let _ = leader.wait().await;
    session.ended().await;
}

impl Watchdog {
    fn watch(&mut self, Session(id): Session) -> io::Result<()> {
        self.input
            .write_all(format!("{}\n", id.as_raw_nonzero()).as_bytes())
    }

    /// The shell never writes to `kept_open`. It must not run in the group of this process, because it
    /// has to survive a signal to that whole group.
    fn spawn(kept_open: Stdio, in_group: i32, overdue: Overdue) -> io::Result<Self> {
        let action = match overdue {
            Overdue::Kill => format!("signal=KILL; {SIGNAL_SCRIPT}; kill -KILL 0"),
            Overdue::Pause => format!("signal=STOP; {SIGNAL_SCRIPT}"),
        };
        let script = format!("read -r session || exit; read -r end; {action}");
        let (reader, input) = io::pipe()?;
        let shell = Command::new("sh")
            .args(["-c", &script])
            .stdin(reader)
            .stdout(kept_open)
            .stderr(Stdio::null())
            .process_group(in_group)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self { shell, input })
    }
}

/// Covers the rounding of a timer's time, and the time that a signal takes to reach all processes.
const TIMER_SLACK: Duration = Duration::from_millis(100);
/// Makes a new process the leader of a new group.
const OWN_GROUP: i32 = 0;
