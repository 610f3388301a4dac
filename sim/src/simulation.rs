//! A whole simulation: hosts with real nodes, the network between them, and the plan that
//! makes things happen. Here everything is put together, and time passes.
//!
//! It never judges a message or a view: it passes what it sees to the oracles.

mod apply_event;
mod check_expectation;
mod check_explanations;
mod check_paths;
mod claim_events;
mod client_events;
mod count_situations;
mod drain;
mod history_events;
mod job_events;
/// Rare situations that a batch of runs must reach.
pub mod situation_counts;
mod workload;

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};
use tidings::config::Net;
use tidings::identity::{Authority, Validity};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::situation_counts::SituationCounts;
use crate::byzantine::ByzantineHost;
use crate::clients::agent::Agent;
use crate::clients::claims::Claimants;
use crate::clients::jobs::Workers;
use crate::clients::resuming::Dialer;
use crate::host::sim_net::SimNet;
use crate::host::{Environment, Host};
use crate::journal::reported_violations::ReportedViolation;
use crate::journal::{Journal, Line, Phase, TraceEvent, reported_violations};
use crate::network::topology::Topology;
use crate::network::{Network, Traffic};
use crate::oracle::cluster::detection;
use crate::oracle::cluster::views::{Expected, compare_topic_records};
use crate::plan::Plan;
use crate::plan::event::PlanEvent;
use crate::plan::resuming::Move;
use crate::task_group::TaskGroup;
use crate::{log, name, oracle, seed};

/// The interval at which the counters of all nodes are read.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which views are compared with the
/// ground truth, while they should come to match it.
const COMPARE_INTERVAL: Duration = Duration::from_millis(50);
/// The time that messages have to arrive before the final checks.
const SETTLE: Duration = Duration::from_secs(4);
/// The number of bytes by which a node may exceed its budget.
/// Each holder takes its share in pieces of some KiB.
const WAITING_BYTES_ROUNDED: usize = 64 << 10;

/// A whole simulation: hosts with real nodes, the network between them, agents, and the plan.
#[derive(Debug)]
pub struct Simulation {
    pub(crate) seed: u64,
    pub(crate) env: Environment,
    pub(crate) hosts: Vec<Host>,
    byzantine_hosts: Vec<ByzantineHost>,
    workers: Workers,
    claimants: Claimants,
    /// The number of agents so far that outlive their nodes.
    resuming_agents: u64,
    pub(crate) situations: SituationCounts,
    pub(crate) random: ChaCha8Rng,
    /// The time when each host publishes next.
    next_publish: Vec<Instant>,
    /// The time when the counters are read next.
    next_check: Instant,
    booted_after: Option<Duration>,
    healed_after: Option<Duration>,
    _driving: DropGuard,
}

/// The result of a run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Outcome {
    /// The first violation of an invariant, if any.
    pub violation: Option<String>,
    /// The hash over everything that happened. The same seed and plan give the same hash.
    pub hash: u64,
    /// The length of the run, in simulated time.
    pub simulated: Duration,
    /// The time from the first start until all views matched the ground truth.
    pub booted_after: Option<Duration>,
    /// The time from the healing of the network until all views matched the ground truth.
    pub healed_after: Option<Duration>,
    /// The number of times that nodes declared a live one dead, in any phase.
    pub false_deaths: u64,
    /// The number of times that they did so before the first cut.
    pub false_deaths_uncut: u64,
    /// The traffic on the network.
    pub traffic: Traffic,
    /// The rare situations that occurred.
    pub situations: SituationCounts,
    /// The trace, if it was kept.
    pub lines: Vec<Line>,
}

impl Simulation {
    /// Runs a plan to its end, or to the first violation.
    ///
    /// The caller must provide a fresh thread with its own
    /// entropy, and a runtime of its own with a paused clock.
    pub async fn run(seed: u64, plan: Plan, keep_lines: bool) -> anyhow::Result<Outcome> {
        let mut simulation = Self::new(seed, plan, keep_lines)?;
        simulation.boot().await?;
        simulation.chaos().await?;
        simulation.heal().await?;
        simulation.quiet().await;
        simulation.detection().await;
        simulation.begin_phase(Phase::Done);
        Ok(simulation.outcome())
    }

    fn new(seed: u64, plan: Plan, keep_lines: bool) -> anyhow::Result<Self> {
        let nodes = plan.nodes;
        let liars = plan.liar.len();
        let network = Network::new(seed, nodes + liars, &plan.topology);
        network.set(None, None, &plan.network);
        let token = CancellationToken::new();
        let driving = token
            .clone()
            .run_until_cancelled_owned(network.clone().drive());
        TaskTracker::new().spawn(driving);
        let journal = Journal::new(oracle::all(&plan), &plan, keep_lines);
        let began = Instant::now();
        log::count_from(began);
        let clock = SimNet::new(network.clone(), 0, began, Arc::default(), TaskGroup::new(0));
        // This is longer than the error of any clock.
        let validity = Validity::starting(clock.unix_time(), Duration::from_secs(10 * 86_400))?;
        let authority = Authority::create(&"sim".parse()?, validity)?;
        Ok(Self {
            seed,
            hosts: (0..nodes)
                .map(|host| Host::new(host, seed, &plan))
                .collect(),
            workers: Workers::default(),
            claimants: Claimants::default(),
            resuming_agents: 0,
            byzantine_hosts: Vec::new(),
            random: seed::stream(seed, "world", &[]),
            next_publish: vec![began; nodes],
            next_check: began,
            situations: SituationCounts::default(),
            booted_after: None,
            healed_after: None,
            env: Environment {
                network,
                authority,
                plan,
                journal,
                began,
                open_nodes: Arc::default(),
            },
            _driving: token.drop_guard(),
        })
    }

    /// Starts all hosts, and waits until they have found each other.
    async fn boot(&mut self) -> anyhow::Result<()> {
        self.begin_phase(Phase::Boot);
        self.record_paths();
        for host in 0..self.hosts.len() {
            self.start(host).await?;
            let pause = self.random.random_range(0..20);
            sleep(Duration::from_millis(pause)).await;
        }
        self.wait_for_true_views().await;
        self.booted_after = Some(self.env.journal.elapsed());
        Ok(())
    }

    /// Applies the events of the plan, each at its time.
    async fn chaos(&mut self) -> anyhow::Result<()> {
        self.begin_history().await;
        self.begin_phase(Phase::Chaos);
        let began = Instant::now();
        for number in 0..self.env.plan.liar.len() {
            let liar = ByzantineHost::start(&self.env, self.seed, number)?;
            self.byzantine_hosts.push(liar);
        }
        for timed in self.env.plan.event.clone() {
            self.advance_until(began + Duration::from_secs_f64(timed.at))
                .await;
            if self.has_failed() {
                return Ok(());
            }
            self.apply(&timed.event).await?;
        }
        self.advance_until(began + Duration::from_secs_f64(self.env.plan.chaos_s))
            .await;
        Ok(())
    }

    /// Heals the network, starts all hosts that should run, and waits until the views agree.
    async fn heal(&mut self) -> anyhow::Result<()> {
        if self.has_failed() {
            return Ok(());
        }
        self.begin_phase(Phase::Healing);
        let liars = self.byzantine_hosts.iter().zip(&self.env.plan.liar);
        liars
            .filter(|(_, liar)| !liar.persists)
            .for_each(|(host, _)| host.stop_gossip());
        self.env.network.heal();
        self.env.network.restore(&self.env.plan.network);
        self.record_paths();
        for host in 0..self.hosts.len() {
            self.apply_to_jobs(&PlanEvent::FreeDisk { host });
            let is_down = self.env.plan.down.contains(&host);
            let machine = &mut self.hosts[host];
            machine.freeze(&self.env, false);
            if is_down
                || machine
                    .instance()
                    .is_some_and(|instance| instance.expires.is_some())
            {
                machine.crash(&self.env);
            }
            if machine.instance().is_some_and(|instance| {
                instance.node.job_stats().hand_over.is_some() || instance.stream_drain.is_some()
            }) {
                machine.leave(&self.env);
            }
            // A disconnected session learns of it only by reading on, and so does the ground truth.
            machine
                .instance()
                .into_iter()
                .flat_map(|instance| instance.agents.values())
                .for_each(Agent::resume);
            if !is_down {
                self.start_with(host, None).await?;
            }
        }
        self.situations
            .add("node stays down", self.env.plan.down.len() as u64);
        let began = Instant::now();
        self.wait_for_true_views().await;
        self.healed_after = Some(began.elapsed());
        // A link that is broken at one end may swallow messages until its idle timeout.
        let idle_timeout = self.env.config(0).links.idle_timeout.get();
        self.advance_until(began + idle_timeout + Duration::from_secs(1))
            .await;
        self.wait_for_true_views().await;
        if !self.env.plan.lossy_quiet {
            let bound = detection::path_bound(&self.env.config(0), self.hosts.len());
            self.wait_until_right(bound, "paths", Self::find_wrong_path)
                .await;
        }
        Ok(())
    }

    /// Publishes while nothing goes wrong, waits until
    /// everything has arrived, and makes the final checks.
    async fn quiet(&mut self) {
        if self.has_failed() || self.env.plan.lossy_quiet {
            return;
        }
        self.restore_majority().await;
        // These are the links that must hold from now on.
        self.check_links();
        self.begin_phase(Phase::Quiet);
        self.check_links();
        self.send_requests_everywhere();
        self.follow_everywhere();
        self.claimants.closing.cancel();
        let until = Instant::now() + Duration::from_secs_f64(self.env.plan.quiet_s);
        if self.env.plan.rate > 0.0 {
            self.advance_until(until).await;
        }
        self.env.plan.rate = 0.0;
        self.advance_until(Instant::now() + SETTLE).await;
        self.finish_schedules().await;
        self.finish_jobs().await;
        self.ask_holders_everywhere().await;
        self.read_kept_everywhere().await;
        self.finish_history().await;
        self.wait_for_silence().await;
        self.check_counters();
        self.check_links();
        self.check_explanations().await;
        if !self.has_failed() {
            self.env.journal.finish();
        }
    }

    /// Crashes a host, and waits until the others have noticed.
    async fn detection(&mut self) {
        if self.has_failed() || !self.env.plan.detection {
            return;
        }
        let running: Vec<usize> = self
            .env
            .journal
            .truth(|t| t.running().map(|r| r.0).collect());
        let is_needed = |host: &usize| *host == Topology::HUB && !self.env.plan.topology.is_whole();
        let victim = running
            .into_iter()
            .filter(|host| !is_needed(host))
            .choose(&mut self.random);
        let Some(victim) = victim else { return };
        self.begin_phase(Phase::Detection);
        self.hosts[victim].crash(&self.env);
        let bound = detection::detection_bound(&self.env.config(0));
        self.wait_until_right(bound, "detection", Self::find_disagreement)
            .await;
    }

    /// Waits until all views match the ground truth, for as long as that may take.
    async fn wait_for_true_views(&mut self) {
        let bound = detection::healing_bound(&self.env.config(0), self.hosts.len());
        self.wait_until_right(bound, "views", Self::find_disagreement)
            .await;
    }

    async fn wait_until_right(
        &mut self,
        bound: Duration,
        what: &str,
        find_wrong: fn(&Self) -> Option<String>,
    ) {
        let deadline = Instant::now() + bound;
        while !self.has_failed() {
            let Some(wrong) = find_wrong(self) else {
                return;
            };
            if Instant::now() >= deadline {
                let text = format!("{what}: after {bound:?}, {wrong}");
                return self.env.journal.record_violation(text);
            }
            self.advance_until(Instant::now() + COMPARE_INTERVAL).await;
        }
    }

    /// Lets time pass. Agents publish, and the counters are read now and then.
    async fn advance_until(&mut self, until: Instant) {
        while !self.has_failed() {
            let next = if self.env.plan.rate > 0.0 {
                self.next_publish.iter().min()
            } else {
                None
            };
            let next = next
                .copied()
                .unwrap_or(until)
                .min(Instant::now() + CHECK_INTERVAL)
                .min(self.advance_stream_drains().unwrap_or(until))
                .min(until);
            let hosts = self.hosts.iter_mut();
            let switches = hosts.filter_map(|host| host.keep_starving(&self.env, &mut self.random));
            sleep_until(switches.fold(next, Instant::min)).await;
            let now = Instant::now();
            if now >= until {
                return;
            }
            if self.next_check <= now {
                self.check_counters();
                self.check_links();
                self.explain_random_topic();
                self.next_check = now + CHECK_INTERVAL;
            }
            for host in 0..self.hosts.len() {
                if self.env.plan.rate > 0.0 && self.next_publish[host] <= now {
                    self.publish_random_message(host);
                    let pause = self.random.random_range(0.5..1.5) / self.env.plan.rate;
                    self.next_publish[host] = now + Duration::from_secs_f64(pause);
                }
            }
        }
    }

    /// Starts a host with its agents. If the plan says so, its certificate expires.
    pub(crate) async fn start(&mut self, host: usize) -> anyhow::Result<()> {
        let plan = &self.env.plan;
        let expires = plan.expiring.contains(&host);
        let good_for = expires.then(|| Duration::from_secs_f64(plan.certificate_s));
        self.start_with(host, good_for).await
    }

    /// Starts a host with its agents and workers, and with a certificate that is valid for `good_for`.
    async fn start_with(&mut self, host: usize, good_for: Option<Duration>) -> anyhow::Result<()> {
        if self.hosts[host].instance().is_none() {
            self.hosts[host].start(&self.env, good_for).await?;
            self.restore_job_clients(host);
            self.restore_claimants(host);
        }
        self.restore_agents(host);
        Ok(())
    }

    /// Returns the dialer of a new agent that resumes its work.
    fn dialer(&mut self, host: usize, moves: &[Move], closing: &CancellationToken) -> Dialer {
        self.resuming_agents += 1;
        let agent = (host, self.resuming_agents);
        Dialer::new(&self.env.open_nodes, agent, moves, closing)
    }

    /// Passes the counters of all nodes, and the peers that they blame, to the oracles.
    pub(crate) fn check_counters(&self) {
        for ReportedViolation { node, why } in reported_violations::take() {
            self.env.journal.record(TraceEvent::Blamed { node, why });
        }
        for host in &self.hosts {
            let Some(instance) = host.instance() else {
                continue;
            };
            let stats = instance.node.stats();
            self.env.journal.record_counters(host.number, &stats);
            let (waiting, max) = (stats.waiting_bytes, self.env.plan.waiting_bytes_max);
            if waiting > max + WAITING_BYTES_ROUNDED {
                self.env.journal.record_violation(format!(
                    "budget: {waiting} bytes wait on host {}, the limit is {max}",
                    host.number
                ));
            }
        }
    }

    /// Passes the links of all nodes to the oracles.
    pub(crate) fn check_links(&self) {
        for host in &self.hosts {
            let Some(instance) = host.instance() else {
                continue;
            };
            if !instance.node.voters().has_majority {
                let host = host.number;
                self.env.journal.record(TraceEvent::NoMajority { host });
            }
            self.env
                .journal
                .record_links(host.number, &instance.node.links());
        }
    }

    fn find_disagreement(&self) -> Option<String> {
        let expected = self
            .env
            .journal
            .truth(|truth| Expected::of(truth, name::of));
        let instances = || {
            self.hosts
                .iter()
                .filter_map(|host| Some((host.number, host.instance()?)))
        };
        let first = instances().next().map(|(_, instance)| instance.node.view());
        instances().find_map(|(host, instance)| {
            let view = instance.node.view();
            let wrong = expected.disagreement(&view);
            let differs = || compare_topic_records(first.as_ref()?, &view);
            Some(format!("host {host} {}", wrong.or_else(differs)?))
        })
    }

    fn begin_phase(&self, phase: Phase) {
        self.env.journal.record(TraceEvent::Phase { phase });
    }

    fn has_failed(&self) -> bool {
        self.env.journal.violation().is_some()
    }

    fn outcome(mut self) -> Outcome {
        self.count_situations();
        let journal = &self.env.journal;
        let traffic = self.env.network.traffic();
        Outcome {
            violation: journal.violation(),
            hash: journal.hash(traffic.hash),
            simulated: journal.elapsed(),
            booted_after: self.booted_after,
            healed_after: self.healed_after,
            false_deaths: journal.truth(|truth| truth.false_deaths),
            false_deaths_uncut: journal.truth(|truth| truth.false_deaths_uncut),
            traffic,
            situations: std::mem::take(&mut self.situations),
            lines: journal.take_lines(),
        }
    }
}
