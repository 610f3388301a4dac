use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};
use async_nats::ConnectOptions;
use futures::future::join_all;
use rustix::process::Signal;
use serde::Deserialize;

use crate::program::signal;
use crate::usage::ProcessUsage;
use crate::{DEADLINE, Http, binary, repository, wait_until};

/// On a busy machine a node can be silent for longer than the default of a second. Others would
/// take it for dead, and messages would be lost.
const PATIENT: &str = "gossip.silence_min = \"4s\"\n";

/// A node of a cluster, as listed in `cluster.json`.
#[derive(Debug, Clone, Deserialize)]
pub struct Node {
    /// The node's name: `n1`, `n2` and so on.
    pub node: String,
    /// The node's network namespace.
    pub ns: String,
    /// The id of the node's process.
    pub pid: u32,
    /// The node's address for peers.
    pub cluster: String,
    /// The address of its client gateway, reachable from the test.
    pub client: String,
    /// The address of its HTTP gateway, reachable from the test.
    pub http: String,
}

impl Node {
    /// Returns an HTTP client of this node.
    pub fn http(&self) -> Result<Http> {
        Http::new(&self.http)
    }

    /// Connects a stock NATS client to this node.
    pub async fn connect(&self) -> Result<async_nats::Client> {
        let client = self.options().connect(&self.client).await;
        client.with_context(|| format!("connect {}", self.node))
    }

    /// Returns options for a client that stays with this node and ignores the addresses of others.
    pub(crate) fn options(&self) -> ConnectOptions {
        ConnectOptions::new()
            .ignore_discovered_servers()
            .connection_timeout(DEADLINE)
            .request_timeout(Some(DEADLINE))
    }

    /// Asks its process to leave, and does not wait as [`Cluster::stop`] does.
    pub fn terminate(&self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    /// Asks its process to send its clients to other nodes and then leave.
    pub fn drain(&self) -> Result<()> {
        self.signal(Signal::USR2)
    }

    /// Suspends its process.
    pub fn freeze(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes its process.
    pub fn thaw(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, number: Signal) -> Result<()> {
        signal(self.pid, number).with_context(|| self.node.clone())
    }

    /// Returns the resident memory of its process.
    pub fn memory_kib(&self) -> Result<u64> {
        Ok(ProcessUsage::of(self.pid)?.memory_kib)
    }

    /// Returns whether its process still exists.
    pub fn runs(&self) -> bool {
        std::fs::exists(format!("/proc/{}", self.pid)).unwrap_or(false)
    }

    /// Publishes one text through this node, and returns when the node has received it.
    pub async fn publish(&self, topic: &str, text: &str) -> Result<()> {
        let client = self.connect().await?;
        client
            .publish(topic.to_owned(), text.to_owned().into())
            .await?;
        // Dropping a client discards everything that it has not sent yet.
        Ok(client.flush().await?)
    }
}

/// A running cluster of real processes, each in its own network namespace.
///
/// Several clusters can run side by side. A passing test ends its cluster with [`Cluster::down`]. A
/// failing test drops it earlier, which keeps the logs of the nodes.
#[derive(Debug)]
pub struct Cluster {
    name: String,
    size: usize,
    binary: PathBuf,
    is_down: bool,
}

impl Cluster {
    /// Starts a cluster of `size` nodes and waits until their views agree.
    pub fn up(size: usize) -> Result<Self> {
        Self::with_config(size, "")
    }

    /// Starts a cluster whose nodes also read this TOML configuration.
    pub fn with_config(size: usize, config: &str) -> Result<Self> {
        Self::begin(size, &format!("{PATIENT}{config}"), binary())
    }

    /// Starts a cluster with the default settings, which take silent nodes for dead sooner.
    pub fn with_defaults(size: usize) -> Result<Self> {
        Self::begin(size, "", binary())
    }

    /// Starts a cluster whose nodes run another binary than the tested one.
    pub fn with_binary(size: usize, binary: &Path) -> Result<Self> {
        Self::begin(size, PATIENT, binary)
    }

    fn begin(size: usize, config: &str, binary: &Path) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(1);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("e2e-{}-{count}", std::process::id());
        let cluster = Self {
            name,
            size,
            binary: binary.to_owned(),
            is_down: false,
        };
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(config.as_bytes())?;
        let file = file.path().to_str().context("the path is not UTF-8")?;
        cluster.script("up", &[&size.to_string(), "--config", file])?;
        Ok(cluster)
    }

    /// Ends the cluster and removes all its files. Fails if a node has panicked.
    pub fn down(mut self) -> Result<()> {
        for node in self.nodes()? {
            let log = self.log(&node.node)?;
            ensure!(
                !log.contains("panicked at"),
                "{} has panicked:\n{log}",
                node.node
            );
        }
        self.script("down", &[])?;
        self.is_down = true;
        Ok(())
    }

    /// Returns the node with this number, counted from 1 as in its name.
    pub fn node(&self, number: usize) -> Result<Node> {
        let node = self.nodes()?.into_iter().nth(number - 1);
        node.with_context(|| format!("there is no n{number}"))
    }

    /// Returns all nodes as they are now. A restarted node has a new process.
    pub fn nodes(&self) -> Result<Vec<Node>> {
        let json = std::fs::read(self.directory().join("cluster.json"))?;
        Ok(serde_json::from_slice(&json)?)
    }

    /// Splits the cluster into groups, each written like `n1,n2`. The other nodes
    /// form one more group.
    pub fn partition(&self, groups: &[&str]) -> Result<()> {
        self.script("partition", groups).map(drop)
    }

    /// Drops packets from one node to another, but not in the other direction.
    pub fn cut_one_way(&self, from: &str, to: &str) -> Result<()> {
        self.script("partition", &["--one-way", from, to]).map(drop)
    }

    /// Undoes all cuts.
    pub fn heal(&self) -> Result<()> {
        self.script("heal", &[]).map(drop)
    }

    /// Kills a node, like a crash.
    pub fn kill(&self, node: &str) -> Result<()> {
        self.script("kill", &[node]).map(drop)
    }

    /// Asks a node to leave and waits until its process has ended.
    pub fn stop(&self, node: &str) -> Result<()> {
        self.script("stop", &[node]).map(drop)
    }

    /// Restarts a node that was killed or stopped.
    pub fn start(&self, node: &str) -> Result<()> {
        self.script("start", &[node]).map(drop)
    }

    /// Restarts a node with another binary, which it runs until it is stopped.
    pub fn start_as(&self, node: &str, binary: &Path) -> Result<()> {
        let binary = binary.to_str().context("the path is not UTF-8")?;
        self.script("start", &[node, "--bin", binary]).map(drop)
    }

    /// Returns a node's log over all its incarnations.
    pub fn log(&self, node: &str) -> Result<String> {
        Ok(std::fs::read_to_string(
            self.directory().join(format!("{node}.log")),
        )?)
    }

    /// Returns the directory of the cluster's files. `ca` contains its authority.
    pub fn directory(&self) -> PathBuf {
        repository().join("target/clusters").join(&self.name)
    }

    /// Returns the cluster's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits until the views of these nodes agree.
    ///
    /// Each must see exactly these nodes live, and the same topics with the
    /// same numbers of members.
    pub async fn wait_agreed(&self, numbers: &[usize]) -> Result<()> {
        let https = self.https(numbers)?;
        let mut expected: Vec<String> = numbers.iter().map(|n| format!("n{n}")).collect();
        expected.sort();
        let agreed = async || {
            let views = join_all(https.iter().map(picture)).await;
            let Some(Some((live, _))) = views.first() else {
                return false;
            };
            live.iter().map(|(node, _)| node).eq(&expected)
                && views.iter().all(|view| view == &views[0])
        };
        wait_until(&format!("the views of {numbers:?} agree"), agreed).await;
        Ok(())
    }

    /// Waits until a topic has `count` members in the view of each of these nodes.
    pub async fn wait_members(&self, numbers: &[usize], topic: &str, count: usize) -> Result<()> {
        let https = self.https(numbers)?;
        let seen = async || {
            let lists = join_all(https.iter().map(|http| http.members(topic))).await;
            lists
                .iter()
                .all(|list| list.as_ref().is_ok_and(|list| list.len() == count))
        };
        let what = format!("{topic} has {count} members in the views of {numbers:?}");
        wait_until(&what, seen).await;
        Ok(())
    }

    /// Returns the numbers of all nodes.
    pub fn all(&self) -> Vec<usize> {
        (1..=self.size).collect()
    }

    /// Returns the sum of a metric over these nodes.
    pub async fn metric(&self, numbers: &[usize], name: &str) -> Result<f64> {
        let mut sum = 0.0;
        for http in self.https(numbers)? {
            sum += http.metrics().await?.sum(name);
        }
        Ok(sum)
    }

    fn https(&self, numbers: &[usize]) -> Result<Vec<Http>> {
        numbers
            .iter()
            .map(|&number| self.node(number)?.http())
            .collect()
    }

    fn script(&self, script: &str, arguments: &[&str]) -> Result<String> {
        let output = Command::new(repository().join("scripts/cluster").join(script))
            .args(arguments)
            .args(["--name", &self.name])
            .env("TIDINGS_BIN", &self.binary)
            .output()
            .with_context(|| format!("run scripts/{script}"))?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "scripts/cluster/{script} {arguments:?}: {errors}"
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.is_down {
            return;
        }
        eprintln!(
            "the logs of the nodes are in {}",
            self.directory().display()
        );
        if let Err(error) = self.script("down", &["--keep-logs"]) {
            eprintln!("{error:#}");
        }
    }
}

/// The part of a view that is equal on all nodes: live nodes with incarnations, and topics
/// with numbers of members.
type Picture = (Vec<(String, u64)>, Vec<(String, String, u64)>);

async fn picture(http: &Http) -> Option<Picture> {
    let (nodes, topics) = futures::try_join!(http.live(), http.topics()).ok()?;
    Some((
        nodes,
        topics
            .into_iter()
            .map(|t| (t.scope, t.topic, t.members))
            .collect(),
    ))
}
