//! Runs many instances of the real membership on a simulated clock, over links without QUIC.
//!
//! Usage: `tidings-thousand [NODES [MEMBERSHIPS]]`. The nodes form a cluster, take churn, restart one by one, split and
//! heal. After each step, all views must converge, and no node may call a reachable peer down.

mod cluster;
mod network;
mod signatures;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::network::HOLD;

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<()> {
    let argument = |index, default| {
        let text = std::env::args().nth(index);
        let number = text.map_or(Ok(default), |text| text.parse());
        number.context("usage: tidings-thousand [NODES [MEMBERSHIPS]]")
    };
    let count = argument(1, 1_000)?;
    ensure!((4..=5_000).contains(&count), "a run has 4 to 5,000 nodes");
    simulate(count, argument(2, 2)?).await
}

async fn simulate(count: u16, memberships: u16) -> Result<()> {
    let mut cluster = Cluster::start(count, memberships).await?;
    settle("forming", &cluster).await?;
    println!(
        "gossip until then: {} KiB from each node",
        cluster.gossip_bytes() / u64::from(count) / 1_024
    );

    churn(&mut cluster, count).await?;
    settle("churn", &cluster).await?;

    let start = Instant::now();
    cluster.complete_checkpoints().await?;
    println!(
        "all nodes have all checkpoints {:.1} s later",
        start.elapsed().as_secs_f64()
    );
    cluster.restart(count - 1, false).await?;
    settle("one restart", &cluster).await?;
    println!(
        "gossip until then: {} KiB to that node",
        cluster.received_bytes(count - 1) / 1_024
    );

    for host in 0..count {
        cluster
            .restart(host, host % CRASH_EVERY == CRASH_EVERY - 1)
            .await?;
        sleep(RESTART_PAUSE).await;
    }
    settle("the last restart", &cluster).await?;

    // Neighbours by name stay together, so only two probes cross the cut.
    let mut hosts: Vec<_> = (0..count).collect();
    hosts.sort_by_cached_key(|host| network::run(*host, 1).node);
    cluster.network.cut_off(hosts.split_off(hosts.len() / 2));
    settle("the split", &cluster).await?;
    churn(&mut cluster, count).await?;
    // Afterwards the links are not dialled any more, and the nodes must find each other themselves.
    sleep(HOLD).await;
    cluster.network.cut_off([]);
    settle("healing", &cluster).await
}

/// Replaces a membership on every node within a second.
async fn churn(cluster: &mut Cluster, count: u16) -> Result<()> {
    for host in 0..count {
        cluster.churn(host)?;
        sleep(Duration::from_secs(1) / u32::from(count)).await;
    }
    Ok(())
}

async fn settle(step: &str, cluster: &Cluster) -> Result<()> {
    let start = Instant::now();
    cluster
        .converge()
        .await
        .with_context(|| format!("after {step}"))?;
    println!(
        "all views are right {:.1} s after {step}",
        start.elapsed().as_secs_f64()
    );
    Ok(())
}

/// One in this many nodes crashes instead of leaving.
const CRASH_EVERY: u16 = 10;
const RESTART_PAUSE: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    #[tokio::test(start_paused = true)]
    async fn small_cluster_converges_after_each_step() {
        super::simulate(20, 2).await.unwrap();
    }
}
