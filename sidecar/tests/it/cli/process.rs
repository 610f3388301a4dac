use std::cell::RefCell;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::Instant;

use crate::DEADLINE;

/// Returns a command for the program, without settings from the environment of this test.
pub(crate) fn tidings(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidings"));
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("TIDINGS_") || name.starts_with("OTEL_"))
        {
            command.env_remove(name);
        }
    }
    for name in ["HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"] {
        command.env_remove(name);
    }
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Runs the program to its end.
pub(crate) fn output(arguments: &[&str]) -> Output {
    tidings(arguments).output().unwrap()
}

/// Runs the program, which must succeed, and returns its output.
pub(crate) fn printed(arguments: &[&str]) -> String {
    let output = output(arguments);
    assert!(
        output.status.success(),
        "{arguments:?}: {}",
        text(&output.stderr)
    );
    text(&output.stdout)
}

/// Runs the program, which must fail with a single line on standard error, and returns that line.
pub(crate) fn complaint(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stderr));
    assert_eq!(text(&output.stdout), "");
    let complaint = text(&output.stderr);
    assert_eq!(complaint.lines().count(), 1, "{complaint}");
    complaint.trim_end().to_owned()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// A process that runs until a signal or the test ends it.
pub(crate) struct Running {
    child: Child,
    errors: Receiver<String>,
    /// Lines that were skipped while a test waited for another one.
    passed: RefCell<Vec<String>>,
}

impl Running {
    pub(crate) fn start(command: Command) -> Self {
        Self::printing_to(Stdio::piped(), command)
    }

    pub(crate) fn printing_to(stdout: impl Into<Stdio>, mut command: Command) -> Self {
        command.stdout(stdout).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let stderr = child.stderr.take().unwrap();
        let (sender, errors) = channel();
        thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Self {
            child,
            errors,
            passed: RefCell::default(),
        }
    }

    /// Waits for a line on standard error that contains this text.
    pub(crate) fn says(&self, text: &str) -> String {
        let mut seen = Vec::new();
        loop {
            match self.errors.recv_timeout(DEADLINE) {
                Ok(line) if line.contains(text) => return line,
                Ok(line) => {
                    self.passed.borrow_mut().push(line.clone());
                    seen.push(line);
                }
                Err(error) => panic!("{error}: {text:?} is not among {seen:?}"),
            }
        }
    }

    /// Returns a line that contains this text, whether
    /// it has been read already or is still to come.
    pub(crate) fn has_said(&self, text: &str) -> String {
        let passed = self.passed.borrow();
        let line = passed.iter().find(|line| line.contains(text)).cloned();
        drop(passed);
        line.unwrap_or_else(|| self.says(text))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn stdout(&mut self) -> BufReader<ChildStdout> {
        BufReader::new(self.child.stdout.take().unwrap())
    }

    /// Waits for the end of the process. Returns its exit code and the rest of standard error.
    pub(crate) fn end(mut self) -> (Option<i32>, String) {
        let mut rest = String::new();
        loop {
            match self.errors.recv_timeout(DEADLINE) {
                Ok(line) => rest += &(line + "\n"),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(error) => panic!("{error}: it does not end: {rest}"),
            }
        }
        (self.child.wait().unwrap().code(), rest)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A running node, on free ports.
pub(crate) struct Node {
    pub(crate) running: Running,
    pub(crate) client: String,
    pub(crate) http: String,
}

impl Node {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::start_as(|command| command, arguments)
    }

    /// Starts a node with a command that `change` makes from the usual one.
    pub(crate) fn start_as(change: impl FnOnce(Command) -> Command, arguments: &[&str]) -> Self {
        let any = "127.0.0.1:0";
        let mut command = tidings(&["run", "--client", any, "--http", any]);
        command.args(arguments);
        Self::of(change(command))
    }

    /// Starts a node with these environment variables.
    pub(crate) fn start_with(variables: &[(&str, &str)]) -> Self {
        let change = |mut command: Command| {
            command.envs(variables.iter().copied());
            command
        };
        Self::start_as(change, &[])
    }

    /// Starts a node with the ports 24222 and 28222 of this IP address.
    pub(crate) fn start_at(ip: &str) -> Self {
        let (client, http) = (format!("{ip}:24222"), format!("{ip}:28222"));
        Self::of(tidings(&["run", "--client", &client, "--http", &http]))
    }

    /// Starts a node with this command, and waits until it listens.
    pub(crate) fn of(mut command: Command) -> Self {
        if would_store_in_home(&command) {
            command.env("TIDINGS_DATA_DIR", "none");
        }
        command.args(["--log-format", "json"]);
        let running = Running::start(command);
        let line: Value = serde_json::from_str(&running.says("listening")).unwrap();
        let addr = |listener: &str| line[listener].as_str().unwrap().to_owned();
        let (client, http) = (addr("client"), addr("http"));
        Self {
            running,
            client,
            http,
        }
    }

    pub(crate) fn subscriber(&self, arguments: &[&str]) -> Running {
        let mut command = tidings(&["sub", "--server", &self.client]);
        command.args(arguments);
        let running = Running::start(command);
        running.says("subscribed");
        running
    }

    /// Starts a process that answers requests.
    pub(crate) fn answerer(&self, arguments: &[&str]) -> Running {
        let mut command = tidings(&["reply", "--server", &self.client]);
        command.args(arguments);
        let running = Running::start(command);
        running.says("answering");
        running
    }

    pub(crate) fn nodes(&self) -> Vec<Value> {
        serde_json::from_str(&printed(&["nodes", "--http", &self.http, "--json"])).unwrap()
    }

    pub(crate) fn publish(&self, arguments: &[&str]) {
        printed(&[&["pub", "--server", &self.client], arguments].concat());
    }
}

/// Whether the command runs a node whose data directory would be in the home of the user who runs the tests.
fn would_store_in_home(command: &Command) -> bool {
    let arguments: Vec<_> = command.get_args().collect();
    let variable = |name| command.get_envs().find(|(key, _)| *key == name)?.1;
    let flag = arguments.windows(2).find(|pair| pair[0] == "--config");
    let file = flag
        .map(|pair| pair[1])
        .or_else(|| variable("TIDINGS_CONFIG"));
    let settings = file.and_then(|file| fs::read_to_string(file).ok());
    arguments.iter().any(|argument| *argument == "run")
        && !settings.is_some_and(|text| text.contains("data_dir"))
        && ["TIDINGS_DATA_DIR", "XDG_STATE_HOME"]
            .into_iter()
            .all(|name| variable(name).is_none())
}

/// Returns an IP address of this machine that no other test uses, so
/// its ports are free whenever the test starts a node there.
pub(crate) fn own_ip() -> String {
    static LAST: AtomicU32 = AtomicU32::new(0);
    // A process has an id of up to 22 bits, and few tests of one process need an address.
    let [_, a, b, c] = (std::process::id() * 4 + LAST.fetch_add(1, Relaxed)).to_be_bytes();
    format!("127.{a}.{b}.{c}")
}

/// Waits until the condition is true. Checks become rarer during a long wait, because most of them
/// start a process.
#[track_caller]
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    const POLL: Duration = Duration::from_millis(20);
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "not in time: {what}");
        thread::sleep((start.elapsed() / 4).clamp(POLL, 10 * POLL));
    }
}

pub(crate) fn lines(reader: impl Read) -> Vec<String> {
    BufReader::new(reader).lines().map(Result::unwrap).collect()
}

pub(crate) fn path(directory: &TempDir, name: &str) -> String {
    directory.path().join(name).to_str().unwrap().to_owned()
}
