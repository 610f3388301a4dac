//! Nodes are restarted, replaced and removed while jobs wait, with no pause between them.
//!
//! These tests choose each node's disk and read its exit status, so they start the processes themselves.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use async_nats::{Client, ConnectOptions};
use futures::{StreamExt, TryStreamExt, stream};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tidings_tests::{
    DEADLINE, Http, Program, binary, create_authority, create_certificate, in_time,
    previous_binary, tidings, wait_until,
};

const LACKING: &str = "tidings_jobs_lacking_copies";

#[tokio::test(flavor = "multi_thread")]
async fn jobs_survive_replacing_all_nodes_and_shrinking_to_one() -> Result<()> {
    let mut fleet = Fleet::of(3, Storage::Disk).await?;
    fleet.submit_at_each(100).await?;
    for number in 4..=6 {
        fleet.start(number, binary()).await?;
        fleet.nodes.remove(0).drain()?;
    }
    fleet.nodes.remove(0).drain()?;
    fleet.nodes.remove(0).stop(Signal::TERM)?;
    fleet.run_all_jobs().await
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_survive_rolling_restarts_without_disks() -> Result<()> {
    let mut fleet = Fleet::of(3, Storage::Memory).await?;
    fleet.submit_at_each(600).await?;
    for signal in [Signal::USR2, Signal::TERM] {
        for number in 1..=3 {
            fleet.nodes.remove(0).stop(signal)?;
            fleet.start(number, binary()).await?;
        }
    }
    fleet.run_all_jobs().await
}

#[tokio::test(flavor = "multi_thread")]
async fn node_of_the_previous_release_takes_over_jobs() -> Result<()> {
    let mut fleet = Fleet::of(2, Storage::Disk).await?;
    fleet.submit_at_each(100).await?;
    fleet.start(3, &previous_binary()?).await?;
    fleet.submit_at_each(20).await?;
    fleet.nodes.remove(0).drain()?;
    fleet.nodes.remove(0).drain()?;
    fleet.run_all_jobs().await?;
    ensure!(fleet.nodes[0].metric("tidings_link_violations_total").await == Some(0.0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_survive_a_rolling_upgrade_from_the_previous_release() -> Result<()> {
    let mut fleet = Fleet::of(0, Storage::Disk).await?;
    for number in 1..=3 {
        fleet.start(number, &previous_binary()?).await?;
    }
    for number in 1..=3 {
        fleet.submit_at_each(50).await?;
        fleet.nodes.remove(0).drain()?;
        fleet.start(number, binary()).await?;
    }
    fleet.nodes.remove(0).drain()?;
    fleet.nodes.remove(0).drain()?;
    fleet.run_all_jobs().await
}

#[tokio::test(flavor = "multi_thread")]
async fn whole_cluster_stops_on_sigterm_and_keeps_its_jobs() -> Result<()> {
    let mut fleet = Fleet::of(3, Storage::Disk).await?;
    fleet.submit_at_each(100).await?;
    for node in &fleet.nodes {
        node.program.signal(Signal::TERM)?;
    }
    for node in fleet.nodes.drain(..) {
        node.program.finish()?;
    }
    for number in 1..=3 {
        fleet.start(number, binary()).await?;
    }
    fleet.run_all_jobs().await
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_lack_copies_only_on_a_node_that_has_had_a_peer() -> Result<()> {
    let mut fleet = Fleet::of(1, Storage::Memory).await?;
    fleet.submit_at_each(7).await?;
    ensure!(fleet.nodes[0].metric(LACKING).await == Some(0.0));
    fleet.start(2, binary()).await?;
    fleet.nodes[1].until("tidings_job_copies", 7.0).await;
    fleet.nodes[0].until(LACKING, 0.0).await;
    fleet.nodes[1].program.kill()?;
    fleet.nodes[0].until(LACKING, 7.0).await;
    let mut doctor = Program::start(tidings(["doctor", "--http", &fleet.nodes[0].http]))?;
    doctor
        .wait_for_output("second copy on a reachable node: 7")
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_job_stays_cancelled_although_its_two_nodes_crash_in_turn() -> Result<()> {
    let mut fleet = Fleet::of(1, Storage::Disk).await?;
    fleet.submit_at_each(1).await?;
    let id = fleet.jobs.pop_first().context("no job")?;
    fleet.start(2, binary()).await?;
    fleet.nodes[1].until("tidings_job_copies", 1.0).await;
    fleet.start(3, binary()).await?;

    fleet.nodes.remove(1).program.kill()?;
    fleet.nodes[0].until(LACKING, 1.0).await;
    fleet.nodes[0].job("cancel", &id)?;
    fleet.nodes.remove(0).program.kill()?;
    fleet.start(2, binary()).await?;

    wait_until("the second node shows the cancellation", async || {
        let shown = fleet.nodes[1].job("show", &id);
        shown.is_ok_and(|shown| shown.contains("cancelled"))
    })
    .await;
    Ok(())
}

/// Nodes on loopback, oldest first.
struct Fleet {
    nodes: Vec<Node>,
    directory: TempDir,
    storage: Storage,
    /// The ids of the confirmed jobs that have not run yet.
    jobs: BTreeSet<String>,
}

#[derive(PartialEq)]
enum Storage {
    Disk,
    Memory,
}

struct Node {
    program: Program,
    peers: String,
    client: String,
    http: String,
}

impl Fleet {
    async fn of(size: usize, storage: Storage) -> Result<Self> {
        let mut fleet = Self {
            nodes: Vec::new(),
            directory: tempfile::tempdir()?,
            storage,
            jobs: BTreeSet::new(),
        };
        create_authority("fleet", &fleet.path("ca"))?;
        for number in 1..=size {
            fleet.start(number, binary()).await?;
        }
        Ok(fleet)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a node, and waits only until it is ready, as the manual says.
    async fn start(&mut self, number: usize, program: &Path) -> Result<()> {
        let name = format!("n{number}");
        let tls = self.path(&name);
        if !tls.exists() {
            create_certificate(&self.path("ca"), &tls, &name, &[])?;
        }
        let mut command = Command::new(program);
        command.env_clear().env("TIDINGS_GOSSIP__SILENCE_MIN", "4s");
        command
            .args(["run", "--log-format=json", "--tls-dir"])
            .arg(tls);
        command.args(["listen", "client", "http"].map(|flag| format!("--{flag}=127.0.0.1:0")));
        command.args(self.nodes.iter().flat_map(|node| ["--seed", &node.peers]));
        command.arg("--data-dir").arg(match self.storage {
            Storage::Disk => self.path(&format!("{name}-data")),
            Storage::Memory => "none".into(),
        });
        let mut program = Program::start(command)?;
        program.wait_for_output("listening").await?;
        let log = program.output();
        let line = log.lines().find(|line| line.contains("listening"));
        let line: Value = serde_json::from_str(line.unwrap_or_default())?;
        let address = |key| line[key].as_str().map(str::to_owned).context(key);
        let node = Node {
            program,
            peers: address("peers")?,
            client: address("client")?,
            http: address("http")?,
        };
        let http = Http::new(&node.http)?;
        wait_until("the node is ready", async || {
            http.status("/readyz").await.ok() == Some(200)
        })
        .await;
        self.nodes.push(node);
        Ok(())
    }

    async fn submit_at_each(&mut self, count: usize) -> Result<()> {
        for node in &self.nodes {
            let client = node.connect().await?;
            let submit = async |_| {
                let answer = client
                    .request("$TIDINGS.job.submit.a", vec![0; 4_000].into())
                    .await?;
                let receipt: Value = serde_json::from_slice(&answer.payload)?;
                receipt["id"].as_str().map(str::to_owned).context(receipt)
            };
            let ids = stream::iter(0..count).map(submit).buffer_unordered(100);
            self.jobs.extend(ids.try_collect::<Vec<_>>().await?);
        }
        Ok(())
    }

    async fn run_all_jobs(&mut self) -> Result<()> {
        let client = self.nodes[0].connect().await?;
        let mut deliveries = client.subscribe("$TIDINGS.job.work.100.a").await?;
        while !self.jobs.is_empty() {
            let what = format!("{} more jobs run", self.jobs.len());
            let job = in_time(&what, deliveries.next()).await?.context(what)?;
            let id = job
                .headers
                .as_ref()
                .and_then(|headers| headers.get("Tidings-Job"));
            self.jobs.remove(id.context("no id")?.as_str());
            client
                .publish(job.reply.context("no reply subject")?, "".into())
                .await?;
        }
        Ok(())
    }
}

impl Node {
    async fn connect(&self) -> Result<Client> {
        let options = ConnectOptions::new()
            .connection_timeout(DEADLINE)
            .request_timeout(Some(DEADLINE));
        Ok(options.connect(&self.client).await?)
    }

    async fn metric(&self, name: &str) -> Option<f64> {
        Some(Http::new(&self.http).ok()?.metrics().await.ok()?.sum(name))
    }

    async fn until(&self, metric: &str, value: f64) {
        wait_until(&format!("{metric} is {value}"), async || {
            self.metric(metric).await == Some(value)
        })
        .await;
    }

    /// Runs a subcommand of `tidings job`, and returns its output.
    fn job(&self, command: &str, id: &str) -> Result<String> {
        Program::start(tidings(["job", command, id, "--server", &self.client]))?.finish()
    }

    fn drain(self) -> Result<()> {
        Program::start(tidings(["drain", "--wait", "--http", &self.http]))?.finish()?;
        self.program.finish().map(drop)
    }

    fn stop(self, signal: Signal) -> Result<()> {
        self.program.signal(signal)?;
        self.program.finish().map(drop)
    }
}
