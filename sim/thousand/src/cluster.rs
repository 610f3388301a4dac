//! The nodes of a run, and the check that their views are right.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tidings_identity::{Authority, ClusterName, Identity, NodeRun, Revocations, Validity};
use tidings_membership::{Config, Credentials, MemberId, MemberIds, Membership, Pattern, Scope};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::network::{Network, run};
use crate::signatures::ALGORITHMS;

pub(crate) struct Cluster {
    pub(crate) network: Network,
    authority: Authority,
    nodes: Vec<Node>,
    /// The memberships of each node.
    memberships: u16,
    tasks: TaskTracker,
}

struct Node {
    run: NodeRun,
    membership: Membership,
    /// Its memberships, the oldest first.
    joined: VecDeque<(Pattern, MemberId)>,
    ids: MemberIds,
}

impl Cluster {
    /// Starts all nodes at once.
    pub(crate) async fn start(count: u16, memberships: u16) -> Result<Self> {
        let mut cluster = Self {
            network: Network::default(),
            authority: Authority::create(&ClusterName::default(), validity()?)?,
            nodes: Vec::new(),
            memberships,
            tasks: TaskTracker::new(),
        };
        cluster.tasks.spawn(cluster.network.clone().redial());
        for host in 0..count {
            let node = cluster.start_node(run(host, 1)).await?;
            cluster.nodes.push(node);
        }
        Ok(cluster)
    }

    /// Ends a node, in good order or by a crash, and starts its next incarnation.
    pub(crate) async fn restart(&mut self, host: u16, is_crash: bool) -> Result<()> {
        let old = &self.nodes[usize::from(host)];
        if is_crash {
            self.network.crash(host);
        } else {
            old.membership.depart(DEPARTURE_MAX).await;
            self.network.shut_down(host);
        }
        let next = run(host, old.run.incarnation.get() + 1);
        self.nodes[usize::from(host)] = self.start_node(next).await?;
        Ok(())
    }

    /// Replaces the oldest membership of a node with one of a new topic.
    pub(crate) fn churn(&mut self, host: u16) -> Result<()> {
        let node = &mut self.nodes[usize::from(host)];
        node.join()?;
        if let Some((pattern, member)) = node.joined.pop_front() {
            node.membership.leave(&Scope::default(), &pattern, member)?;
        }
        Ok(())
    }

    /// Waits until each node shows exactly the nodes that it reaches, with all their members.
    pub(crate) async fn converge(&self) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        // A node that was right may be wrong again by the time the last one is right.
        let mut right_in_a_row = 0;
        for host in (0..).take(self.nodes.len()).cycle() {
            while let Err(error) = self.check(host) {
                self.check_network()?;
                ensure!(Instant::now() < deadline, "host {host} {error}");
                right_in_a_row = 0;
                sleep(POLL_PAUSE).await;
            }
            right_in_a_row += 1;
            if right_in_a_row == self.nodes.len() {
                break;
            }
        }
        self.check_network()
    }

    /// Returns the bytes of gossip that the present incarnations have sent.
    pub(crate) fn gossip_bytes(&self) -> u64 {
        let nodes = self.nodes.iter();
        nodes.map(|node| node.membership.stats().bytes_out).sum()
    }

    /// Returns the bytes of gossip that the present incarnation of a host has received.
    pub(crate) fn received_bytes(&self, host: u16) -> u64 {
        self.nodes[usize::from(host)].membership.stats().bytes_in
    }

    /// Waits until the present members of each node are in the gossip state of all others.
    pub(crate) async fn complete_checkpoints(&self) -> Result<()> {
        let complete = async {
            for node in &self.nodes {
                let version = node.membership.written().await.unwrap_or(u64::MAX);
                let NodeRun {
                    node: name,
                    incarnation,
                    ..
                } = &node.run;
                for peer in self.nodes.iter().filter(|peer| peer.run != node.run) {
                    while !peer.membership.view().has(name, *incarnation, version) {
                        sleep(POLL_PAUSE).await;
                    }
                }
            }
        };
        let complete = timeout(CHECKPOINT_PATIENCE, complete).await;
        complete.context("a checkpoint has not reached all nodes")
    }

    fn check(&self, host: u16) -> Result<()> {
        let node = &self.nodes[usize::from(host)];
        let view = node.membership.view();
        let mut members = 0;
        for (other, peer) in (0..).zip(&self.nodes).filter(|(other, _)| *other != host) {
            let name = &peer.run.node;
            if !self.network.reaches(host, other) {
                ensure!(
                    view.run(name).is_none_or(|(_, is_live)| !is_live),
                    "still shows host {other}"
                );
                continue;
            }
            let shown = view.last_change(name, peer.run.incarnation);
            ensure!(
                shown == Some(peer.membership.last_change()),
                "has the change {shown:?} of host {other}"
            );
            let shows =
                |(pattern, member): &(_, _)| view.shows(name, &Scope::default(), pattern, *member);
            ensure!(
                peer.joined.iter().all(shows),
                "lacks a member of host {other}"
            );
            members += peer.joined.len();
        }
        let (local, all) = view.count_memberships();
        ensure!(
            all - local == members,
            "shows {} members of {members}",
            all - local
        );
        // The routes also have the members of held peers.
        let is_split = view.nodes().iter().any(|node| !node.live);
        let routed = self.network.routed_members(host);
        ensure!(
            is_split || routed == members,
            "routes to {routed} members of {members}"
        );
        let faults = node.membership.stats().faults;
        ensure!(faults.total() == 0, "has found faults: {faults:?}");
        Ok(())
    }

    fn check_network(&self) -> Result<()> {
        match self.network.violations().as_slice() {
            [] => Ok(()),
            [first, others @ ..] => bail!("{first}, and {} more violations", others.len()),
        }
    }

    async fn start_node(&self, run: NodeRun) -> Result<Node> {
        let issued = self.authority.issue(&run.node, validity()?)?;
        let ca = self.authority.certificate_pem();
        let identity = Identity::from_pem(ca, &issued.certificate_pem, &issued.key_pem)?;
        let credentials = Credentials {
            signer: identity.signer(),
            trust: identity.trust()?.with_algorithms(ALGORITHMS),
            revocations: Revocations::new(&identity),
            unix_time: Arc::new(|| NOW),
        };
        let (endpoint, inbound) = self.network.connect(run.clone());
        let follower = endpoint.clone();
        let seeds = (0..SEEDS).map(|seed| crate::network::run(seed, 1).addr);
        let network = tidings_membership::Network {
            credentials: Some(credentials),
            links: Arc::new(endpoint.clone()),
            inbound,
            seeds: watch::channel(seeds.collect()).1,
            events: Box::new(move |events| follower.follow(events)),
        };
        let membership = Membership::start(
            Config::default(),
            run.clone(),
            ClusterName::default(),
            &[],
            network,
            |task| drop(self.tasks.spawn(task)),
            CancellationToken::new(),
        )
        .await?;
        endpoint.attach(&membership);
        let mut node = Node {
            run,
            membership,
            joined: VecDeque::new(),
            ids: MemberIds::default(),
        };
        (0..self.memberships).try_for_each(|_| node.join())?;
        Ok(node)
    }
}

impl Node {
    fn join(&mut self) -> Result<()> {
        let member = self.ids.next(NOW.as_secs() * 1_000);
        let pattern = Pattern::parse(&format!("user.{member}"))?;
        self.membership
            .join(&Scope::default(), &pattern, member, None)?;
        self.joined.push_back((pattern, member));
        Ok(())
    }
}

fn validity() -> Result<Validity> {
    Ok(Validity::starting(NOW, Duration::from_secs(86_400))?)
}

const SEEDS: u16 = 3;
/// The wall clock, which stands still.
const NOW: Duration = Duration::from_secs(1_800_000_000);
const DEPARTURE_MAX: Duration = Duration::from_secs(1);
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// The budget of checkpoints is small.
const CHECKPOINT_PATIENCE: Duration = Duration::from_secs(3_600);
const PATIENCE: Duration = Duration::from_secs(180);
