//! Measures one real node among many light peers, idle and while their subscriptions change.
//!
//! A full mesh of a thousand nodes does not fit on one machine, but what one of its nodes sees does. It
//! needs a network namespace of its own, as `scripts/bench peers` gives it.

mod light_peer;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use tidings_identity::{Authority, ClusterName, Identity, NodeId, NodeRun, Validity};
use tidings_transport::{Net, SystemNet};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use crate::light_peer::LightPeer;

/// Measures one real node among many light peers, idle and while their subscriptions change.
#[derive(Parser)]
#[command(name = "scripts/bench peers")]
struct Arguments {
    /// The program of Tidings
    #[arg(long)]
    tidings: PathBuf,
    /// The number of light peers
    #[arg(long, default_value_t = 999)]
    peers: usize,
    /// The subscriptions of each peer
    #[arg(long, default_value_t = 10)]
    standing: usize,
    /// The changes of all peers together in a minute
    #[arg(long, default_value_t = 100_000)]
    changes: u32,
    /// The length of each measurement. A multiple of 50 includes the rare work of an idle node in its true share
    #[arg(long, default_value_t = 100)]
    seconds: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let validity = Validity::starting(SystemNet.unix_time(), Duration::from_secs(86_400))?;
    let authority = Authority::create(&ClusterName::default(), validity)?;
    let directory = tempfile::tempdir()?;
    let run = NodeRun::new(NodeId::parse("node")?, 1.into(), LISTEN.parse()?);
    let issued = authority.issue(&run.node, validity)?;
    let files = [
        authority.certificate_pem(),
        &issued.certificate_pem,
        &issued.key_pem,
    ];
    let node = start_node(&arguments.tidings, directory.path(), files)?;
    let pid = node.id().context("the node has ended")?;
    wait_for("tidings_peers", 0).await?;

    let tasks = TaskTracker::new();
    let mut peers = Vec::new();
    for number in 0..arguments.peers {
        let name = NodeId::parse(&format!("{:x<63}", format!("peer-{number}-")))?;
        let issued = authority.issue(&name, validity)?;
        let identity = Identity::from_pem(
            authority.certificate_pem(),
            &issued.certificate_pem,
            &issued.key_pem,
        )?;
        let mut peer = LightPeer::start(identity, &run, &tasks).await?;
        (0..arguments.standing).try_for_each(|_| peer.change(arguments.standing))?;
        peers.push(peer);
        sleep(START_PAUSE).await;
    }
    wait_for("tidings_peers", peers.len()).await?;
    sleep(SETTLING).await;

    let length = Duration::from_secs(arguments.seconds);
    for per_minute in [0, arguments.changes] {
        let (cpu, start) = (cpu_time(pid)?, Instant::now());
        let mut made = 0;
        while start.elapsed() < length {
            let due = start.elapsed().as_secs_f64() / 60.0 * f64::from(per_minute);
            while made < due as usize {
                peers[made % arguments.peers].change(arguments.standing)?;
                made += 1;
            }
            sleep(Duration::from_millis(1)).await;
        }
        let percent = 100.0 * (cpu_time(pid)? - cpu).div_duration_f64(start.elapsed());
        let mebibytes = anonymous_kibibytes(pid)? / 1_024;
        println!(
            "{} peers, {per_minute} changes a minute: {percent:.2} % of a core, {mebibytes} MiB",
            peers.len()
        );
        wait_for(
            "tidings_cluster_members",
            peers.iter().map(LightPeer::memberships).sum(),
        )
        .await?;
    }
    let log = fs::read_to_string(directory.path().join(LOG))?;
    ensure!(
        !log.contains("node is down"),
        "the node has called a peer down"
    );
    Ok(())
}

/// Starts the node with the authority's certificate, its own, and its key.
fn start_node(program: &Path, directory: &Path, files: [&str; 3]) -> Result<Child> {
    for (name, text) in ["ca.pem", "node.pem", "node-key.pem"]
        .into_iter()
        .zip(files)
    {
        fs::write(directory.join(name), text)?;
    }
    let mut command = Command::new(program);
    command.args([
        "run",
        "--data-dir=none",
        "--name",
        "node",
        "--listen",
        LISTEN,
        "--http",
        HTTP,
        "--tls-dir",
    ]);
    command
        .arg(directory)
        .stderr(fs::File::create(directory.join(LOG))?);
    Ok(command.kill_on_drop(true).spawn()?)
}

async fn wait_for(metric: &str, expected: usize) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let value = read_metric(metric);
        if value.as_ref().is_ok_and(|value| *value == expected) {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "{metric} is {value:?} instead of {expected}"
        );
        sleep(Duration::from_millis(500)).await;
    }
}

fn read_metric(name: &str) -> Result<usize> {
    let mut connection = TcpStream::connect(HTTP)?;
    write!(connection, "GET /metrics HTTP/1.0\r\nHost: {HTTP}\r\n\r\n")?;
    let mut text = String::new();
    connection.read_to_string(&mut text)?;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.context("the metric is missing")?.parse()?)
}

fn cpu_time(pid: u32) -> Result<Duration> {
    let mut nanoseconds = 0;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        nanoseconds += first_number(&fs::read_to_string(thread?.path().join("schedstat"))?)?;
    }
    Ok(Duration::from_nanos(nanoseconds))
}

fn anonymous_kibibytes(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    first_number(
        status
            .split_once("RssAnon:")
            .context("the node has ended")?
            .1,
    )
}

fn first_number(text: &str) -> Result<u64> {
    Ok(text.split_whitespace().next().unwrap_or_default().parse()?)
}

const LISTEN: &str = "127.0.0.1:7946";
const HTTP: &str = "127.0.0.1:8222";
const LOG: &str = "log";
const START_PAUSE: Duration = Duration::from_millis(10);
/// The allocator takes some seconds to return the memory of the handshakes.
const SETTLING: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(60);
