use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::{ByzantineLink, ByzantineMember, GossipLoop};
use crate::{Cluster, ExtraNode, Http, Inbox, Node, create_certificate, in_time, wait_until};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const PAUSE: Duration = Duration::from_millis(20);

/// Three honest nodes, each with a member of the topic `news`, for tests with Byzantine members.
#[derive(Debug)]
pub struct ByzantineScenario {
    /// The cluster of honest nodes.
    pub cluster: Cluster,
    /// The honest nodes in order.
    pub nodes: Vec<Node>,
    /// The subscription to `news` at each node.
    pub inboxes: Vec<Inbox>,
    /// The length of each node's log at the beginning.
    logged: Vec<usize>,
}

impl ByzantineScenario {
    /// The number of buckets of a Byzantine member, which is the maximum for a node.
    pub const BUCKETS: u32 = 1_024;
    /// The number of buckets of an honest node, which is the default.
    pub const HONEST_BUCKETS: u32 = 128;
    /// The scope of the client gateway.
    pub const SCOPE: &str = "default";

    /// Starts the nodes and subscribes their members.
    pub async fn up() -> Result<Self> {
        // Byzantine members do not dial again after a slow handshake, as nodes do.
        let cluster = Cluster::with_config(3, "links.handshake_timeout = \"30s\"")?;
        let nodes = cluster.nodes()?;
        let inboxes = nodes.iter().map(|node| Inbox::open(node, "news"));
        let inboxes = try_join_all(inboxes).await?;
        cluster.wait_members(&[1, 2, 3], "news", 3).await?;
        let logs = nodes.iter().map(|node| Ok(cluster.log(&node.node)?.len()));
        let logged = logs.collect::<Result<_>>()?;
        Ok(Self {
            cluster,
            nodes,
            inboxes,
            logged,
        })
    }

    /// Returns the address of a node for its peers.
    pub fn addr(&self, number: usize) -> Result<SocketAddr> {
        Ok(self.nodes[number - 1].cluster.parse()?)
    }

    /// Creates a Byzantine member with a link to a node, which takes it for an ordinary node.
    pub async fn linked_member(
        &self,
        name: &str,
        to: usize,
    ) -> Result<(ByzantineMember, GossipLoop, ByzantineLink)> {
        let attacker = ByzantineMember::new(&self.cluster, name)?;
        let (gossip, link) = self.introduce(&attacker, to).await?;
        Ok((attacker, gossip, link))
    }

    /// Creates Byzantine members without links.
    ///
    /// Call this before any of them has a link. It blocks the thread, and their links would
    /// be silent meanwhile.
    pub fn create_members(
        &self,
        names: impl IntoIterator<Item = String>,
    ) -> Result<Vec<ByzantineMember>> {
        let names = names.into_iter();
        names
            .map(|name| ByzantineMember::new(&self.cluster, &name))
            .collect()
    }

    /// Links a Byzantine member to a node, which then takes it for an ordinary node.
    pub async fn introduce(
        &self,
        attacker: &ByzantineMember,
        to: usize,
    ) -> Result<(GossipLoop, ByzantineLink)> {
        let mut gossip = GossipLoop::new(attacker.signed_state(Self::BUCKETS)?);
        let mut link = attacker.link(self.addr(to)?).await?;
        in_time("an introduction", gossip.introduce(&mut link, &NAMES)).await??;
        Ok((gossip, link))
    }

    /// Starts another node beside n1, with n1 as its seed. Also returns its address for peers.
    pub fn join(&self, slot: u16) -> Result<(ExtraNode, SocketAddr)> {
        let (name, directory) = (format!("new{slot}"), self.cluster.directory());
        let tls = directory.join(&name);
        create_certificate(&directory.join("ca"), &tls, &name, &[])?;
        let node = ExtraNode::start(&self.cluster, (1, slot), &name, &tls, &[1])?;
        let addr = node.cluster.parse()?;
        Ok((node, addr))
    }

    /// Returns how often the nodes together have reported this kind of malformed gossip.
    pub async fn malformed_count(&self, what: &str) -> Result<f64> {
        let mut sum = 0.0;
        for node in &self.nodes {
            let (metrics, label) = (node.http()?.metrics().await?, format!("what=\"{what}\""));
            sum += metrics.with_label("tidings_gossip_malformed_total", &label);
        }
        Ok(sum)
    }

    /// Checks that each node always shows the members of all three nodes during the attack.
    pub async fn check_members(&self, attack: impl Future<Output = Result<()>>) -> Result<()> {
        let watch = async {
            loop {
                for node in &self.nodes {
                    let members = node.http()?.members("news").await?;
                    let of: Vec<_> = members.into_iter().map(|member| member.node).collect();
                    ensure!(of == NAMES, "{} sees {of:?}", node.node);
                }
                sleep(PAUSE).await;
            }
        };
        tokio::select! {
            done = attack => done,
            ended = watch => ended,
        }
    }

    /// Checks that n1 learns of each new subscription on n2 during the attack.
    pub async fn check_changes(&self, attack: impl Future<Output = Result<()>>) -> Result<()> {
        let (n1, client) = (self.nodes[0].http()?, self.nodes[1].connect().await?);
        let is_over = Cell::new(false);
        let attack = async {
            attack.await?;
            is_over.set(true);
            Ok(())
        };
        let changes = async {
            let mut number = 0;
            // The round that is under way at the end of the attack must succeed, too.
            while !is_over.get() {
                number += 1;
                let topic = format!("fresh.{number}");
                let inbox = Inbox::on(client.clone(), &topic).await?;
                wait_until("n1 sees the subscription", async || {
                    let members = n1.members(&topic).await;
                    members.is_ok_and(|members| members.len() == 1)
                })
                .await;
                inbox.unsubscribe().await?;
                sleep(PAUSE).await;
            }
            Ok::<_, anyhow::Error>(())
        };
        tokio::try_join!(attack, changes).map(drop)
    }

    /// Returns the largest growth of a node's memory during the attack, in KiB.
    pub async fn growth_kib(&self, attack: impl Future<Output = Result<()>>) -> Result<u64> {
        let memory = || -> Result<Vec<u64>> { self.nodes.iter().map(Node::memory_kib).collect() };
        let (before, mut most) = (memory()?, 0);
        let watch = async {
            loop {
                for (now, before) in memory()?.iter().zip(&before) {
                    most = most.max(now.saturating_sub(*before));
                }
                sleep(PAUSE).await;
            }
        };
        tokio::select! {
            done = attack => done?,
            ended = watch => return ended,
        }
        println!("memory of a node grew by up to {most} KiB");
        Ok(most)
    }

    /// Gossips with all nodes until each has the member's whole state and shows
    /// this number of topics.
    pub async fn spread_state(
        &self,
        attacker: &ByzantineMember,
        gossip: &GossipLoop,
        topics: usize,
    ) -> Result<()> {
        let knowing = Cell::new(0);
        let shows_all = async |number: usize| {
            let shown = self.cluster.metric(&[number], "tidings_topics").await;
            shown.is_ok_and(|shown| shown >= topics as f64)
        };
        let spread = async |number: usize| -> Result<()> {
            let (mut gossip, mut link) = (gossip.clone(), attacker.link(self.addr(number)?).await?);
            in_time(
                "the node takes everything",
                gossip.introduce(&mut link, &[]),
            )
            .await??;
            let mut is_known = false;
            // Nodes would take a silent member for dead and drop its topics.
            while knowing.get() < self.nodes.len() {
                if !is_known && shows_all(number).await {
                    is_known = true;
                    knowing.set(knowing.get() + 1);
                }
                if let Ok(ended) = timeout(Duration::from_millis(100), gossip.run(&mut link)).await
                {
                    ended?;
                }
            }
            Ok(())
        };
        let spreading = try_join_all((1..=self.nodes.len()).map(spread));
        in_time("all nodes know the attacker", spreading)
            .await?
            .map(drop)
    }

    /// Checks that the messages of each node reach all members completely and in order.
    pub async fn check_messages(&mut self) -> Result<()> {
        const COUNT: usize = 20;
        for node in &self.nodes {
            let (name, publisher) = (&node.node, node.connect().await?);
            let texts: Vec<_> = (0..COUNT).map(|n| format!("{n} of {name}")).collect();
            for text in &texts {
                publisher.publish("news", text.clone().into()).await?;
            }
            publisher.flush().await?;
            for inbox in &mut self.inboxes {
                let received = inbox.texts(COUNT).await?;
                ensure!(received == texts, "received {received:?} from {name}");
            }
        }
        Ok(())
    }

    /// Ends the cluster. Checks that messages still arrive. Since the beginning, no node may have
    /// taken another for dead or lost its link.
    pub async fn down(mut self) -> Result<()> {
        self.check_messages().await?;
        for (node, logged) in self.nodes.iter().zip(self.logged) {
            ensure!(node.runs(), "{} has exited", node.node);
            let log = self.cluster.log(&node.node)?;
            let is_of_a_peer =
                |line: &str| NAMES.iter().any(|name| line.contains(&format!("={name} ")));
            let wrong = log[logged..].lines().find(|line| {
                (line.contains("node is down") || line.contains("link down")) && is_of_a_peer(line)
            });
            ensure!(wrong.is_none(), "{} says: {wrong:?}", node.node);
        }
        self.cluster.down()
    }
}

/// Waits until a node shows this incarnation of another node, or a later one, as live.
pub async fn wait_for_node(http: &Http, name: &str, incarnation: u64) {
    wait_until(&format!("the node sees {name}"), async || {
        let live = http.live().await.unwrap_or_default();
        live.iter()
            .any(|(node, run)| node == name && *run >= incarnation)
    })
    .await;
}
