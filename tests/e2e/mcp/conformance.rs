//! Runs the conformance tool of MCP against three replicas of a server on three nodes.
//!
//! A balancer sends each request to the next replica. So a client listens at one replica, and the
//! changes happen at another. The tool also runs against the MCP server of a node.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidings_tests::{
    Balancer, Check, Cluster, Language, Program, conformance, create_certificate, example, tidings,
};

const SCENARIOS: [&str; 13] = [
    "caching",
    "dns-rebinding-protection",
    "http-header-validation",
    "prompts-list",
    "resources-list",
    "resources-read-text",
    "sep-2164-resource-not-found",
    "server-sse-multiple-streams",
    "server-stateless",
    "tools-call-error",
    "tools-call-simple-text",
    "tools-call-with-progress",
    "tools-list",
];
/// Checks that fail if replicas do not learn of each other's changes.
const CHANGES: [&str; 2] = [
    "sep-2575-server-sends-prompts-list-changed-on-subscription",
    "sep-2575-server-sends-tools-list-changed-on-subscription",
];

/// Checks that do not succeed but show no fault, with their status and the reason.
const FINE: [(&str, &str, &str); 1] = [(
    "server-sse-streams-functional",
    "INFO",
    "a server may answer with JSON instead of a stream, as the one in Python does",
)];

/// Checks that a node does not pass, with the tool's message and the reason. It passes all others.
const NOT_OF_A_NODE: [(&str, &str, &str); 12] = [
    (
        "sep-2549-prompts-list-caching-hints",
        "prompts/list",
        NO_PROMPTS,
    ),
    ("prompts-list", "prompts/list", NO_PROMPTS),
    ("resources-read-text", "no resource has this URI", FIXTURES),
    (
        "sep-2575-server-rejects-undeclared-capability",
        "'test_missing_capability'",
        FIXTURES,
    ),
    (
        "sep-2575-missing-capability-http-400",
        "'test_missing_capability'",
        FIXTURES,
    ),
    (
        "sep-2575-http-server-no-independent-requests-on-stream",
        "'test_streaming_elicitation'",
        FIXTURES,
    ),
    (
        "sep-2575-server-no-log-without-loglevel",
        "'test_logging_tool'",
        FIXTURES,
    ),
    (
        "sep-2575-server-sends-prompts-list-changed-on-subscription",
        "SKIPPED",
        LISTS_STAY,
    ),
    (
        "sep-2575-server-sends-tools-list-changed-on-subscription",
        "SKIPPED",
        LISTS_STAY,
    ),
    ("tools-call-error", "\"test_error_handling\"", FIXTURES),
    ("tools-call-simple-text", "\"test_simple_text\"", FIXTURES),
    (
        "tools-call-with-progress",
        "\"test_tool_with_progress\"",
        FIXTURES,
    ),
];
const NO_PROMPTS: &str = "a node has no prompts, so the method does not exist";
const FIXTURES: &str = "the check needs a tool or a resource that only the test server of MCP has";
const LISTS_STAY: &str = "the lists of a node never change, and it announces no such changes";

/// Returns the checks that should have succeeded and did not.
fn shortcomings(checks: Vec<Check>) -> Vec<Check> {
    let is_fine = |check: &Check| {
        let is = |(id, status, _): &(_, _, _)| (*id, *status) == (&*check.id, &*check.status);
        check.status == "SUCCESS" || FINE.iter().any(is)
    };
    let (good, bad): (Vec<_>, Vec<_>) = checks.into_iter().partition(is_fine);
    println!("{} checks passed", good.len());
    bad
}

/// Replicas behind a balancer. Dropping this ends their programs.
struct Replicas {
    _programs: Vec<Program>,
    balancer: Balancer,
}

impl Replicas {
    /// Starts replicas in Rust and waits until all of them serve. Each has its address and command.
    async fn rust(replicas: Vec<(String, Command)>) -> Result<Self> {
        let (mut programs, mut addrs) = (Vec::new(), Vec::new());
        for (addr, command) in replicas {
            programs.push(Program::start(command)?);
            addrs.push(addr);
        }
        for program in &mut programs {
            program.wait_for_output("serves").await?;
        }
        Self::behind_a_balancer(programs, addrs).await
    }

    /// Starts replicas in Python. Each uses the bus of a node, or that of the SDK.
    async fn python(nodes: [Option<String>; 3]) -> Result<Self> {
        let (mut programs, mut addrs) = (Vec::new(), Vec::new());
        for node in &nodes {
            let arguments: Vec<_> = node.iter().map(|node| &**node).collect();
            programs.push(Language::Python.run("mcp_replica", &arguments)?);
        }
        for program in &mut programs {
            addrs.push(format!("127.0.0.1:{}", program.port().await?));
        }
        Self::behind_a_balancer(programs, addrs).await
    }

    async fn behind_a_balancer(programs: Vec<Program>, addrs: Vec<String>) -> Result<Self> {
        Ok(Self {
            _programs: programs,
            balancer: Balancer::start(addrs).await?,
        })
    }

    async fn shortcomings(&self, scenarios: &[&str]) -> Result<Vec<Check>> {
        let url = self.balancer.url("/mcp");
        Ok(shortcomings(conformance(&url, scenarios).await?))
    }
}

/// Returns commands for replicas with their own nodes, in the networks of the cluster's nodes.
fn with_nodes(cluster: &Cluster) -> Result<Vec<(String, Command)>> {
    let replica = example("replica")?;
    let mut replicas = Vec::new();
    for node in cluster.nodes()? {
        let name = format!("{}-replica", node.node);
        let tls = cluster.directory().join(&name);
        create_certificate(&cluster.directory().join("ca"), &tls, &name, &[])?;
        let at = |port| node.cluster.replace(":7946", port);
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", node.ns));
        command.arg(&replica).args([at(":8900"), at(":7950")]);
        command.arg(tls).arg(&node.cluster);
        replicas.push((at(":8900"), command));
    }
    Ok(replicas)
}

/// Returns commands for replicas without peers, each at an address of loopback that
/// no other process uses.
fn alone() -> Result<Vec<(String, Command)>> {
    let replica = example("replica")?;
    let [.., high, low] = std::process::id().to_be_bytes();
    let replicas = (1..=3).map(|number| {
        let addr = format!("127.{}.{high}.{low}:8900", 100 + number);
        let mut command = Command::new(&replica);
        command.arg(&addr);
        (addr, command)
    });
    Ok(replicas.collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_in_rust_conform_behind_a_balancer_that_is_not_sticky() -> Result<()> {
    let cluster = Cluster::up(3)?;
    let replicas = Replicas::rust(with_nodes(&cluster)?).await?;
    assert_eq!(replicas.shortcomings(&SCENARIOS).await?, []);
    drop(replicas);
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_in_python_conform_behind_a_balancer_that_is_not_sticky() -> Result<()> {
    let cluster = Cluster::up(3)?;
    let nodes = [1, 2, 3].map(|number| cluster.node(number).ok().map(|node| node.client));
    let replicas = Replicas::python(nodes).await?;
    assert_eq!(replicas.shortcomings(&SCENARIOS).await?, []);
    drop(replicas);
    cluster.down()
}

/// Shows that the tool notices replicas without a common bus.
#[tokio::test(flavor = "multi_thread")]
async fn isolated_replicas_fail_the_checks_of_notifications() -> Result<()> {
    let replicas = [
        Replicas::rust(alone()?).await?,
        Replicas::python([None, None, None]).await?,
    ];
    for replicas in replicas {
        let found = replicas.shortcomings(&SCENARIOS).await?;
        let ids: Vec<_> = found.iter().map(|check| &*check.id).collect();
        assert_eq!(ids, CHANGES, "{found:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn node_passes_the_conformance_checks_of_all_its_features() -> Result<()> {
    let mut node = tidings(["run", "--http", "127.0.0.1:0", "--listen", "127.0.0.1:0"]);
    node.args([
        "--client",
        "none",
        "--data-dir=none",
        "--log-format",
        "json",
    ]);
    let mut node = Program::start(node)?;
    node.wait_for_output("\"http\":\"127.0.0.1:").await?;
    let output = node.output();
    let lines = output
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut addrs = lines.filter_map(|line| Some(line["http"].as_str()?.to_owned()));
    let addr = addrs
        .next()
        .context("the node did not log its HTTP address")?;
    let found = conformance(&format!("http://{addr}/mcp"), &SCENARIOS).await?;
    let found = shortcomings(found);
    let ids: Vec<_> = found.iter().map(|check| &*check.id).collect();
    assert_eq!(ids, NOT_OF_A_NODE.map(|(id, ..)| id), "{found:?}");
    for (check, (id, says, _)) in found.iter().zip(NOT_OF_A_NODE) {
        let message = check.error_message.as_ref().unwrap_or(&check.status);
        ensure!(message.contains(says), "{id}: {message}");
    }
    Ok(())
}
