//! The processes of one session. That includes children with process groups of their own, such as those of
//! `timeout`, but not daemons, which begin a new session. Without `/proc`, only the leader's group is found.

use std::collections::HashSet;
use std::time::Duration;
use std::{fs, io};

use process_wrap::std::{CommandWrap, CommandWrapper, ProcessSession};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::sleep;

/// The id of a session. Its leader and the leader's process group have the same id.
#[derive(Clone, Copy)]
pub(super) struct Session(pub(super) Pid);

/// Sends `$signal` to the session `$session` from a shell.
pub(super) const SIGNAL_SCRIPT: &str = r#"
kill "-$signal" "-$session"
for stat in /proc/[0-9]*/stat; do
    read -r line <"$stat" && set -- ${line##*) } && [ "$4" = "$session" ] && kill "-$signal" "-$3"
done"#;

impl Session {
    pub(super) fn spawn(command: &mut Command) -> io::Result<(Self, Child)> {
        // The wrapper only prepares the command, so that tokio's own `Child` can be used.
        ProcessSession.pre_spawn(command.as_std_mut(), &CommandWrap::with_new("", |_| {}))?;
        let leader = command.spawn()?;
        let id = leader
            .id()
            .and_then(|id| Pid::from_raw(id.try_into().ok()?));
        Ok((Self(id.ok_or(io::ErrorKind::NotFound)?), leader))
    }

    pub(super) fn signal(self, signal: Signal) {
        let mut groups = self.groups();
        // In a chroot or a PID namespace, `/proc` may not show the session.
        groups.insert(self.0);
        for group in groups {
            // The group may have ended just now.
            let _ = kill_process_group(group, signal);
        }
    }

    /// Waits until no process is left.
    pub(super) async fn ended(self) {
        while !self.groups().is_empty() {
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the groups that have a running process.
    fn groups(self) -> HashSet<Pid> {
        let Ok(processes) = fs::read_dir("/proc") else {
            return test_kill_process_group(self.0)
                .iter()
                .map(|()| self.0)
                .collect();
        };
        let stats =
            processes.filter_map(|process| fs::read(process.ok()?.path().join("stat")).ok());
        let members = stats.filter_map(|stat| parse_stat(&String::from_utf8_lossy(&stat)));
        members
            .filter_map(|(group, session)| (session == self.0).then_some(group))
            .collect()
    }
}

/// Returns the group and the session of a process, unless it has exited. See proc_pid_stat(5).
fn parse_stat(stat: &str) -> Option<(Pid, Pid)> {
    let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let id = |index: usize| Pid::from_raw(fields.get(index)?.parse().ok().filter(|id| *id > 0)?);
    // A process whose first thread has exited shows as a zombie, although its other threads run.
    let has_exited = fields[0] == "Z" && fields.get(17) == Some(&"1");
    id(2).zip(id(3)).filter(|_| !has_exited)
}
