//! Submissions that fail over, also to a node of the previous release, which knows no due times.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidings_tests::{Cluster, Node, Program, in_time, previous_binary, tidings};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy};
use tokio::net::{TcpListener, TcpStream};

#[tokio::test(flavor = "multi_thread")]
async fn repeated_submission_claims_no_new_key_and_an_old_node_refuses_its_time() -> Result<()> {
    let cluster = Cluster::up(2)?;
    cluster.stop("n2")?;
    cluster.start_as("n2", &previous_binary()?)?;
    let new = cluster.node(1)?;
    let old = cluster.node(2)?;
    let balancer = TcpListener::bind("127.0.0.1:0").await?;
    let address = balancer.local_addr()?.to_string();
    let mut submitter = Program::start(tidings([
        "job",
        "submit",
        "a",
        "payload",
        "--after=1h",
        "--server",
        &address,
    ]))?;

    let first = lose_submission(&balancer, &new).await?;
    let second = lose_submission(&balancer, &new).await?;
    ensure!(first.contains("Tidings-Key-Is-New: true"), "{first}");
    ensure!(
        second.contains("Tidings-Key:") && !second.contains("Is-New"),
        "{second}"
    );
    let mut client = in_time("a connection", balancer.accept()).await??.0;
    let mut server = TcpStream::connect(&old.client).await?;
    let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    submitter.wait_for_output("too old").await?;

    let http = reqwest::Client::builder().no_proxy().build()?;
    let url = |path| format!("http://{}/v1/{path}", old.http);
    let refusal = http
        .post(url("topics/a/jobs/schedule?after=1h"))
        .send()
        .await?;
    ensure!(refusal.status() == 404);
    let listed: Value = http.get(url("jobs")).send().await?.json().await?;
    ensure!(listed["jobs"][0].is_null(), "{listed}");
    cluster.down()
}

/// Connects the next client to a node, and breaks the connection before the node has the payload.
/// Returns what the client has sent.
async fn lose_submission(balancer: &TcpListener, node: &Node) -> Result<String> {
    let (from_client, mut to_client) = in_time("a connection", balancer.accept())
        .await??
        .0
        .into_split();
    let (mut from_node, mut to_node) = TcpStream::connect(&node.client).await?.into_split();
    let forward = async {
        let mut lines = BufReader::new(from_client).lines();
        let mut sent = String::new();
        loop {
            let line = lines.next_line().await?.context("the client has left")? + "\r\n";
            if line == "payload\r\n" {
                return Ok(sent);
            }
            to_node.write_all(line.as_bytes()).await?;
            sent += &line;
        }
    };
    tokio::select! {
        sent = forward => sent,
        ended = copy(&mut from_node, &mut to_client) => anyhow::bail!("the node has left: {ended:?}"),
    }
}
