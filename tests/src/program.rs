use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::wait_until;

/// Returns the root directory of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("this crate is in the repository")
}

/// Returns the program `tidings`: the one in `TIDINGS_BIN`, or one that is built now, once.
///
/// # Panics
/// When it cannot be built, because then no test can run.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(given) = std::env::var_os("TIDINGS_BIN") {
            return given.into();
        }
        let status = cargo_build().args(["--bin", "tidings"]).status();
        assert!(
            status.is_ok_and(|status| status.success()),
            "cannot build tidings"
        );
        target().join("debug/tidings")
    })
}

/// Returns an example of `tidings-mcp`, and builds it if it does not exist.
///
/// It does not rebuild an outdated example, because that would also rebuild dependencies with other
/// features. `cargo build -p tidings-mcp --examples` updates them.
pub fn example(name: &str) -> Result<PathBuf> {
    let example = target().join("debug/examples").join(name);
    if !example.exists() {
        let status = cargo_build()
            .args(["-p", "tidings-mcp", "--example", name])
            .status()?;
        ensure!(status.success(), "cannot build the example {name}");
    }
    Ok(example)
}

/// Runs a script of `tests` that installs or builds something, and returns the path
/// that it prints last.
pub fn installed(script: &str) -> Result<PathBuf> {
    let script = repository().join("tests").join(script);
    let output = Program::start(Command::new(script))?.finish()?;
    Ok(output.lines().last().unwrap_or_default().into())
}

/// Returns a program that `tests/python/venv` installs, such as `node`.
fn packaged(program: &str) -> Result<Command> {
    Ok(Command::new(
        installed("python/venv")?.with_file_name(program),
    ))
}

/// Returns `cargo build` with the profile of the tests. It leaves out the variables that describe this
/// test's package, because build scripts that read them, and their dependents, would be rebuilt with them.
fn cargo_build() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(repository());
    cargo.args(["build", "--quiet", "--profile=test"]);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    cargo
}

/// Returns cargo's target directory.
fn target() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    target.unwrap_or_else(|| repository().join("target"))
}

/// Returns the program of the last release: the one in `TIDINGS_PREVIOUS_BIN`, or one that
/// `scripts/previous` builds.
///
/// # Errors
/// When it cannot be built, for example in a shallow clone. The error says what to do.
pub fn previous_binary() -> Result<PathBuf> {
    if let Some(given) = std::env::var_os("TIDINGS_PREVIOUS_BIN") {
        let given = PathBuf::from(given);
        ensure!(
            given.is_file(),
            "TIDINGS_PREVIOUS_BIN names {given:?}, which is not a file: correct it, or unset it to build the last release"
        );
        return Ok(given);
    }
    binary(); // the previous release reuses the dependencies of this build
    installed("../scripts/previous")
}

/// Returns the number in an environment variable, with which a long run enlarges a test.
pub fn parameter(variable: &str, default: usize) -> Result<usize> {
    let value = std::env::var(variable).map_or(Ok(default), |text| text.parse());
    value.with_context(|| format!("{variable} is not a number"))
}

/// Returns a command that inherits neither our own `TIDINGS_…` variables nor this machine's proxy.
pub fn isolated(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    for name in [
        "TIDINGS_BIN",
        "TIDINGS_PREVIOUS_BIN",
        "HTTPS_PROXY",
        "https_proxy",
        "NO_PROXY",
        "no_proxy",
    ] {
        command.env_remove(name);
    }
    command
}

/// Returns the [`isolated`] program with these arguments.
pub fn tidings<S: AsRef<std::ffi::OsStr>>(arguments: impl IntoIterator<Item = S>) -> Command {
    let mut command = isolated(binary());
    command.args(arguments).stdin(Stdio::null());
    command
}

/// A process that runs beside the test and ends with it. Its output goes to a file.
#[derive(Debug)]
pub struct Program {
    child: std::process::Child,
    output: tempfile::NamedTempFile,
}

impl Program {
    /// Starts the command, with its standard output and error in one file.
    pub fn start(mut command: Command) -> Result<Self> {
        let output = tempfile::NamedTempFile::new()?;
        // Both streams share one position in the file. Otherwise they overwrite each other.
        let file = output.reopen()?;
        let child = command
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("start {:?}", command.get_program()))?;
        Ok(Self { child, output })
    }

    /// Returns everything that it has written so far.
    pub fn output(&self) -> String {
        let bytes = std::fs::read(self.output.path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until the output contains `text`. Fails if the process ends without writing them.
    pub async fn wait_for_output(&mut self, text: &str) -> Result<()> {
        wait_until(text, async || self.output().contains(text) || !self.runs()).await;
        ensure!(self.output().contains(text), "{}", self.output());
        Ok(())
    }

    /// Waits until it has written `serves` with a port of loopback, and returns the port.
    pub async fn port(&mut self) -> Result<u16> {
        self.wait_for_output("serves").await?;
        let output = self.output();
        let port = output.lines().find_map(|line| line.strip_prefix("serves "));
        let port = port.with_context(|| output.clone())?;
        Ok(port.parse()?)
    }

    /// Returns whether it still runs.
    pub fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Kills it like `kill -9`, and waits until it has ended.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends it a signal.
    pub fn signal(&self, number: Signal) -> Result<()> {
        signal(self.child.id(), number)
    }

    /// Suspends it.
    pub fn freeze(&self) -> Result<()> {
        signal(self.child.id(), Signal::STOP)
    }

    /// Resumes it.
    pub fn thaw(&self) -> Result<()> {
        signal(self.child.id(), Signal::CONT)
    }

    /// Waits until it ends by itself, and returns its output. Fails if its exit code is not 0.
    pub fn finish(mut self) -> Result<String> {
        let status = self.child.wait()?;
        ensure!(
            status.success(),
            "the program exited with {status}:\n{}",
            self.output()
        );
        Ok(self.output())
    }
}

/// The language of a test program.
#[derive(Debug, Clone, Copy)]
pub enum Language {
    /// A program in `tests/python`.
    Python,
    /// A program in `tests/javascript`.
    TypeScript,
}

impl Language {
    /// Returns the command of the program with this name, after installing its dependencies.
    pub fn command(self, program: &str) -> Result<Command> {
        let (interpreter, programs, extension) = match self {
            Self::Python => ("python", repository().join("tests/python"), "py"),
            Self::TypeScript => ("node", installed("javascript/programs")?, "mjs"),
        };
        let mut command = packaged(interpreter)?;
        command.arg(programs.join(program).with_extension(extension));
        Ok(command)
    }

    /// Runs the program with this name and these arguments.
    pub fn run(self, program: &str, arguments: &[&str]) -> Result<Program> {
        let mut command = self.command(program)?;
        command.args(arguments);
        Program::start(command)
    }
}

/// Sends a signal to a process.
pub(crate) fn signal(pid: u32, signal: Signal) -> Result<()> {
    let id = Pid::from_raw(pid.try_into()?).context("0 is no process")?;
    kill_process(id, signal).with_context(|| format!("cannot signal process {pid}"))
}

impl Drop for Program {
    fn drop(&mut self) {
        // This fails if the process has ended by itself, which is fine.
        let _ = self.kill();
    }
}
