//! Byzantine members: hosts with a valid certificate that send false gossip.
//!
//! They use the shipped links. In place of membership they have a `Forger`, which
//! sends what no honest node would. They never use the nodes' own code for gossip.

mod falsify;
mod forger;
mod gossip_codec;
mod memory;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use tidings::Identity;
use tidings::config::{LinksConfig, Net};
use tidings::identity::Validity;
use tidings::view::Incarnation;
use tidings_transport::{
    Budget, Credit, GossipReceiver, Gossiped, Local, Peer, Receive, Transport, Violation,
};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use self::forger::{Forger, OutgoingGossip};
use self::gossip_codec::NodeRun;
use crate::host::Environment;
use crate::host::sim_net::SimNet;
use crate::journal::{Journal, TraceEvent};
use crate::network::Network;
use crate::task_group::TaskGroup;
use crate::{name, seed};

/// A host that runs a Byzantine member.
#[derive(Debug)]
pub struct ByzantineHost {
    /// Dropping it would close the links.
    _transport: Transport,
    tasks: TaskGroup,
    /// Cancelled to stop its gossip.
    gossiping: CancellationToken,
}

impl ByzantineHost {
    /// Starts the Byzantine member of this number in
    /// the plan. Its random choices follow from `seed`.
    ///
    /// # Errors
    /// When its transport does not start.
    pub fn start(env: &Environment, seed: u64, number: usize) -> anyhow::Result<Self> {
        let nodes = env.plan.nodes;
        let host = nodes + number;
        let tasks = TaskGroup::new(host);
        let net = SimNet::new(
            env.network.clone(),
            host,
            env.began,
            Default::default(),
            tasks.clone(),
        );
        let incarnation = net.unix_time().as_millis() as u64;
        let name = name::of_liar(number);
        let validity = Validity::starting(net.unix_time(), CERTIFIED)?;
        let certificate = env.authority.issue(&name, validity)?;
        let ca = env.authority.certificate_pem();
        let identity = Identity::from_pem(ca, &certificate.certificate_pem, &certificate.key_pem)?;
        let cluster = identity.cluster().to_string();
        let local = Local {
            listen: Network::addr(host),
            advertise: None,
            incarnation: Incarnation::new(incarnation),
            frame_bytes_max: FRAME_BYTES_MAX,
            budget: Arc::new(Budget::new(FRAME_BYTES_MAX)),
        };
        let (transport, gossip) = Transport::start(
            LinksConfig {
                tcp: env.plan.tcp,
                ..LinksConfig::default()
            },
            local,
            identity,
            Arc::new(net),
            Arc::new(IgnoreFrames),
            tasks.tracker.clone(),
            tasks.token.clone(),
        )?;
        let local_run = NodeRun {
            name: name.to_string(),
            incarnation,
            addr: transport.advertise(),
        };
        let liar = env.plan.liar[number].clone();
        let peers = (0..nodes).map(Network::addr).collect();
        let random = seed::stream(seed, "liar", &[number as u64]);
        let gossiping = tasks.token.child_token();
        let sender = GossipSender {
            number,
            transport: transport.clone(),
            journal: env.journal.clone(),
            redial_after: BTreeMap::new(),
        };
        let pause = Duration::from_secs_f64(1.0 / liar.rate);
        let forger = Forger::new(cluster, local_run, peers, liar, random);
        let random = seed::stream(seed, "liar's pauses", &[number as u64]);
        let running = sender.run(forger, gossip, pause, random);
        let running = gossiping.clone().run_until_cancelled_owned(running);
        tasks.spawn(async {
            running.await;
        });
        Ok(Self {
            _transport: transport,
            tasks,
            gossiping,
        })
    }

    /// Stops its gossip, but keeps its links.
    pub fn stop_gossip(&self) {
        self.gossiping.cancel();
    }
}

impl Drop for ByzantineHost {
    fn drop(&mut self) {
        self.tasks.end();
    }
}

/// Sends the gossip that a forger creates.
struct GossipSender {
    number: usize,
    transport: Transport,
    journal: Journal,
    /// Peers that must not be dialled again before this time.
    redial_after: BTreeMap<SocketAddr, Instant>,
}

impl GossipSender {
    async fn run(
        mut self,
        mut forger: Forger,
        mut gossip: GossipReceiver,
        pause: Duration,
        mut random: ChaCha8Rng,
    ) {
        let mut next = Instant::now();
        loop {
            tokio::select! {
                biased;
                received = gossip.recv() => {
                    let Some((from, bytes)) = received else { return };
                    for message in forger.receive(from.addr, &bytes) {
                        self.send(message);
                    }
                }
                () = sleep_until(next) => {
                    next += pause.mul_f64(random.random_range(0.5..1.5));
                    if let Some(message) = forger.create_unsolicited() {
                        self.send(message);
                    }
                }
            }
        }
    }

    fn send(&mut self, message: OutgoingGossip) {
        let OutgoingGossip { to, bytes, lie } = message;
        let now = Instant::now();
        if self.redial_after.get(&to).is_some_and(|until| now < *until) {
            return;
        }
        match self.transport.gossip(to, bytes) {
            Gossiped::Sent => {}
            Gossiped::Waiting | Gossiped::Dropped => {
                self.redial_after.insert(to, now + DIAL_EACH);
            }
        }
        if let (Some(lie), Some(host)) = (lie, Network::host(to)) {
            let liar = self.number;
            self.journal.record(TraceEvent::Lied { liar, host, lie });
        }
    }
}

/// Ignores frames, because nobody publishes to a Byzantine member.
struct IgnoreFrames;

impl Receive for IgnoreFrames {
    fn frames(
        &self,
        _: &Arc<Peer>,
        _: Incarnation,
        frames: &mut std::slice::Iter<'_, Bytes>,
    ) -> Result<(), Violation> {
        frames.for_each(drop);
        Ok(())
    }

    fn credit(&self, _: &Arc<Peer>, _: Incarnation, _: Credit) {}
}

/// The lifetime of its certificate, longer than any run.
const CERTIFIED: Duration = Duration::from_secs(86_400);
/// The limit of the product.
const FRAME_BYTES_MAX: usize = (1 << 20) + (13 << 10);
/// The interval between dials of a peer that gives no link.
const DIAL_EACH: Duration = Duration::from_millis(300);
