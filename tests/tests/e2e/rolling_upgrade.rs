//! Replaces nodes of the previous version one after another, while clients continue.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use rcgen::{CertificateParams, Issuer, KeyPair, SanType};
use tidings_tests::byzantine::{ByzantineMember, GossipLoop};
use tidings_tests::{Cluster, Inbox, Traffic, binary, in_time, pairs, previous_binary, wait_until};
use tokio::time::{Instant, sleep, timeout};

const NODES: usize = 5;
/// The number of messages that each client publishes between two steps.
const STEP: usize = 100;
/// Versions of the protocol that their successors do not support. None of them was released.
const LEFT_BEHIND: [u16; 2] = [3, 4];
/// The time in which a node logs the same refusal only once.
const SILENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_loses_no_message_between_running_nodes() -> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(()); // `previous_binary` has printed the reason
    };
    println!("upgraded from {}", previous.display());
    Upgrade::begin(&previous).await?.run().await
}

/// Nodes with RSA keys sign their records with another key, which the previous version does not
/// accept. So they stop when such a node appears.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_rsa_keys_are_one_cluster_with_the_previous_version() -> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(()); // `previous_binary` has printed the reason
    };
    let cluster = Cluster::up(3)?;
    cluster.stop("n3")?;
    for node in ["n1", "n2"] {
        cluster.stop(node)?;
        certify_rsa_key(&cluster, node)?;
        cluster.start(node)?;
    }
    cluster.wait_agreed(&[1, 2]).await?;
    let before = Inbox::open(&cluster.node(1)?, "before").await?;
    wait_for_delegation(&cluster).await?;
    cluster.wait_members(&[1, 2], "before", 1).await?;

    cluster.start_as("n3", &previous)?;
    cluster.wait_agreed(&[1, 2, 3]).await?;
    cluster.wait_members(&[1, 2, 3], "before", 1).await?;
    let after = Inbox::open(&cluster.node(2)?, "after").await?;
    cluster.wait_members(&[1, 2, 3], "after", 1).await?;
    for number in [1, 2, 3] {
        let metrics = cluster.node(number)?.http()?.metrics().await?;
        let violations = metrics.sum("tidings_link_violations_total");
        ensure!(violations == 0.0, "n{number} found {violations} violations");
    }
    drop((before, after));
    cluster.down()
}

/// Gives a node a certificate with an RSA key.
fn certify_rsa_key(cluster: &Cluster, node: &str) -> Result<()> {
    let read = |file: &str| std::fs::read_to_string(cluster.directory().join("ca").join(file));
    let key = KeyPair::from_pem(&read("ca-key.pem")?)?;
    let issuer = Issuer::from_ca_cert_pem(&read("ca.pem")?, key)?;
    let name = cluster.name();
    let names = [format!("node.{name}"), format!("{node}.node.{name}")];
    let mut certificate = CertificateParams::new(names)?;
    let uri = format!("spiffe://{name}/node/{node}");
    let uri = SanType::URI(uri.as_str().try_into()?);
    certificate.subject_alt_names.push(uri);
    let key = include_str!("../../../identity/tests/files/rsa2048-key.pem");
    let certificate = certificate.signed_by(&KeyPair::from_pem(key)?, &issuer)?;
    let directory = cluster.directory().join(node).join("tls");
    std::fs::write(directory.join("node.pem"), certificate.pem())?;
    Ok(std::fs::write(directory.join("node-key.pem"), key)?)
}

/// Waits until n1 signs its records with another key than that of its certificate.
async fn wait_for_delegation(cluster: &Cluster) -> Result<()> {
    let observer = ByzantineMember::new(cluster, "observer")?;
    let mut gossip = GossipLoop::new(observer.signed_state(1)?);
    let mut link = observer.link(cluster.node(1)?.cluster.parse()?).await?;
    in_time("gossip", gossip.introduce(&mut link, &["n1"])).await??;
    let delegation = async {
        while !delegates(&gossip)? {
            if let Ok(ended) = timeout(Duration::from_millis(100), gossip.run(&mut link)).await {
                ended?;
            }
        }
        Ok(())
    };
    in_time("a delegation", delegation).await?
}

/// Returns whether n1's certificate comes with a delegation, which begins with another byte than
/// any certificate.
fn delegates(gossip: &GossipLoop) -> Result<bool> {
    let values = gossip.received.values("n1")?;
    let shown = values.iter().find(|value| value.key == "cert");
    let shown = shown.and_then(|value| value.value.rsplit_once('.'));
    let certificates = BASE64.decode(shown.context("there is no certificate")?.0)?;
    Ok(certificates.get(2) == Some(&1))
}

/// Whether the two versions can form one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mixed {
    OneCluster,
    /// The new version refuses the previous one. Until the end there are two clusters.
    Halves,
}

/// A log line about two nodes without a common protocol version.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Refusal {
    /// The address of the other node, without the port.
    remote: String,
    /// The protocol version of the other node.
    version: u16,
    by_other: bool,
}

struct Upgrade {
    cluster: Cluster,
    traffic: Traffic,
    begun: Instant,
}

impl Upgrade {
    async fn begin(previous: &Path) -> Result<Self> {
        let cluster = Cluster::with_binary(NODES, previous)?;
        let mut traffic = Traffic::start(&cluster).await?;
        let all = cluster.all();
        cluster.wait_members(&all, Traffic::TOPIC, NODES).await?;
        for (one, other) in pairs(NODES) {
            traffic.require(one, other);
        }
        Ok(Self {
            cluster,
            traffic,
            begun: Instant::now(),
        })
    }

    async fn run(mut self) -> Result<()> {
        // The seeds come first, so that new nodes find each other.
        let mut mixed = None;
        for number in 1..=NODES {
            self.replace(number).await?;
            let mixed = match mixed {
                Some(mixed) => mixed,
                None => *mixed.insert(self.wait_for_decision().await?),
            };
            let is_new = |other: usize| other <= number;
            let group = |other| (mixed == Mixed::Halves).then(|| is_new(other));
            let with = |of| -> Vec<usize> {
                let all = 1..=NODES;
                all.filter(|&other| group(other) == group(of)).collect()
            };
            for one_of in [number, NODES] {
                let whole = with(one_of);
                let topic = Traffic::TOPIC;
                self.cluster.wait_agreed(&whole).await?;
                self.cluster
                    .wait_members(&whole, topic, whole.len())
                    .await?;
            }
            for other in with(number) {
                self.traffic.require(number - 1, other - 1);
            }
            if mixed == Mixed::Halves && number == 2 {
                self.check_refusals_repeat(number).await?;
            }
        }
        self.finish(mixed.context("there are no nodes")?).await
    }

    /// Stops a node and restarts it with the new version.
    async fn replace(&mut self, number: usize) -> Result<()> {
        self.traffic.settle(STEP).await;
        self.check_node(number).await?;
        for other in 0..NODES {
            self.traffic.stop_requiring(number - 1, other);
        }
        let node = format!("n{number}");
        self.cluster.stop(&node)?;
        self.cluster.start_as(&node, binary())
    }

    /// Waits until the new node has joined the old ones, or has logged that it refuses them.
    async fn wait_for_decision(&self) -> Result<Mixed> {
        let old = self.cluster.node(NODES)?.http()?;
        let mut mixed = None;
        wait_until("n1 is seen by the others or refuses them", async || {
            let live = old.live().await.unwrap_or_default();
            if live.iter().any(|(node, _)| node == "n1") {
                mixed = Some(Mixed::OneCluster);
            } else if !self.refusals("n1").is_empty() {
                mixed = Some(Mixed::Halves);
            }
            mixed.is_some()
        })
        .await;
        let mixed = mixed.context("decided")?;
        if mixed == Mixed::Halves {
            for refusal in self.refusals("n1") {
                ensure!(
                    LEFT_BEHIND.contains(&refusal.version),
                    "the new version refuses one that it should support: {refusal:?}"
                );
            }
        }
        println!("the two versions form {mixed:?}");
        Ok(mixed)
    }

    /// Returns the lines of a node's log about others that do not support its protocol version.
    fn refusals(&self, node: &str) -> Vec<Refusal> {
        let log = self.cluster.log(node).unwrap_or_default();
        log.lines().filter_map(Refusal::parse).collect()
    }

    /// Waits until nodes of both halves have logged a refusal twice.
    async fn check_refusals_repeat(&self, new: usize) -> Result<()> {
        let says = |node: usize, often: usize| {
            let refusals = self.refusals(&format!("n{node}"));
            refusals.iter().any(|one| count(&refusals, one) >= often)
        };
        for often in [1, 2] {
            wait_until("both halves log the refused version", async || {
                (1..=new).any(|node| says(node, often))
                    && (new + 1..=NODES).any(|node| says(node, often))
            })
            .await;
            if often == 1 {
                sleep(SILENCE).await;
            }
        }
        Ok(())
    }

    /// Checks that a node has found no violations and lost no messages without a reason.
    async fn check_node(&self, number: usize) -> Result<()> {
        let node = self.cluster.node(number)?;
        ensure!(node.runs(), "n{number} exited unexpectedly");
        let metrics = node.http()?.metrics().await?;
        for metric in [
            "tidings_link_violations_total",
            "tidings_gossip_malformed_total",
        ] {
            ensure!(metrics.has(metric), "n{number} has no metric {metric}");
            ensure!(metrics.sum(metric) == 0.0, "n{number}: {metric}");
        }
        // Only messages for a subscriber on a node that ends may be lost.
        let dropped = "tidings_messages_dropped_total";
        let mut unexplained = metrics.sum(dropped);
        for reason in ["session_ended", "peer_forgotten", "peer_restarted"] {
            unexplained -= metrics.with_label(dropped, &format!("reason=\"{reason}\""));
        }
        ensure!(
            unexplained == 0.0,
            "n{number} lost {unexplained} messages without a reason"
        );
        Ok(())
    }

    async fn finish(self, mixed: Mixed) -> Result<()> {
        self.traffic.settle(STEP).await;
        for number in self.cluster.all() {
            self.check_node(number).await?;
            let minutes = self.begun.elapsed().as_secs() / SILENCE.as_secs();
            let refusals = self.refusals(&format!("n{number}"));
            for refusal in &refusals {
                ensure!(mixed == Mixed::Halves, "n{number}: {refusal:?}");
                let count = count(&refusals, refusal);
                ensure!(
                    count as u64 <= 1 + minutes,
                    "n{number} logged {count} times: {refusal:?}"
                );
            }
        }
        let outcome = self.traffic.finish().await?;
        println!(
            "{} messages, {} of them between nodes that ran, {} received",
            outcome.published, outcome.required, outcome.received
        );
        self.cluster.down()
    }
}

impl Refusal {
    fn parse(line: &str) -> Option<Self> {
        let (_, remote) = line.split_once("remote=")?;
        let (_, said) = line.split_once("peer speaks protocol version ")?;
        let by_other = line.contains("a peer refused our handshake");
        // The other node's own version comes second.
        let version = match by_other {
            true => said.split_once("this node speaks ")?.1,
            false => said,
        };
        let digits = version.split(|c: char| !c.is_ascii_digit()).next()?;
        Some(Self {
            remote: remote.split(':').next()?.to_owned(),
            version: digits.parse().ok()?,
            by_other,
        })
    }
}

fn count(refusals: &[Refusal], one: &Refusal) -> usize {
    refusals.iter().filter(|other| *other == one).count()
}
