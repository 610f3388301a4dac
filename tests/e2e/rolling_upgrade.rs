//! Replaces nodes of the previous version one after another, while clients continue.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use rcgen::{CertificateParams, Issuer, KeyPair, SanType};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tidings_tests::byzantine::{ByzantineMember, GossipLoop};
use tidings_tests::{Cluster, Inbox, Traffic, binary, in_time, pairs, previous_binary};
use tidings_tests::{DEADLINE, Node, wait_until};
use tokio::time::timeout;

const NODES: usize = 5;
/// The number of messages that each client publishes between two steps.
const STEP: usize = 100;

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_loses_no_message_between_running_nodes() -> Result<()> {
    let previous = previous_binary()?;
    println!("upgraded from {}", previous.display());
    Upgrade::begin(&previous).await?.run().await
}

/// Nodes with RSA keys sign their records with another key, and each version accepts the
/// delegation of the other.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_rsa_keys_are_one_cluster_with_the_previous_version() -> Result<()> {
    let previous = previous_binary()?;
    let cluster = Cluster::up(3)?;
    for (node, program) in [("n1", binary()), ("n2", &previous)] {
        cluster.stop(node)?;
        certify_rsa_key(&cluster, node)?;
        cluster.start_as(node, program)?;
    }
    cluster.wait_agreed(&[1, 2, 3]).await?;
    wait_for_delegations(&cluster, &["n1", "n2"]).await?;

    let on_new = Inbox::open(&cluster.node(1)?, "news").await?;
    let on_old = Inbox::open(&cluster.node(2)?, "news").await?;
    cluster.wait_members(&[1, 2, 3], "news", 2).await?;
    for number in [1, 2, 3] {
        let metrics = cluster.node(number)?.http()?.metrics().await?;
        let violations = metrics.sum("tidings_link_violations_total");
        ensure!(violations == 0.0, "n{number} found {violations} violations");
    }
    drop((on_new, on_old));
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_of_both_versions_work_for_each_other() -> Result<()> {
    let previous = previous_binary()?;
    let cluster = Cluster::up(2)?;
    cluster.stop("n2")?;
    cluster.start_as("n2", &previous)?;
    cluster.wait_agreed(&[1, 2]).await?;
    let (new, old) = (cluster.node(1)?, cluster.node(2)?);
    for (here, there) in [(&new, &old), (&old, &new)] {
        let direction = || format!("from {} to {}", here.node, there.node);
        in_time("a long message", use_remote_inboxes(here, there))
            .await?
            .with_context(direction)?;
        in_time("a report", wait_for_report(here, there))
            .await?
            .with_context(direction)?;
        converse(here, there).await.with_context(direction)?;
        spread_description(here, there)
            .await
            .with_context(direction)?;
    }
    let violations = cluster.metric(&[1, 2], "tidings_link_violations_total");
    ensure!(violations.await? == 0.0, "a node found violations");
    cluster.down()
}

/// Subscribes `here` to a new topic for each request, and answers it at once from `there`.
async fn converse(here: &Node, there: &Node) -> Result<()> {
    let ask = format!("ask.{}", there.node);
    let mut tool = Inbox::open(there, &ask).await?;
    let confirmed = tool
        .client
        .request("$TIDINGS.barrier", "30s".into())
        .await?;
    let confirmed: Value = serde_json::from_slice(&confirmed.payload)?;
    ensure!(confirmed["everywhere"] == true, "{confirmed}");
    let caller = here.connect().await?;
    for number in 0..200 {
        let topic = format!("tokens.{}.{number}", here.node);
        let mut tokens = Inbox::on(caller.clone(), &topic).await?;
        caller.publish(ask.clone(), topic.into()).await?;
        let topic = tool.text().await?;
        tool.client.publish(topic, "token".into()).await?;
        tokens.next().await?;
    }
    Ok(())
}

/// Publishes and receives a long message through `here`, with inboxes that are `there`.
async fn use_remote_inboxes(here: &Node, there: &Node) -> Result<()> {
    let topic = format!("long.{}", there.node);
    let subscribe = async |topic: &str| {
        let subscribed = call_tool(there, "subscribe", json!({ "topics": [topic] })).await?;
        anyhow::Ok(subscribed["inbox"].clone())
    };
    let sender = subscribe("unused").await?;
    let receiver = subscribe(&topic).await?;
    // The numbers show a part that is out of place.
    let payload: String = (0..43_000).map(|number| format!("{number:06} ")).collect();
    let message = json!({ "topic": topic, "payload": payload, "inbox": sender });
    call_tool(here, "publish", message).await?;

    let receive = json!({ "inbox": receiver, "wait_seconds": 30 });
    let mut received = String::new();
    while received.len() < payload.len() {
        let result = call_tool(here, "receive", receive.clone()).await?;
        let part = result["messages"][0]["payload"].as_str();
        received += part.context("a part is missing")?;
    }
    ensure!(received == payload, "the payload has changed");
    let receive = json!({ "inbox": receiver, "wait_seconds": 0 });
    let again = call_tool(there, "receive", receive).await?;
    ensure!(again["messages"] == json!([]), "the message came twice");
    Ok(())
}

/// Calls a tool of the node's MCP server, and returns its result.
async fn call_tool(node: &Node, name: &str, arguments: Value) -> Result<Value> {
    let params = json!({ "name": name, "arguments": arguments });
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    let request = request(node, Method::POST, "/mcp")?
        .header("accept", "application/json, text/event-stream")
        .header("mcp-protocol-version", "2025-06-18");
    let mut answer: Value = request.json(&call).send().await?.json().await?;
    ensure!(answer["result"]["isError"] == false, "{name}: {answer}");
    Ok(answer["result"]["structuredContent"].take())
}

/// Waits until an overview of `here` has the metrics of `there`.
async fn wait_for_report(here: &Node, there: &Node) -> Result<()> {
    let mut response = request(here, Method::GET, "/v1/overview")?.send().await?;
    let mut events = Vec::new();
    loop {
        events.extend(
            response
                .chunk()
                .await?
                .context("the overviews have ended")?,
        );
        let text = String::from_utf8_lossy(&events);
        let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
        let mut overviews = data.flat_map(serde_json::from_str::<Value>);
        let has_report = |node: &Value| node["node"] == there.node && node["metrics"].is_object();
        if overviews.any(|overview| {
            overview["nodes"]
                .as_array()
                .into_iter()
                .flatten()
                .any(has_report)
        }) {
            return Ok(());
        }
    }
}

/// Describes a topic without a schema `here`, and waits until `there` shows the description.
async fn spread_description(here: &Node, there: &Node) -> Result<()> {
    let path = format!("/v1/topics/described.{}", here.node);
    let info = json!({ "description": "Forecasts", "owner": here.node });
    let describe = request(here, Method::PUT, &path)?.json(&info);
    describe.send().await?.error_for_status()?;
    let shown = async || -> Result<Value> {
        Ok(request(there, Method::GET, &path)?
            .send()
            .await?
            .json()
            .await?)
    };
    wait_until("the other version shows the description", async || {
        shown().await.is_ok_and(|topic| {
            topic["info"]["description"] == "Forecasts" && topic["info"]["owner"] == here.node
        })
    })
    .await;
    Ok(())
}

fn request(node: &Node, method: Method, path: &str) -> Result<RequestBuilder> {
    let client = reqwest::Client::builder()
        .tls_certs_only([])
        .no_proxy()
        .timeout(DEADLINE)
        .build()?;
    Ok(client.request(method, format!("http://{}{path}", node.http)))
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
    let key = include_str!("../../identity/tests/files/rsa2048-key.pem");
    let certificate = certificate.signed_by(&KeyPair::from_pem(key)?, &issuer)?;
    let directory = cluster.directory().join(node).join("tls");
    std::fs::write(directory.join("node.pem"), certificate.pem())?;
    Ok(std::fs::write(directory.join("node-key.pem"), key)?)
}

/// Waits until n1 has records of these nodes that are signed with delegated keys.
async fn wait_for_delegations(cluster: &Cluster, nodes: &[&str]) -> Result<()> {
    let observer = ByzantineMember::new(cluster, "observer")?;
    let mut gossip = GossipLoop::new(observer.signed_state(1)?);
    let mut link = observer.link(cluster.node(1)?.cluster.parse()?).await?;
    in_time("gossip", gossip.introduce(&mut link, &[])).await??;
    let delegation = async {
        for node in nodes {
            while !delegates(&gossip, node)? {
                let round = timeout(Duration::from_millis(100), gossip.run(&mut link));
                if let Ok(ended) = round.await {
                    ended?;
                }
            }
        }
        Ok(())
    };
    in_time("a delegation", delegation).await?
}

/// Returns whether a node's certificate comes with a delegation, which begins with another byte
/// than any certificate.
fn delegates(gossip: &GossipLoop, node: &str) -> Result<bool> {
    let Ok(values) = gossip.received.values(node) else {
        return Ok(false);
    };
    let shown = values.iter().find(|value| value.key == "cert");
    let shown = shown.and_then(|value| value.value.rsplit_once('.'));
    let certificates = BASE64.decode(shown.context("there is no certificate")?.0)?;
    Ok(certificates.get(2) == Some(&1))
}

struct Upgrade {
    cluster: Cluster,
    traffic: Traffic,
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
        Ok(Self { cluster, traffic })
    }

    async fn run(mut self) -> Result<()> {
        // The seeds come first, so that new nodes find each other.
        let all = self.cluster.all();
        for number in 1..=NODES {
            self.replace(number).await?;
            self.cluster.wait_agreed(&all).await?;
            let topic = Traffic::TOPIC;
            self.cluster.wait_members(&all, topic, NODES).await?;
            for other in 0..NODES {
                self.traffic.require(number - 1, other);
            }
        }
        self.finish().await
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

    async fn finish(self) -> Result<()> {
        self.traffic.settle(STEP).await;
        for number in self.cluster.all() {
            self.check_node(number).await?;
            let log = self.cluster.log(&format!("n{number}"))?;
            ensure!(
                !log.contains("unknown protocol version"),
                "n{number} and a peer had no protocol version in common"
            );
        }
        let outcome = self.traffic.finish().await?;
        println!(
            "{} messages, {} of them between nodes that ran, {} received",
            outcome.published, outcome.required, outcome.received
        );
        self.cluster.down()
    }
}
