//! `tidings mcp notices`, and the Unix socket through which `tidings mcp serve` gives it the notices.
//!
//! A host runs that command as a hook or a monitor. The socket ties it to the server: it needs no
//! credentials or list of senders of its own, and it ends when the server does.

use std::fs::{self, File};
use std::future::pending;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use tidings_servers::api::McpAgentName;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep};

use super::ancestors::Ancestors;
use super::name;
use crate::cli::output;
use crate::cli::setup::place::Place;
use crate::cli::state_dir::StateDir;

/// Print a line whenever `tidings mcp serve --wake-for` has a notice of waiting mail or jobs
///
/// This is for the hooks and monitors of a host. The command ends with that server, or when a second
/// one for the same server replaces it. Of several servers with the name, it chooses that of its own host.
#[derive(Debug, Args)]
pub(crate) struct NoticesArgs {
    /// The agent's name [default: the name that `tidings mcp serve` has in Claude Code]
    #[arg(long, value_name = "NAME", env = name::VARIABLE, hide_env_values = true)]
    name: Option<McpAgentName>,
    /// Print one notice on standard error and exit with 2, which wakes Claude Code from a hook
    #[arg(long)]
    hook: bool,
}

/// The server's end. Each server has its own socket, and beside it a locked file with its process id.
#[derive(Debug)]
pub(super) struct NoticeSocket {
    name: McpAgentName,
    bound: Option<Bound>,
    has_failed: bool,
    reader: Option<std::os::unix::net::UnixStream>,
}

#[derive(Debug)]
struct Bound {
    listener: UnixListener,
    _lock: File,
}

pub(crate) async fn notices(args: NoticesArgs) -> anyhow::Result<ExitCode> {
    let is_for_claude_code = args.hook || args.name.is_none();
    let host = std::env::var("CLAUDE_PID")
        .ok()
        .filter(|_| is_for_claude_code);
    let ancestors = Ancestors::up_to(host.and_then(|pid| pid.parse().ok()));
    let name = args.name.unwrap_or_else(|| name::default("claude-code"));
    // The host starts its hooks and its servers at the same time.
    let deadline = Instant::now() + SERVER_WAIT_MAX;
    let stream = loop {
        if let Some(stream) = connect(&name, &ancestors).await {
            break stream;
        }
        ensure!(
            Instant::now() < deadline,
            "no `tidings mcp serve --wake-for …` runs with the name `{name}`"
        );
        sleep(RETRY_DELAY).await;
    };
    let mut lines = BufReader::new(stream).lines();
    while let Ok(Some(notice)) = lines.next_line().await {
        if args.hook {
            output::write_stderr(notice);
            return Ok(ExitCode::from(2));
        }
        output::write_stdout(notice + "\n")?;
    }
    Ok(ExitCode::SUCCESS)
}

impl NoticeSocket {
    pub(super) fn new(name: &McpAgentName) -> Self {
        Self {
            name: name.clone(),
            bound: None,
            has_failed: false,
            reader: None,
        }
    }

    /// Waits for a new reader, which replaces the present one. A host starts a hook after every turn,
    /// so readers would otherwise pile up.
    pub(super) async fn accept(&mut self) {
        while !self.has_failed {
            if let Some(bound) = &self.bound {
                let accepted = bound.listener.accept().await;
                if let Ok(reader) = accepted.and_then(|(reader, _)| reader.into_std()) {
                    self.reader = Some(reader);
                    return;
                }
            } else {
                match self.bind() {
                    Ok(bound) => self.bound = bound,
                    Err(error) => {
                        output::write_stderr(format_args!("cannot offer notices: {error:#}"));
                        self.has_failed = true;
                    }
                }
            }
            sleep(RETRY_DELAY).await;
        }
        pending().await
    }

    /// Returns whether a reader has taken the notice. It never waits for one.
    pub(super) fn send(&mut self, notice: &str) -> bool {
        let line = format!("{notice}\n");
        self.reader
            .take_if(|reader| reader.write_all(line.as_bytes()).is_err());
        self.reader.is_some()
    }

    /// Listens at the first free socket of the name. Returns `None` if other servers have all.
    fn bind(&self) -> anyhow::Result<Option<Bound>> {
        let state = StateDir::of_environment()?;
        Place::find(Some(&state.path.join(DIRECTORY)))?.create()?;
        for path in socket_paths(&state, &self.name) {
            let problem = || format!("cannot listen at {}", path.display());
            let lock_path = path.with_extension("lock");
            let lock = File::options().create(true).append(true).open(&lock_path);
            let lock = lock.with_context(problem)?;
            if lock.try_lock().is_err() {
                continue;
            }
            fs::write(lock_path, std::process::id().to_string()).with_context(problem)?;
            // An earlier server has left its socket, unless this is the first.
            let _ = fs::remove_file(&path);
            return Ok(Some(Bound {
                listener: UnixListener::bind(&path).with_context(problem)?,
                _lock: lock,
            }));
        }
        Ok(None)
    }
}

/// Connects to the server of this name that is most closely related to this process.
async fn connect(name: &McpAgentName, ancestors: &Ancestors) -> Option<UnixStream> {
    // The host may not have passed XDG_STATE_HOME on to its server.
    let dirs = [StateDir::of_environment().ok(), StateDir::in_home()];
    let paths = dirs
        .iter()
        .flatten()
        .flat_map(|dir| socket_paths(dir, name));
    let with_distance = |path: PathBuf| {
        let server = fs::read_to_string(path.with_extension("lock")).ok()?;
        Some((ancestors.distance_to(server.parse().ok())?, path))
    };
    let mut servers: Vec<_> = paths.filter_map(with_distance).collect();
    servers.sort_by_key(|(distance, _)| *distance);
    for (_, path) in servers {
        if let Ok(stream) = UnixStream::connect(path).await {
            return Some(stream);
        }
    }
    None
}

/// The paths have a hash of the name, because the path of a socket may have only about 100 bytes.
fn socket_paths(state: &StateDir, name: &McpAgentName) -> Vec<PathBuf> {
    let mut hasher = DefaultHasher::new();
    name.to_string().hash(&mut hasher);
    let hashes = (0..SERVERS_MAX).map(|number| hasher.finish().wrapping_add(number));
    hashes
        .map(|hash| state.path.join(format!("{DIRECTORY}/{hash:016x}")))
        .collect()
}

/// The number of servers with one name that can offer notices at a time.
const SERVERS_MAX: u64 = 64;
const DIRECTORY: &str = "notices";
const SERVER_WAIT_MAX: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);
