//! Simulated machines, and what a node gets from one: sockets, disk, clock, tasks and randomness.
//!
//! A host runs the shipped node, one incarnation after the other. It can crash, freeze or
//! restart it, and never touches a node's inner state.

pub mod disk;
pub mod entropy;
pub mod sim_net;
mod tcp;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use anyhow::Context;
use rand::{Rng, RngExt};
use tidings::config::{Count, GossipConfig, Limits, LinksConfig, MailboxConfig, Net, Time};
use tidings::identity::{Authority, Validity};
use tidings::jobs::JobsConfig;
use tidings::view::{Event, Incarnation, NodeSummary, Watch};
use tidings::{Config, Identity, MemberId, Node, NodeId};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::TaskTracker;

use crate::clients::agent::Agent;
use crate::clients::replica;
use crate::clients::resuming::OpenNodes;
use crate::clients::server::Server;
use crate::host::disk::{SimDisk, VOTE_FILE};
use crate::host::sim_net::SimNet;
use crate::journal::job_event::JobEvent;
use crate::journal::watch_replay::WatchReplay;
use crate::journal::{Journal, TraceEvent};
use crate::network::Network;
use crate::plan::{Plan, SEEDS};
use crate::task_group::TaskGroup;
use crate::{name, seed};

/// The lifetime of certificates that should not expire.
const LONG: Duration = Duration::from_secs(5 * 86_400);
/// An ECDSA key with P-384.
const SLOW_KEY: &str = include_str!("../../identity/tests/files/p384-key.pem");
/// The longest time for which a starved node runs, in milliseconds.
const SLICE_MS_MAX: u64 = 10;

/// A simulated machine, which runs one node at a time.
#[derive(Debug)]
pub struct Host {
    /// The host's number.
    pub number: usize,
    /// Its disk, on which nodes store only jobs, history and their votes.
    pub disk: Option<SimDisk>,
    /// The error of its wall clock, in seconds.
    pub clock_off: Arc<AtomicI64>,
    instance: Option<NodeInstance>,
    /// The start of its last node.
    started: Option<Instant>,
    last_incarnation: Option<Incarnation>,
    /// Tracks the task in which a node leaves.
    leaving: TaskTracker,
}

/// One incarnation of a node on a host.
#[derive(Debug)]
pub struct NodeInstance {
    /// The node.
    pub node: Node,
    /// The agents that were opened, by number.
    pub agents: BTreeMap<usize, Agent>,
    /// The servers, by number.
    pub servers: BTreeMap<usize, Server>,
    /// The time when its certificate expires, if the plan makes it expire.
    pub expires: Option<Instant>,
    /// The tasks of this incarnation.
    pub tasks: TaskGroup,
    /// Tracks the task in which the node drains its streams, once it has begun to.
    pub stream_drain: Option<TaskTracker>,
    /// The nodes that this node showed when its host was frozen.
    seen_before: Vec<NodeSummary>,
    starvation: Option<Starvation>,
}

#[derive(Debug)]
struct Starvation {
    pause_ms_max: u64,
    /// The time when the node next gets or loses the processor.
    next_switch: Instant,
}

/// The state that all hosts of a simulation share.
#[derive(Debug)]
pub struct Environment {
    /// The simulated network.
    pub network: Arc<Network>,
    /// The authority that certifies the nodes.
    pub authority: Authority,
    /// The plan.
    pub plan: Plan,
    /// The journal.
    pub journal: Journal,
    /// The time when the simulation began.
    pub began: Instant,
    pub(crate) open_nodes: OpenNodes,
}

impl Environment {
    /// Returns a node's configuration: the product's defaults,
    /// except for what the plan sets and a shorter drain.
    pub fn config(&self, host: usize) -> Config {
        let plan = &self.plan;
        let seeds = (0..SEEDS.min(plan.nodes)).filter(|seed| *seed != host);
        let mut jobs = JobsConfig {
            count_max: within(plan.jobs_max),
            ..JobsConfig::default()
        };
        if let Some(seconds) = plan.done_kept_s {
            let kept = Duration::from_secs(seconds.into()).try_into();
            jobs.done_kept = kept.expect("it is less than a day");
        }
        Config {
            listen: self.network.local_addr(host),
            seeds: seeds.map(|seed| Network::addr(seed).into()).collect(),
            drain: Time::of_ms::<2_000>(),
            gossip: GossipConfig {
                dead_node_grace: Duration::from_secs_f64(plan.dead_node_grace_s)
                    .try_into()
                    .expect("plans have a grace of some seconds"),
                ..GossipConfig::default()
            },
            links: LinksConfig {
                outbound_bytes_max: plan
                    .outbound_bytes_max
                    .try_into()
                    .expect("a plan has what nodes can be told"),
                hold: Duration::from_secs_f64(plan.hold_s)
                    .try_into()
                    .expect("plans have a hold of some seconds at most"),
                relay_bytes_per_second_max: within(plan.relay_bytes_per_second_max),
                tcp: plan.tcp,
                ..LinksConfig::default()
            },
            limits: Limits {
                payload_bytes_max: within(plan.payload_bytes_max),
                waiting_bytes_max: within(plan.waiting_bytes_max),
                ..Limits::default()
            },
            jobs,
            ..Config::default()
        }
    }
}

impl Host {
    /// Creates a host without a node.
    pub fn new(number: usize, seed: u64, plan: &Plan) -> Self {
        let random = seed::stream(seed, "disk", &[number as u64]);
        let disk = SimDisk::new(random, plan.slow_disks.contains(&number));
        Self {
            number,
            disk: (!plan.diskless.contains(&number)).then_some(disk),
            clock_off: Arc::new(plan.clock_off_s(number).into()),
            instance: None,
            started: None,
            last_incarnation: None,
            leaving: TaskTracker::new(),
        }
    }

    /// Returns its present incarnation, or none if its node has begun to leave.
    pub fn instance(&self) -> Option<&NodeInstance> {
        self.instance.as_ref()
    }

    /// Returns the same as [`Self::instance`], to change it.
    pub fn instance_mut(&mut self) -> Option<&mut NodeInstance> {
        self.instance.as_mut()
    }

    /// Returns its present incarnation, or none if the host is frozen or runs no node.
    pub fn active(&self) -> Option<&NodeInstance> {
        self.instance().filter(|_| !self.is_frozen())
    }

    /// Returns the same as [`Self::active`], to change it.
    pub fn active_mut(&mut self) -> Option<&mut NodeInstance> {
        let is_frozen = self.is_frozen();
        self.instance_mut().filter(|_| !is_frozen)
    }

    /// Starts a node, once the previous one has left. Its new
    /// certificate is valid for `good_for`. Does nothing if a node runs.
    pub async fn start(
        &mut self,
        env: &Environment,
        good_for: Option<Duration>,
    ) -> anyhow::Result<()> {
        if self.instance.is_some() {
            return Ok(());
        }
        self.leaving.close();
        self.leaving.wait().await;
        self.leaving.reopen();
        if let Some(started) = self.started {
            sleep_until(started + RESTART_MIN).await;
        }
        self.started = Some(Instant::now());
        let tasks = TaskGroup::new(self.number);
        let clock_off = self.clock_off.clone();
        let network = env.network.clone();
        let mut net = SimNet::new(network, self.number, env.began, clock_off, tasks.clone());
        net.has_change_streams = env.plan.change_streams;
        let validity = Validity::starting(net.unix_time(), good_for.unwrap_or(LONG))?;
        let name = name::of(self.number);
        // Every third node has a key that signs slowly, and so delegates to another.
        let certificate = match self.number % 3 {
            2 => env.authority.issue_for_key(&name, SLOW_KEY, validity)?,
            _ => env.authority.issue(&name, validity)?,
        };
        let ca = env.authority.certificate_pem();
        let identity = Identity::from_pem(ca, &certificate.certificate_pem, &certificate.key_pem)?;
        let config = Config {
            // Nodes have no data directory, which would have their last incarnation.
            incarnation_min: self.last_incarnation.map_or(0, |last| last.next().get()),
            ..env.config(self.number)
        };
        let disk = self.disk.as_ref().map(SimDisk::mount);
        if self.last_incarnation.is_some() && !disk.as_ref().is_some_and(|disk| disk.has(VOTE_FILE))
        {
            env.journal
                .record(TraceEvent::VoteLost { host: self.number });
        }
        let node = Node::start_on_disk(config, Some(identity), Arc::new(net), disk).await;
        let node = node.with_context(|| format!("host {} does not start", self.number))?;
        let (host, incarnation) = (self.number, node.incarnation());
        self.last_incarnation = Some(incarnation);
        env.journal
            .record(TraceEvent::Started { host, incarnation });
        let (_, watch) = node.watch();
        tasks.spawn(record_watch(watch, host, env.journal.clone()));
        let expires = good_for.map(|good_for| Instant::now() + good_for);
        env.open_nodes
            .lock()
            .insert(host, (node.clone(), tasks.clone()));
        self.instance = Some(NodeInstance {
            node,
            agents: BTreeMap::new(),
            servers: BTreeMap::new(),
            expires,
            tasks,
            stream_drain: None,
            seen_before: Vec::new(),
            starvation: None,
        });
        Ok(())
    }

    /// Kills the node. Unplugs the network first, so that the node cannot announce anything.
    pub fn crash(&mut self, env: &Environment) {
        let Some(instance) = self.instance.take() else {
            return;
        };
        env.network.unplug(self.number);
        env.open_nodes.lock().remove(&self.number);
        self.disk.iter().for_each(SimDisk::crash);
        env.journal
            .record(TraceEvent::Crashed { host: self.number });
        instance.tasks.end();
        instance.node.token().cancel();
    }

    /// Lets the node leave gracefully, in a task of its own.
    pub fn leave(&mut self, env: &Environment) {
        let Some(instance) = self.instance.take() else {
            return;
        };
        // Resume it first, because a frozen node cannot leave.
        instance.tasks.gate.open();
        let host = self.number;
        env.open_nodes.lock().remove(&host);
        env.journal.record(TraceEvent::Leaving { host });
        let network = env.network.clone();
        let journal = env.plan.has_jobs().then(|| env.journal.clone());
        self.leaving.spawn(async move {
            instance.node.leave().await;
            if let Some(journal) = journal {
                let report = instance.node.job_stats().hand_over.map(Into::into);
                let event = JobEvent::Left {
                    host,
                    report: report.unwrap_or_default(),
                };
                journal.record(TraceEvent::Job { event });
            }
            // Its last packets are still on their way out.
            sleep(LINGER).await;
            instance.tasks.end();
            network.unplug(host);
        });
    }

    /// Begins to starve the node, or gives a starved one its next pause or time slice.
    pub fn starve(&mut self, env: &Environment, pause_ms_max: u64, random: &mut impl Rng) {
        let pauses = !self.is_frozen();
        self.freeze(env, pauses);
        let ms_max = if pauses {
            pause_ms_max.max(1)
        } else {
            SLICE_MS_MAX
        };
        let next_switch = Instant::now() + Duration::from_millis(random.random_range(1..=ms_max));
        if let Some(instance) = &mut self.instance {
            instance.starvation = Some(Starvation {
                pause_ms_max,
                next_switch,
            });
        }
    }

    /// Pauses or resumes a starved node if that is due. Returns when it is due next.
    pub fn keep_starving(&mut self, env: &Environment, random: &mut impl Rng) -> Option<Instant> {
        let starvation = self.instance()?.starvation.as_ref()?;
        if starvation.next_switch <= Instant::now() {
            self.starve(env, starvation.pause_ms_max, random);
        }
        Some(self.instance()?.starvation.as_ref()?.next_switch)
    }

    /// Freezes the host, or resumes it. Either ends its starvation. Records a violation
    /// if the node's view changed while it was frozen.
    pub fn freeze(&mut self, env: &Environment, frozen: bool) {
        let Some(instance) = &mut self.instance else {
            return;
        };
        instance.starvation = None;
        if instance.tasks.gate.is_shut() == frozen {
            return;
        }
        env.journal.record(TraceEvent::Frozen {
            host: self.number,
            frozen,
        });
        if frozen {
            instance.tasks.gate.shut();
            instance.seen_before = instance.node.nodes();
        } else {
            if instance.node.nodes() != instance.seen_before {
                let host = self.number;
                let text =
                    format!("freeze: the node on host {host} made progress while it was frozen");
                env.journal.record_violation(text);
            }
            instance.tasks.gate.open();
        }
    }

    /// Returns whether the host runs no node, not even one that is leaving.
    pub fn is_off(&self) -> bool {
        self.instance.is_none() && self.leaving.is_empty()
    }

    /// Returns whether the host is frozen.
    pub fn is_frozen(&self) -> bool {
        self.instance
            .as_ref()
            .is_some_and(|instance| instance.tasks.gate.is_shut())
    }
}

impl NodeInstance {
    /// Returns the agent of this number. Opens a session
    /// for it if it has none, or none that is open.
    pub fn agent(
        &mut self,
        env: &Environment,
        (host, agent): (usize, usize),
    ) -> Option<&mut Agent> {
        let is_open = |agent: &Agent| {
            env.journal
                .truth(|truth| truth.sessions[agent.session()].open)
        };
        if !self.agents.get(&agent).is_some_and(is_open) {
            let plan = &env.plan;
            let is_last = plan.agents == 0 || agent + 1 >= plan.agents;
            let mailbox = MailboxConfig {
                messages_max: if is_last {
                    within(plan.mailbox_messages_max)
                } else {
                    Count::of::<65_536>()
                },
                overflow: plan.overflow,
                ..MailboxConfig::default()
            };
            let (tasks, journal) = (&self.tasks, &env.journal);
            let scope = plan.scope(agent).clone();
            let opened = Agent::open(&self.node, (host, agent), scope, mailbox, tasks, journal);
            let (opened, _) = opened.ok()?;
            self.agents.insert(agent, opened);
        }
        self.agents.get_mut(&agent)
    }
}

/// Converts a number of the plan into a setting, clamped to the setting's bounds.
fn within<const MIN: usize, const MAX: usize>(number: usize) -> Count<MIN, MAX> {
    let nearest = number.clamp(MIN, MAX);
    nearest.try_into().expect("it is clamped to the bounds")
}

/// Records which nodes a node considers up and down,
/// the gaps that it reports, and the size of its view.
async fn record_watch(mut watch: Watch, on: usize, journal: Journal) {
    let mut replay = WatchReplay::new(name::of(on));
    while let Some(events) = watch.next().await {
        // The members of a node leave the view together with it, in the same list of events.
        let mut left: BTreeMap<NodeId, Vec<MemberId>> = BTreeMap::new();
        for event in events {
            if replica::is_of_replicas(&event) {
                continue;
            }
            if let Err(wrong) = replay.add(&event) {
                journal.record_violation(format!("monitor: on host {on}, {wrong}"));
            }
            match event {
                Event::Left { node, member, .. } => left.entry(node).or_default().push(member),
                Event::NodeUp { run } => {
                    let Some(host) = name::host(&run.node) else {
                        continue;
                    };
                    journal.record(TraceEvent::NodeUp {
                        on,
                        host,
                        incarnation: run.incarnation,
                    });
                }
                Event::NodeDown { run, .. } => {
                    let Some(host) = name::host(&run.node) else {
                        continue;
                    };
                    journal.record(TraceEvent::NodeDown {
                        on,
                        host,
                        incarnation: run.incarnation,
                        members: left.remove(&run.node).unwrap_or_default(),
                    });
                }
                Event::Gap { from, to, frames } => {
                    let (Some(from), Some(to)) = (name::host(&from), name::host(&to)) else {
                        continue;
                    };
                    journal.record(TraceEvent::Gap {
                        on,
                        from,
                        to,
                        frames,
                    });
                }
                _ => {}
            }
        }
        let (nodes, members) = (replay.nodes(), replay.members());
        journal.record(TraceEvent::View {
            on,
            nodes,
            members,
            said: replay.metadata_hash(),
        });
    }
}

/// The minimum time between two starts of a node. Real processes do not
/// restart faster, and a node's incarnations differ by at least a millisecond.
const RESTART_MIN: Duration = Duration::from_millis(10);
/// The time that quinn's tasks go on after a node has left.
const LINGER: Duration = Duration::from_millis(50);
