//! Turns what a node hears into evidence for [`Health`], and the decisions of `Health` into messages.
//!
//! Probes also carry a summary of the sender's view. Two nodes exchange digests, which grow with the
//! cluster, only if their summaries differ. Nothing here reads the clock or sends a message: the gossip
//! task passes the time in, and sends what a [`Round`] returns.

mod repair_schedule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom, SliceRandom};
use tidings_identity::{NodeId, NodeRun};
use tokio::time::Instant;

use crate::config::Config;
use crate::contact::Contact;
use crate::health::{Health, PROBES_MAX, Status};
use crate::links::Links;
use crate::peers::peer::{ObservedNode, Peer};
use crate::peers::{DIAL_TIME, Observed, Peers};
use crate::rounds::repair_schedule::RepairSchedule;
use crate::stats::Pause;
use crate::wire::heartbeat::HeartbeatSource;
use crate::wire::indirect_probe::IndirectProbe;
use crate::wire::probe::{Probe, Summary};

/// The state that a node keeps from round to round.
#[derive(Debug)]
pub(crate) struct Rounds {
    interval: Duration,
    health: Health,
    /// The heartbeat of this node. `None` without credentials.
    heartbeat: Option<HeartbeatSource>,
    rng: StdRng,
    repairs: RepairSchedule,
    /// The intervals since the last probe of the neighbour. A large cluster probes more rarely.
    ticks: u32,
    /// Counts from a random number, so that not all nodes look for the same peer.
    rejoins: usize,
    pulled_at: Instant,
    /// When to read the gossip state next.
    pub(crate) pull_at: Option<Instant>,
    /// The time from which on the node may look for all peers that are down.
    next_search: Instant,
    /// The interval between routine exchanges, which happen even if no difference was detected, and when the next
    /// one is due.
    routine_pause: Duration,
    next_routine: Instant,
    /// Whether a peer without a link has shown that it runs, since the gossip task last took this flag.
    pub(crate) has_unlinked_peer: bool,
}

/// A probe that has arrived.
#[derive(Debug)]
pub(crate) enum Incoming {
    Direct(Probe),
    /// It carries the newest verified heartbeat of its origin.
    Indirect(IndirectProbe),
}

/// A message to send.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outgoing {
    /// The digest with which an exchange of gossip begins.
    Digest(NodeRun),
    /// A probe that is dropped unless the peer has a link.
    Probe(NodeRun, Bytes),
    /// A probe for which the contact is dialled.
    Knock(Contact, Bytes),
}

impl Rounds {
    pub(crate) fn new(
        config: &Config,
        local_run: NodeRun,
        heartbeat: Option<HeartbeatSource>,
        mut rng: StdRng,
        now: Instant,
    ) -> Self {
        let routine_pause = config.dead_node_grace.get() / ROUTINES_IN_GRACE;
        Self {
            routine_pause,
            next_routine: now + routine_pause,
            interval: config.interval.get(),
            health: Health::new(config, local_run, now),
            heartbeat,
            repairs: RepairSchedule::new(now),
            ticks: 0,
            rejoins: rng.random::<u16>().into(),
            rng,
            pulled_at: now,
            pull_at: None,
            next_search: now,
            has_unlinked_peer: false,
        }
    }

    pub(crate) fn last_pause(&self) -> Option<Pause> {
        self.health.tolerance.last_pause
    }

    /// Asks for the gossip state to be read. Each new view makes work in proportion to the cluster for those
    /// who watch it, so the node waits for more news if it has just been read, and longer while the node is slow.
    pub(crate) fn request_pull(&mut self) {
        let tolerance = &self.health.tolerance;
        let pause = (PULL_PAUSE_PER_NODE * tolerance.nodes).mul_f64(tolerance.slowness());
        self.pull_at.get_or_insert(self.pulled_at + pause);
    }
}

/// One step of the rounds, with everything that it works on.
pub(crate) struct Round<'a> {
    pub(crate) rounds: &'a mut Rounds,
    pub(crate) peers: &'a mut Peers,
    pub(crate) links: &'a dyn Links,
    /// The version of this node's state.
    pub(crate) version: u64,
    pub(crate) now: Instant,
    pub(crate) outgoing: Vec<Outgoing>,
}

impl Round<'_> {
    /// Does the work of one interval.
    pub(crate) fn tick(&mut self) {
        self.review();
        let rounds = &mut *self.rounds;
        if self.now >= rounds.next_routine {
            rounds.next_routine = self.now + rounds.routine_pause;
            let partner = self.peers.book.sample_live(1, &mut rounds.rng).pop();
            self.outgoing.extend(partner.map(Outgoing::Digest));
        }
        let is_linked = |peer: &Peer| self.links.is_linked(&peer.run);
        if self.peers.needs_observing(self.now) || self.peers.lost().any(is_linked) {
            rounds.request_pull();
        }
        let seeds = self.peers.book.seeds_if_alone(&mut rounds.rng);
        self.knock(seeds);
    }

    /// Looks for a few seeds and peers that are not live.
    pub(crate) fn rejoin(&mut self) {
        self.rounds.rejoins = self.rounds.rejoins.wrapping_add(1);
        self.knock(self.peers.book.rejoin_candidates(self.rounds.rejoins));
        // A node that has left may have told only the others.
        let is_overdue = |peer: &Peer| match peer.has_been_live {
            true => self.now < peer.turned_at + ASKED_ABOUT_FOR,
            false => self.now >= peer.turned_at + DIAL_TIME,
        };
        if self.peers.lost().any(is_overdue) && self.rounds.repairs.compare(false, self.now) {
            let partner = self.peers.book.sample_live(1, &mut self.rounds.rng).pop();
            self.outgoing.extend(partner.map(Outgoing::Digest));
        }
    }

    /// Reads the states of some `nodes`. Those that have a link come up.
    pub(crate) fn observe(&mut self, nodes: Vec<ObservedNode>) -> Observed {
        let rounds = &mut *self.rounds;
        for ObservedNode { run, .. } in &nodes {
            if !self.peers.is_shown(run) && self.links.is_linked(run) {
                rounds.health.reached(run, self.now);
            }
        }
        let is_live = |run: &NodeRun| rounds.health.status(run) != Status::Down;
        let live_before = self.peers.summary().nodes;
        let names: Vec<_> = nodes.iter().map(|node| node.run.node.clone()).collect();
        let observed = self.peers.observe(nodes, is_live, self.now);
        for name in names.iter().chain(&observed.changed) {
            rounds.health.retain(name, |run| self.peers.is_shown(run));
        }
        let nodes = u32::try_from(1 + self.peers.count_recent(self.now)).unwrap_or(u32::MAX);
        rounds.health.tolerance.nodes = nodes;
        rounds.repairs.pause = rounds.interval * nodes / REPAIRING_NODES;
        rounds.pulled_at = self.now;
        rounds.pull_at = None;
        if self.peers.summary().nodes != live_before {
            rounds.repairs.unsettle(self.now);
        }
        if observed.has_returned {
            self.search();
        }
        observed
    }

    pub(crate) fn receive(&mut self, from: NodeRun, message: Incoming) {
        let is_shown = self.peers.is_shown(&from);
        if !is_shown {
            self.rounds.request_pull();
        }
        match message {
            Incoming::Direct(probe) if probe.suspects.is_empty() => {
                self.compare(from, probe.summary);
            }
            // The message has probably waited in a link throughout a split.
            _ if !is_shown => {}
            Incoming::Direct(Probe { suspects, .. }) => {
                let known = suspects
                    .iter()
                    .filter_map(|name| self.peers.get(name.as_str()));
                let news = known.filter(|peer| self.rounds.health.reported(&peer.run));
                let news: Vec<_> = news.map(|peer| peer.run.clone()).collect();
                self.probe(news, Vec::new());
            }
            Incoming::Indirect(probe) => self.receive_indirect(&from, &probe),
        }
    }

    /// Lets `Health` judge the peers, and sends the probes that it asks for.
    fn review(&mut self) {
        let rounds = &mut *self.rounds;
        let unanswered = BTreeMap::from_iter(self.links.unanswered());
        let owed_since = |run: &NodeRun| unanswered.get(&run.node).copied();
        let round_trip = |run: &NodeRun| self.links.round_trip(&run.node);
        let review = rounds.health.review(owed_since, round_trip, self.now);
        for run in &review.down {
            self.peers.touch(&run.node);
            rounds.pull_at = Some(self.now);
        }
        if !review.probes.is_empty() {
            rounds.repairs.unsettle(self.now);
        }
        rounds.ticks += 1;
        if f64::from(rounds.ticks + 1) > rounds.health.tolerance.scale() {
            rounds.ticks = 0;
            self.probe(review.neighbour, Vec::new());
        }
        if !review.reports.is_empty() {
            let live = self.peers.book.live();
            let others = live.filter(|run| self.rounds.health.status(run) == Status::Up);
            let others: Vec<_> = others.cloned().collect();
            self.probe(
                others,
                review.reports.into_iter().map(|run| run.node).collect(),
            );
        }
        for (suspect, witnesses) in review.probes {
            for witness in witnesses {
                self.probe_through(&witness.node, &suspect.node, false);
            }
            self.probe([suspect], Vec::new());
        }
    }

    /// Passes an indirect probe on as its witness, or takes it as its target.
    fn receive_indirect(&mut self, from: &NodeRun, probe: &IndirectProbe) {
        let origin = probe.origin.clone();
        if self
            .peers
            .get(origin.node.as_str())
            .is_none_or(|peer| peer.run != origin)
        {
            return;
        }
        if origin == *from {
            self.send_indirect(&probe.target, probe);
        } else if probe.target == self.peers.local_run().node {
            if self.peers.record_witnessed(&origin, probe.heartbeat.count) {
                self.rounds
                    .health
                    .witnessed(&origin, from.clone(), self.now);
                self.check_link(&origin);
            }
            if !self.peers.is_shown(&origin) {
                self.rounds.request_pull();
            }
            if !probe.is_answer {
                self.probe_through(&from.node, &origin.node, true);
            }
        }
    }

    /// Notes if a peer that is running has had no link for longer than a dial takes.
    fn check_link(&mut self, run: &NodeRun) {
        if !self.links.is_linked(run) && self.peers.record_unlinked(run, self.now) {
            self.rounds.has_unlinked_peer = true;
            self.rounds.request_pull();
        }
    }

    /// Repairs the view if it differs from a peer's.
    fn compare(&mut self, from: NodeRun, theirs: Summary) {
        let ours = self.summary();
        if !self.rounds.repairs.compare(ours == theirs, self.now) {
            return;
        }
        // Only neighbours compare their views. With a random peer, news also spreads beyond them.
        let mut partners = self.peers.book.sample_live(1, &mut self.rounds.rng);
        partners.retain(|run| run.node != from.node);
        partners.push(from.clone());
        self.outgoing
            .extend(partners.into_iter().map(Outgoing::Digest));
        if theirs.nodes < ours.nodes {
            // A node that few peers reach may be nobody's neighbour, and would not notice what it lacks.
            self.probe([from], Vec::new());
        } else if theirs.nodes > ours.nodes {
            self.search();
            let down = self.peers.lost();
            let down = down.map(|peer| peer.run.node.clone());
            for name in down.sample(&mut self.rounds.rng, PROBES_MAX) {
                self.probe_through(&from.node, &name, false);
            }
        }
    }

    /// Dials all peers that are down, because some of them seem to run.
    fn search(&mut self) {
        if self.now >= self.rounds.next_search {
            self.rounds.next_search = self.now + SEARCH_PAUSE;
            let down = self.peers.lost();
            let mut down: Vec<_> = down.map(|peer| peer.run.clone()).collect();
            down.shuffle(&mut self.rounds.rng);
            self.knock(down);
        }
    }

    fn summary(&self) -> Summary {
        let local_run = self.peers.local_run();
        self.peers.summary().with(local_run, self.version)
    }

    fn probe_message(&self, suspects: Vec<NodeId>) -> Bytes {
        let summary = self.summary();
        Probe { summary, suspects }.write().into()
    }

    fn probe(&mut self, peers: impl IntoIterator<Item = NodeRun>, suspects: Vec<NodeId>) {
        let message = self.probe_message(suspects);
        let probes = peers
            .into_iter()
            .map(|run| Outgoing::Probe(run, message.clone()));
        self.outgoing.extend(probes);
    }

    /// Makes these contacts hear from this node.
    fn knock(&mut self, contacts: impl IntoIterator<Item: Into<Contact>>) {
        for contact in contacts.into_iter().map(Into::into) {
            let probe = self.probe_message(Vec::new());
            self.outgoing.push(Outgoing::Knock(contact, probe));
        }
    }

    fn probe_through(&mut self, witness: &NodeId, target: &NodeId, is_answer: bool) {
        if let Some(heartbeat) = &mut self.rounds.heartbeat {
            let probe = IndirectProbe {
                origin: self.peers.local_run().clone(),
                heartbeat: heartbeat.next(self.now),
                target: target.clone(),
                is_answer,
            };
            self.send_indirect(witness, &probe);
        }
    }

    fn send_indirect(&mut self, to: &NodeId, probe: &IndirectProbe) {
        if let Some(peer) = self.peers.get(to.as_str()) {
            let message = probe.write().into();
            self.outgoing
                .push(Outgoing::Probe(peer.run.clone(), message));
        }
    }
}

/// While views differ, about this many nodes of the cluster begin a repair in each interval.
const REPAIRING_NODES: u32 = 4;
/// How long after a peer has gone down the node asks others whether it has left.
const ASKED_ABOUT_FOR: Duration = Duration::from_secs(2);
const SEARCH_PAUSE: Duration = Duration::from_secs(5);
const PULL_PAUSE_PER_NODE: Duration = Duration::from_micros(250);
/// The number of routine exchanges in each `dead_node_grace`. Summaries cover only live nodes, so a node learns
/// of missed departures from these exchanges.
const ROUTINES_IN_GRACE: u32 = 12;
