use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;

use crate::host::entropy;
use crate::plan::Plan;
use crate::seed;
use crate::simulation::{Outcome, Simulation};

/// The stack that the deepest calls of a run need, with room to spare.
const STACK_BYTES: usize = 16 << 20;
/// The memory that a run may use: a base, and more for each node. Most
/// runs use far less; those with a hundred nodes come closer, because each
/// node knows all others. Growth without bound would still exceed it soon.
const MEMORY_BYTES_MAX: u64 = 128 << 20;
const MEMORY_BYTES_MAX_PER_NODE: u64 = 20 << 20;
/// The real time after which a run counts as stuck: a base, and more for each node. It is far more
/// than a run needs, because the tests give the simulator the lowest priority.
const REAL_TIME_MAX: Duration = Duration::from_secs(900);
const REAL_TIME_MAX_PER_NODE: Duration = Duration::from_secs(10);

/// The result of a run, and its cost.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunReport {
    /// The result.
    pub outcome: Outcome,
    /// The processor time.
    pub cpu: Duration,
    /// The peak memory of its process, in bytes, or 0 if the kernel does not report it.
    pub memory_bytes: u64,
}

/// A run to execute.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunRequest {
    /// The random seed.
    pub seed: u64,
    /// The plan.
    pub plan: Plan,
    /// Whether to return the trace.
    pub keep_lines: bool,
}

/// Executes runs, each in a process of its own. That process
/// reads a [`RunRequest`], calls [`run_in_process`] and writes the result.
///
/// Only the first run of a process is repeatable, because a process keeps some state.
/// For example, tokio counts its runtimes, and the number affects which branch
/// `select!` picks. If a run gets stuck or kills its process, only that run fails.
#[derive(Debug, Clone)]
pub struct Runner {
    program: PathBuf,
    arguments: Vec<String>,
}

impl Runner {
    /// Returns a runner that starts this program with these arguments.
    pub fn new(program: PathBuf, arguments: &[&str]) -> Self {
        Self {
            program,
            arguments: arguments.iter().map(ToString::to_string).collect(),
        }
    }

    /// Runs a plan with a seed. The same plan and seed always give the same outcome.
    ///
    /// # Errors
    /// When the process gave no result: it could not set up the simulation, panicked or got stuck.
    pub fn run(&self, seed: u64, plan: &Plan, keep_lines: bool) -> anyhow::Result<RunReport> {
        let request = RunRequest {
            seed,
            plan: plan.clone(),
            keep_lines,
        };
        let mut child = Command::new(&self.program)
            .args(&self.arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| self.program.display().to_string())?;
        let mut stdin = child
            .stdin
            .take()
            .context("the process of the run has no standard input")?;
        stdin.write_all(&serde_json::to_vec(&request)?)?;
        drop(stdin);
        let nodes = u32::try_from(plan.nodes)?;
        let limit = REAL_TIME_MAX + REAL_TIME_MAX_PER_NODE * nodes;
        let output = read_in_time(&mut child, limit)?;
        let status = child.wait()?;
        if !status.success() {
            bail!("panic: the process of the run ended with {status}");
        }
        let mut ran: RunReport =
            serde_json::from_slice(&output).context("the process of the run gave no result")?;
        let bytes_max = MEMORY_BYTES_MAX + MEMORY_BYTES_MAX_PER_NODE * plan.nodes as u64;
        if ran.memory_bytes > bytes_max && !keep_lines {
            let text = format!(
                "memory: {} bytes were in use, the limit is {bytes_max}",
                ran.memory_bytes
            );
            ran.outcome.violation.get_or_insert(text);
        }
        Ok(ran)
    }
}

fn read_in_time(child: &mut Child, limit: Duration) -> anyhow::Result<Vec<u8>> {
    let mut stdout = child
        .stdout
        .take()
        .context("the process of the run has no standard output")?;
    let (done, output) = mpsc::channel();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = stdout.read_to_end(&mut bytes);
        // Nobody receives a result that comes too late.
        let _ = done.send(read.map(|_| bytes));
    });
    match output.recv_timeout(limit) {
        Ok(output) => Ok(output?),
        Err(_) => {
            child.kill()?;
            child.wait()?;
            bail!("stuck: the run was not over after {limit:?} of real time");
        }
    }
}

/// Executes a run in this process, on a fresh thread.
/// It is repeatable only if it is the first one here.
///
/// # Errors
/// When the simulation could not be set up, or something in it panicked.
pub fn run_in_process(request: RunRequest) -> anyhow::Result<RunReport> {
    let RunRequest {
        seed,
        plan,
        keep_lines,
    } = request;
    let thread = thread::Builder::new()
        .name(format!("seed {seed}"))
        .stack_size(STACK_BYTES);
    let running = thread.spawn(move || {
        // Do this before anything on this thread draws randomness.
        entropy::seed(seed::stream(seed, "entropy", &[]));
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()?;
        let outcome = runtime.block_on(Simulation::run(seed, plan, keep_lines))?;
        drop(runtime);
        Ok(RunReport {
            outcome,
            cpu: thread_cpu(),
            memory_bytes: peak_memory(),
        })
    })?;
    // The panic has printed its message already.
    let outcome = running.join().ok().filter(|_| HAS_PANICKED.get().is_none());
    outcome.ok_or_else(|| anyhow!("the run panicked"))?
}

/// Makes every panic fail the run, even a panic that tokio or a node's job engine catches.
pub fn fail_on_any_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let _ = HAS_PANICKED.set(());
        print(panic);
    }));
}

static HAS_PANICKED: OnceLock<()> = OnceLock::new();

/// Returns the processor time of this thread, or zero if the kernel does not report it.
fn thread_cpu() -> Duration {
    let read = || {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat")?;
        let nanos = text.split(' ').next().unwrap_or_default();
        anyhow::Ok(Duration::from_nanos(nanos.parse()?))
    };
    read().unwrap_or_default()
}

/// Returns the peak memory of this process, in bytes.
fn peak_memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or_default() * 1024
}
