//! Measures jobs on three nodes. The submitter uses the first node, and workers use the others.
//!
//! One thread drives all clients, so that they take little from the servers.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use crate::certificates::node_name;
use crate::contender::Contender;
use crate::outcome::{CostAtRest, Latency, Outcome, WaitingJobs};
use crate::processes::{Processes, output};
use crate::sockets::client::{Client, readable};
use crate::sockets::job_queue::{JobKind, JobQueue, OWNER, PAYLOAD_BYTES, WAIT_MAX, Worker};
use crate::sockets::running_servers::RunningServers;
use crate::sockets::sequence::Sequences;
use crate::sockets::server_program::ServerProgram;
use crate::sockets::stamp::Stamp;

/// The most unconfirmed submissions of a submitter that does not wait for each receipt.
pub(crate) const WINDOW_MAX: u64 = 1_000;
const NODES: usize = 3;
const WORKER_NODES: [usize; 2] = [1, 2];
/// The slots of each worker. Together they stay below JetStream's default limit of 1,000.
const SLOTS: u64 = 256;
const STEADY_INTERVAL: Duration = Duration::from_millis(5);

/// The work of a row about jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobLoad {
    /// Jobs are submitted as fast as they are confirmed, with up to `window` unconfirmed ones.
    Flood { window: u64, kind: JobKind },
    /// Jobs are submitted at a fixed, modest rate.
    Steady,
    /// Workers are killed while they have a job.
    KilledWorker,
    /// Jobs pile up without a worker, and then their owner is killed and started again.
    Waiting,
    /// Jobs that are not due pile up beside idle workers.
    Delayed,
}

/// The settings of one run.
#[derive(Debug)]
pub(crate) struct JobRun<'a> {
    pub(crate) server: &'a ServerProgram,
    pub(crate) processes: &'a Processes,
    /// The directory for certificates, settings and logs.
    pub(crate) dir: &'a Path,
    pub(crate) duration: Duration,
    pub(crate) waiting_jobs: u64,
}

/// The clients of a run, and their counts.
struct Clients {
    queue: JobQueue,
    workers: Vec<Worker>,
    start: Instant,
    submitted: u64,
    receipts: u64,
    /// The receipts that show two copies on disk.
    confirmed: u64,
    started: Sequences,
    /// For each serial key, the number of the job that has started last.
    last_turns: Vec<u64>,
    disordered: u64,
    /// The time from the submission of each job until its start.
    latencies: Vec<Duration>,
}

impl JobRun<'_> {
    /// Runs a load. Serial jobs have no rival, so the same flood of plain jobs follows them.
    pub(crate) fn run(&self, load: JobLoad) -> Result<Outcome> {
        let mut outcome = self.run_on_new_nodes(load)?;
        if let JobLoad::Flood {
            window,
            kind: JobKind::Serial { .. },
        } = load
        {
            let kind = JobKind::Plain;
            let plain = self.run_on_new_nodes(JobLoad::Flood { window, kind })?;
            ensure!(plain.lost == 0, "{} plain jobs were lost", plain.lost);
            outcome.plain_jobs_per_second = Some(plain.delivered_per_second);
        }
        Ok(outcome)
    }

    fn run_on_new_nodes(&self, load: JobLoad) -> Result<Outcome> {
        let data = tempfile::tempdir_in(self.dir)?;
        let server = ServerProgram {
            data: Some(data.path().to_owned()),
            ..self.server.clone()
        };
        let servers = RunningServers::start(&server, self.processes, NODES, None, self.dir)?;
        match load {
            JobLoad::Flood { window, kind } => self.work(&servers, |clients| {
                clients.fill_window(kind, window, u64::MAX)?;
                clients.exchange(WAIT_MAX).map(drop)
            }),
            JobLoad::Steady => self.work(&servers, Clients::keep_pace),
            JobLoad::KilledWorker => self.kill_workers(&servers),
            JobLoad::Waiting => self.pile_up(servers, &server, data.path()),
            JobLoad::Delayed => self.delay(&servers),
        }
    }

    /// Repeats `submit` for the duration of the run, and waits until the workers have done all jobs.
    fn work(
        &self,
        servers: &RunningServers,
        submit: impl Fn(&mut Clients) -> Result<()>,
    ) -> Result<Outcome> {
        let mut clients = Clients::with_workers(servers)?;
        let before = servers.usage()?;
        while clients.submitted == 0 || clients.start.elapsed() < self.duration {
            submit(&mut clients)?;
        }
        let mut outcome = clients.finish()?;
        outcome.set_usage(&before, &servers.usage()?);
        outcome.latency = Latency::of(clients.latencies);
        Ok(outcome)
    }

    /// Measures the time from killing a worker until another one has its job, again and again.
    fn kill_workers(&self, servers: &RunningServers) -> Result<Outcome> {
        let [doomed_node, other_node] = WORKER_NODES;
        let mut clients = Clients::new(JobQueue::create(servers)?, Vec::new());
        let before = servers.usage()?;
        let mut times = Vec::new();
        while times.is_empty() || clients.start.elapsed() < self.duration {
            clients.submit(JobKind::Plain, 1)?;
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["worker", &servers.address(doomed_node).to_string()]);
            let mut doomed = self
                .processes
                .start(command, &self.dir.join("worker.log"))?;
            doomed.read_line()?;
            clients.workers.push(Worker::join(servers, other_node, 1)?);
            clients.queue.wait_until(|counts| counts.workers == 2)?;

            let killed = Instant::now();
            drop(doomed);
            while clients.started.tally().distinct < clients.submitted {
                ensure!(clients.exchange(WAIT_MAX)?, "the job did not start again");
            }
            times.push(killed.elapsed());

            clients.queue.wait_until(|counts| counts.unfinished == 0)?;
            clients.workers.clear();
            clients.queue.wait_until(|counts| counts.workers == 0)?;
        }
        let mut outcome = clients.finish()?;
        outcome.set_usage(&before, &servers.usage()?);
        outcome.latency = Latency::of(times);
        Ok(outcome)
    }

    /// Measures the cost of waiting jobs, and the time that their owner takes to recover.
    fn pile_up(
        &self,
        mut servers: RunningServers,
        server: &ServerProgram,
        data: &Path,
    ) -> Result<Outcome> {
        let idle = servers.usage()?;
        let mut clients = Clients::new(JobQueue::create(&servers)?, Vec::new());
        clients.submit_all(JobKind::Plain, self.waiting_jobs)?;
        let took = clients.start.elapsed();
        let filled = servers.usage()?;
        let disk_kib = disk_kib(&data.join(node_name(OWNER)))?;

        servers.kill(OWNER);
        let mut worker = Worker::join(&servers, WORKER_NODES[0], 1)?;
        let restarted = Instant::now();
        servers.start_node(OWNER, server, self.processes, self.dir)?;
        worker.hold_next()?;
        let restart_seconds = restarted.elapsed().as_secs_f64();

        clients.queue.reconnect(&servers)?;
        let kept = clients.queue.wait_until(|_| true)?.unfinished;
        let recovered = servers.usage()?;
        let growth_kib = |node: usize| {
            let peak = filled[node]
                .memory_peak_kib
                .max(recovered[node].memory_peak_kib);
            peak.saturating_sub(idle[node].memory_kib)
        };
        let mut outcome = clients.outcome(kept, took);
        outcome.set_usage(&idle, &filled);
        outcome.waiting_jobs = Some(WaitingJobs {
            owner_growth_kib: growth_kib(OWNER),
            // The owner chooses which of the other nodes gets the copies.
            copy_growth_kib: WORKER_NODES.map(growth_kib).into_iter().fold(0, u64::max),
            disk_kib,
            restart_seconds,
        });
        Ok(outcome)
    }

    /// Measures the cost of jobs while they wait for their time.
    fn delay(&self, servers: &RunningServers) -> Result<Outcome> {
        let empty = servers.usage()?;
        let mut clients = Clients::with_workers(servers)?;
        let rest = |time| {
            sleep(time);
            Ok(())
        };
        let idle_cpu_percent = servers.cpu_percent_at_rest(self.duration, rest)?;
        let start = Instant::now();
        clients.submit_all(JobKind::Delayed, self.waiting_jobs)?;
        let took = start.elapsed();
        let cpu_percent = servers.cpu_percent_at_rest(self.duration, rest)?;
        clients.exchange(Duration::ZERO)?;
        ensure!(clients.latencies.is_empty(), "a delayed job started early");

        let filled = servers.usage()?;
        let kept = clients.queue.wait_until(|_| true)?.unfinished;
        let mut outcome = clients.outcome(kept, took);
        outcome.set_usage(&empty, &filled);
        outcome.delayed_jobs = Some(CostAtRest {
            growth_kib: CostAtRest::growth_kib(&empty, &filled),
            cpu_percent,
            idle_cpu_percent,
        });
        Ok(outcome)
    }
}

impl Clients {
    fn new(queue: JobQueue, workers: Vec<Worker>) -> Self {
        Self {
            queue,
            workers,
            start: Instant::now(),
            submitted: 0,
            receipts: 0,
            confirmed: 0,
            started: Sequences::of(&[0]),
            last_turns: Vec::new(),
            disordered: 0,
            latencies: Vec::new(),
        }
    }

    /// Connects the submitter and the workers, and waits until the owner knows the workers.
    fn with_workers(servers: &RunningServers) -> Result<Self> {
        let mut queue = JobQueue::create(servers)?;
        let workers = WORKER_NODES.map(|node| Worker::join(servers, node, SLOTS));
        let workers = workers.into_iter().collect::<Result<Vec<_>>>()?;
        queue.wait_until(|counts| counts.workers == workers.len() as u64)?;
        Ok(Self::new(queue, workers))
    }

    /// Submits `total` jobs, and waits for their receipts.
    fn submit_all(&mut self, kind: JobKind, total: u64) -> Result<()> {
        while self.receipts < total {
            self.fill_window(kind, WINDOW_MAX, total)?;
            ensure!(self.exchange(WAIT_MAX)?, "receipts are missing");
        }
        Ok(())
    }

    fn submit(&mut self, kind: JobKind, count: u64) -> Result<()> {
        if let JobKind::Serial { keys } = kind {
            self.last_turns.resize(keys as usize, 0);
        }
        let sent_nanos = self.start.elapsed().as_nanos() as u64;
        let sequences = self.submitted..self.submitted + count;
        self.submitted += count;
        self.queue.submit(
            kind,
            sequences.map(|sequence| Stamp {
                publisher: 0,
                sequence,
                sent_nanos,
            }),
        )
    }

    /// Submits jobs until `window` are unconfirmed, or `total` are submitted.
    fn fill_window(&mut self, kind: JobKind, window: u64, total: u64) -> Result<()> {
        self.submit(kind, (self.receipts + window).min(total) - self.submitted)
    }

    /// Submits the next job if it is due, whether or not the earlier ones are confirmed.
    fn keep_pace(&mut self) -> Result<()> {
        let due = STEADY_INTERVAL * self.submitted as u32;
        match due.checked_sub(self.start.elapsed()) {
            Some(wait) => self.exchange(wait).map(drop),
            None => self.submit(JobKind::Plain, 1),
        }
    }

    /// Waits for receipts or jobs, and handles them. Returns false if nothing came in time.
    fn exchange(&mut self, wait: Duration) -> Result<bool> {
        let workers = self.workers.iter().map(|worker| &worker.client);
        let clients = workers.chain([self.queue.submitter()]);
        let mut readable = readable(clients, wait)?;
        let has_input = readable.contains(&true);
        let has_receipts = readable.pop() == Some(true);
        for (worker, has_jobs) in self.workers.iter_mut().zip(readable) {
            if has_jobs {
                worker.work(|stamp| {
                    let sent = Duration::from_nanos(stamp.sent_nanos);
                    self.latencies.push(self.start.elapsed() - sent);
                    self.started.note(stamp.publisher, stamp.sequence);
                    if let Some(key) = (stamp.sequence as usize).checked_rem(self.last_turns.len())
                    {
                        self.disordered += u64::from(stamp.sequence < self.last_turns[key]);
                        self.last_turns[key] = stamp.sequence;
                    }
                })?;
            }
        }
        if has_receipts {
            self.queue.read_receipts(|has_two_copies| {
                self.receipts += 1;
                self.confirmed += u64::from(has_two_copies);
            })?;
        }
        Ok(has_input)
    }

    /// Waits for the remaining receipts and jobs, and until the owner has stored all results.
    fn finish(&mut self) -> Result<Outcome> {
        let mut progressed = Instant::now();
        while self.receipts.min(self.started.tally().distinct) < self.submitted
            && progressed.elapsed() < WAIT_MAX
        {
            let before = (self.receipts, self.latencies.len());
            self.exchange(WAIT_MAX)?;
            if before != (self.receipts, self.latencies.len()) {
                progressed = Instant::now();
            }
        }
        let started = self.started.tally().distinct;
        self.queue.wait_until(|counts| counts.finished >= started)?;
        let took = self.start.elapsed();
        // A repetition of one of the last jobs may still be unread.
        self.exchange(Duration::ZERO)?;
        Ok(self.outcome(started, took))
    }

    fn outcome(&self, delivered: u64, took: Duration) -> Outcome {
        let mut outcome = Outcome {
            published: self.submitted,
            delivered,
            lost: self.submitted.saturating_sub(delivered),
            duplicated: self.started.tally().duplicated,
            disordered: self.disordered,
            unconfirmed: self.submitted - self.confirmed,
            ..Outcome::default()
        };
        outcome.set_rates(took, PAYLOAD_BYTES);
        outcome
    }
}

/// Runs the worker that gets killed. It prints a line once it has a job, and never finishes the job.
pub(crate) fn serve_worker(node: SocketAddr) -> Result<()> {
    let mut worker = Worker::on(Client::of_whole_messages(node)?, Contender::Tidings, 1)?;
    loop {
        worker.hold_next()?;
        println!("started");
    }
}

/// Returns the space that a directory takes on its disk.
fn disk_kib(dir: &Path) -> Result<u64> {
    let line = output(Command::new("du").arg("-sk").arg(dir))?;
    let kib = line.split_whitespace().next();
    kib.and_then(|kib| kib.parse().ok())
        .with_context(|| format!("du printed {line:?}"))
}
