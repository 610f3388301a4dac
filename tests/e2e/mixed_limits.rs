//! A node of the previous release does not tell its limit for payloads.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use tidings_tests::{Cluster, Inbox, binary, previous_binary, wait_until};

/// Starts a cluster in which n1 has this version, and n2 the previous one. They have subscribers of `t.1` and `t.2`.
async fn start(limits: [&str; 2]) -> Result<(Cluster, [Inbox; 2])> {
    let previous = previous_binary()?;
    let setting = |limit| format!("[limits]\npayload_bytes_max = '{limit}'\n");
    let cluster = Cluster::with_config(2, &setting(limits[0]))?;
    let file = cluster.directory().join("config.toml");
    cluster.stop("n2")?;
    fs::write(
        &file,
        fs::read_to_string(&file)?.replace(limits[0], limits[1]),
    )?;
    cluster.start_as("n2", &previous)?;
    cluster.wait_agreed(&[1, 2]).await?;
    let first = Inbox::open(&cluster.node(1)?, "t.1").await?;
    let second = Inbox::open(&cluster.node(2)?, "t.2").await?;
    for topic in ["t.1", "t.2"] {
        cluster.wait_members(&[1, 2], topic, 1).await?;
    }
    Ok((cluster, [first, second]))
}

/// Publishes a large message, and returns what the command has said.
fn publish_large(cluster: &Cluster, number: usize, topic: &str) -> Result<String> {
    let file = cluster.directory().join("payload");
    fs::write(&file, "x".repeat(LARGE))?;
    let output = Command::new(binary())
        .args(["pub", topic, "--server", &cluster.node(number)?.client])
        .stdin(Stdio::from(fs::File::open(file)?))
        .output()?;
    Ok(String::from_utf8(output.stderr)?)
}

async fn violations(cluster: &Cluster) -> Result<f64> {
    cluster
        .metric(&[1, 2], "tidings_link_violations_total")
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn large_message_reaches_the_previous_release_if_both_allow_it() -> Result<()> {
    let (cluster, [_first, mut second]) = start(["2MiB", "2MiB"]).await?;
    publish_large(&cluster, 1, "t.2")?;
    ensure!(second.text().await?.len() == LARGE);
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_message_of_the_previous_release_is_lost_alone() -> Result<()> {
    let (cluster, [mut first, _second]) = start(["1MiB", "2MiB"]).await?;
    publish_large(&cluster, 2, "t.1")?;
    cluster.node(2)?.publish("t.1", "next").await?;
    ensure!(first.text().await? == "next");
    ensure!(violations(&cluster).await? == 0.0);
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn node_learns_the_limit_of_the_previous_release_from_one_refusal() -> Result<()> {
    let (cluster, [_first, mut second]) = start(["2MiB", "1MiB"]).await?;
    publish_large(&cluster, 1, "t.2")?;
    wait_until("the link has been closed", async || {
        cluster
            .log("n1")
            .is_ok_and(|log| log.contains("the limit is"))
    })
    .await;
    let said = publish_large(&cluster, 1, "t.2")?;
    ensure!(
        said.contains("node n2") && said.contains("1048576"),
        "{said}"
    );
    cluster.node(1)?.publish("t.2", "next").await?;
    ensure!(second.text().await? == "next");
    ensure!(violations(&cluster).await? == 1.0);
    cluster.down()
}

const LARGE: usize = 1_500_000;
