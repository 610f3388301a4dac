//! The process of a shared server.

use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Fuse, FusedFuture, LocalBoxFuture};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::lines::{LINE_BYTES_MAX, Line};
use super::pipe::{Pipe, Piped};
use super::rpc::Rpc;
use crate::cli::process_group::ProcessGroup;

/// Dropping this kills the whole process group, and so does the death of the sharer.
pub(super) struct Process {
    pub(super) pipe: Pipe<ChildStdout, ChildStdin>,
    stop: CancellationToken,
    /// Says how the server has ended, once its group is gone.
    end: Fuse<LocalBoxFuture<'static, String>>,
}

pub(super) enum Output {
    Message(Rpc),
    /// The beginning of a line that is not JSON-RPC.
    Other(String),
    /// Nothing has to be passed on, but the server may have capacity again.
    Progress,
    Failed(String),
}

impl Process {
    /// A process that serves only one caller finds its identity, role and node in the environment.
    pub(super) fn spawn(words: &[OsString], caller: Option<[&str; 3]>) -> Result<Self, String> {
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        // A tool that shows its environment would give the sharer's credentials to callers.
        for name in ["TOKEN", "USER", "PASSWORD", "SERVER", "HTTP_SERVER"] {
            command.env_remove(format!("TIDINGS_{name}"));
        }
        for (index, name) in ["IDENTITY", "ROLE", "NODE"].iter().enumerate() {
            let name = format!("TIDINGS_SENDER_{name}");
            match caller {
                Some(values) => command.env(name, values[index]),
                None => command.env_remove(name),
            };
        }
        let mut group = ProcessGroup::spawn_watched(&mut command)
            .map_err(|error| format!("cannot start the server: {error}"))?;
        let stdout = group.leader.stdout.take().expect("it is piped");
        let stdin = group.leader.stdin.take().expect("it is piped");
        let stop = CancellationToken::new();
        let ended = group.run_until(stop.clone().cancelled_owned());
        let end = async move {
            let status = ended
                .await
                .map_or_else(|error| error.to_string(), |status| status.to_string());
            sleep(LAST_BYTES).await;
            format!("the server has ended ({status}); the sharer's log has its error output")
        };
        Ok(Self {
            pipe: Pipe::new(stdout, stdin),
            stop,
            end: end.boxed_local().fuse(),
        })
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>, may_read: bool) -> Poll<Output> {
        if self.pipe.backlog() > 2 * LINE_BYTES_MAX {
            return Poll::Ready(Output::Failed("the server does not read its input".into()));
        }
        match self.pipe.poll(context, may_read) {
            Poll::Ready(Piped::Line(Line::Message(message))) => {
                return Output::Message(message).into();
            }
            Poll::Ready(Piped::Line(Line::Other(text))) => return Output::Other(text).into(),
            Poll::Ready(Piped::Line(Line::Refused(response))) => self.pipe.send(&response),
            Poll::Ready(Piped::Closed) => self.stop.cancel(),
            Poll::Ready(Piped::Drained) => {}
            Poll::Pending if !may_read => return Poll::Pending,
            Poll::Pending => return self.end.poll_unpin(context).map(Output::Failed),
        }
        Output::Progress.into()
    }

    /// Ends the server as MCP prescribes: first by closing its input, and then with signals.
    pub(super) async fn stop(mut self) {
        let _ = timeout(LAST_BYTES, self.pipe.flush()).await;
        self.stop.cancel();
        if !self.end.is_terminated() {
            tokio::select! {
                _ = &mut self.end => {}
                () = self.pipe.close() => drop(self.end.await),
            }
        }
    }
}

/// Whether the program is a file, either by its path or in a directory of `PATH`.
pub(super) fn exists(program: &Path) -> bool {
    match std::env::var_os("PATH") {
        _ if program.components().count() > 1 => program.is_file(),
        Some(dirs) => std::env::split_paths(&dirs).any(|dir| dir.join(program).is_file()),
        None => true,
    }
}

/// How long to wait for the last bytes in a pipe, which a process outside the group may keep open.
const LAST_BYTES: Duration = Duration::from_millis(100);
