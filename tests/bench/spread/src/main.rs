//! Creates many memberships on many nodes, each a process, and measures their cost: memory
//! on every node, processor time with and without changes, and the delay until all nodes
//! see a new membership.
//!
//! It is not a test. Its figures depend on the machine and on other load there.

mod node_process;
mod nodes;
mod protocol;
#[path = "../../../src/usage.rs"]
mod usage;

use std::num::NonZeroUsize;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use tokio::time::{Instant, sleep};

use crate::node_process::PROBE;
use crate::nodes::Nodes;
use crate::protocol::{Command, Load, Reply};
use crate::usage::ProcessUsage;

/// The allocator of the program `tidings`.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Create many memberships on many nodes and measure their cost
#[derive(Debug, Parser)]
#[command(name = "tidings-spread")]
struct Arguments {
    /// The number of nodes
    #[arg(long, default_value = "10")]
    nodes: NonZeroUsize,
    /// Memberships of each node
    #[arg(long, default_value_t = 100_000)]
    memberships: usize,
    /// Topics of each node, the same on all nodes
    #[arg(long, default_value = "10000")]
    topics: NonZeroUsize,
    /// Agents of each node
    #[arg(long, default_value = "1000")]
    agents: NonZeroUsize,
    /// How many memberships of each node are for one common topic
    #[arg(long, default_value_t = 0)]
    of_one: usize,
    /// The length of agents' names in bytes; 0 for no names
    #[arg(long, default_value_t = 20)]
    name_bytes: usize,
    /// How many joins to follow until all nodes see them
    #[arg(long, default_value_t = 100)]
    joins: usize,
    /// Rates of changes in the whole cluster, in changes a second; measured one after another
    #[arg(long, value_delimiter = ',', default_value = "0,10,100")]
    changes: Vec<u32>,
    /// How many seconds to measure processor time
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// At the end, start one more node and measure how soon it sees everything
    #[arg(long)]
    late: bool,
    /// Run one of the nodes
    #[arg(long, hide = true)]
    member: bool,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Runtime::new()?;
    if arguments.member {
        return runtime.block_on(node_process::serve());
    }
    runtime.block_on(measure(&arguments))
}

async fn measure(arguments: &Arguments) -> Result<()> {
    let &Arguments {
        nodes,
        memberships,
        seconds,
        ..
    } = arguments;
    let nodes = nodes.get();
    let mut cluster = Nodes::start(nodes).await?;
    cluster
        .ask_all(&Command::Wait {
            nodes,
            memberships: 0,
        })
        .await?;
    let empty = cluster.usage().await?;
    let load = Load {
        memberships,
        topics: arguments.topics,
        agents: arguments.agents,
        of_one: arguments.of_one,
        name_bytes: arguments.name_bytes,
    };
    println!("{nodes} nodes, each {load:?}");

    let begun = Instant::now();
    let mut refused = 0;
    for reply in cluster.ask_all(&Command::Load(load)).await? {
        let Reply::Loaded {
            seconds,
            refused: of_one,
            why,
        } = reply
        else {
            bail!("unexpected reply to Load: {reply:?}");
        };
        refused += of_one;
        if let Some(why) = why {
            println!("a node refused {of_one} memberships in {seconds:.1} s: {why}");
        }
    }
    println!(
        "all nodes loaded after {:.2?}, {refused} memberships refused",
        begun.elapsed()
    );
    let all = nodes * memberships - refused;
    cluster
        .ask_all(&Command::Wait {
            nodes,
            memberships: all,
        })
        .await?;
    println!(
        "all nodes see all memberships after {:.2?}",
        begun.elapsed()
    );
    sleep(SETTLING).await;
    print_memory("memory", &empty, &cluster.usage().await?, all);

    for &rate in &arguments.changes {
        let before = cluster.usage().await?;
        if rate == 0 {
            sleep(Duration::from_secs_f64(seconds)).await;
        } else {
            let per_second = f64::from(rate) / nodes as f64;
            cluster
                .ask_all(&Command::Change {
                    per_second,
                    seconds,
                })
                .await?;
        }
        print_time(rate, &before, &cluster.usage().await?, seconds);
    }
    print_joins(&mut cluster, arguments.joins).await?;
    print_memory("memory at the end", &empty, &cluster.usage().await?, all);

    if arguments.late {
        let begun = Instant::now();
        cluster.start_one().await?;
        let memberships = all + arguments.joins;
        let wait = Command::Wait {
            nodes: nodes + 1,
            memberships,
        };
        if let Some(late) = cluster.all.last_mut() {
            late.ask(&wait).await?;
        }
        println!(
            "a late node sees all memberships after {:.2?}",
            begun.elapsed()
        );
    }
    Ok(())
}

async fn print_joins(cluster: &mut Nodes, joins: usize) -> Result<()> {
    let mut slowest = Vec::new();
    let nodes = cluster.all.len();
    for number in 0..joins {
        let topic = format!("{PROBE}{number}");
        let joined = Command::Join {
            topic: topic.clone(),
        };
        let begun = at(cluster.all[number % nodes].ask(&joined).await?)?;
        let mut last = 0;
        for reply in cluster.ask_all(&Command::Seen { topic }).await? {
            last = last.max(at(reply)?);
        }
        slowest.push(last.saturating_sub(begun) as f64 / 1e6);
        sleep(BETWEEN_JOINS).await;
    }
    slowest.sort_by(f64::total_cmp);
    if let (Some(most), false) = (slowest.last(), slowest.is_empty()) {
        let part = |part: usize| slowest[(slowest.len() - 1) * part / 100];
        println!(
            "time until all nodes see a join: median {:.1} ms, p90 {:.1} ms, p99 {:.1} ms, maximum {most:.1} ms",
            part(50),
            part(90),
            part(99)
        );
    }
    Ok(())
}

fn at(reply: Reply) -> Result<u64> {
    match reply {
        Reply::At { unix_ns } => Ok(unix_ns),
        other => bail!("unexpected reply instead of a time: {other:?}"),
    }
}

fn print_memory(what: &str, empty: &[ProcessUsage], full: &[ProcessUsage], all: usize) {
    let most = full.iter().map(|usage| usage.memory_kib).max().unwrap_or(0);
    let peak = full
        .iter()
        .map(|usage| usage.memory_peak_kib)
        .max()
        .unwrap_or(0);
    let more: u64 = full
        .iter()
        .zip(empty)
        .map(|(full, empty)| full.memory_kib.saturating_sub(empty.memory_kib))
        .sum();
    let each = more as f64 * 1024.0 / full.len() as f64 / all.max(1) as f64;
    println!(
        "{what}: up to {} MiB per node, peak {} MiB, {each:.0} bytes per membership in the cluster",
        most / 1024,
        peak / 1024
    );
}

fn print_time(rate: u32, before: &[ProcessUsage], after: &[ProcessUsage], seconds: f64) {
    let spent = before
        .iter()
        .zip(after)
        .map(|(before, after)| after.cpu_ms - before.cpu_ms);
    let percent: Vec<f64> = spent.map(|ms| ms as f64 / seconds / 10.0).collect();
    let mean = percent.iter().sum::<f64>() / percent.len() as f64;
    let most = percent.iter().copied().fold(0.0, f64::max);
    println!("{rate} changes a second: {mean:.2} % of a core per node, up to {most:.2} %");
}

/// Time for memory that is released late.
const SETTLING: Duration = Duration::from_secs(12);
const BETWEEN_JOINS: Duration = Duration::from_millis(60);
