//! The work of every interval, by which a node learns which peers are up.
//!
//! A small cluster gossips heartbeats. They travel in digests, which grow with the cluster. So a larger
//! one sends [probes](crate::peers::prober), and exchanges digests only where their summaries differ.
//! In both cases a node probes a silent peer before it calls that peer down, so nodes need not
//! agree on the size of their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};
use tidings_identity::{NodeId, NodeRun};
use tokio::time::Instant;

use crate::config::Config;
use crate::gossip::repair_schedule::RepairSchedule;
use crate::gossip::shared::GossipShared;
use crate::links::Links;
use crate::peers::Peers;
use crate::peers::address_book::PeerState;
use crate::peers::peer::ObservedNode;
use crate::peers::prober::{Prober, Tolerance};
use crate::pipe::Handover;
use crate::wire::probe::{Probe, Summary};

/// The state of a node's rounds.
#[derive(Debug)]
pub(crate) struct Rounds {
    interval: Duration,
    heartbeat_nodes_max: usize,
    /// Whether the node sends probes in place of heartbeats.
    pub(super) is_probing: bool,
    prober: Prober,
    /// The summary of the peers in the view.
    summary: Summary,
    /// The number of nodes in gossip that have not left.
    nodes: usize,
    count: u32,
    /// When this node last sent a change of its state.
    pub(super) updated_at: Instant,
    pulled_at: Instant,
    /// When to read the gossip state next, if that cannot wait for a round.
    pub(super) pull_at: Option<Instant>,
    repairs: RepairSchedule,
    /// The time from which on the node may look for peers that are down.
    next_search: Instant,
}

impl Rounds {
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        Self {
            interval: config.interval.get(),
            heartbeat_nodes_max: config.heartbeat_nodes_max.get(),
            is_probing: false,
            prober: Prober::default(),
            summary: Summary::default(),
            nodes: 1,
            count: 0,
            updated_at: now,
            pulled_at: now,
            pull_at: None,
            repairs: RepairSchedule::new(now),
            next_search: now,
        }
    }

    /// Takes in the summary of the peers in a new view.
    pub(super) fn set_summary(&mut self, summary: Summary) {
        if summary.nodes != self.summary.nodes {
            self.repairs.unsettle(Instant::now());
        }
        self.summary = summary;
    }

    /// Asks for the gossip state to be read. That takes time in proportion to the cluster, so in a
    /// large one it waits for more news, and longer while the node is overloaded.
    pub(super) fn request_pull(&mut self, tolerance: Tolerance) {
        let overload = tolerance.present - tolerance.usual;
        let pause = match self.is_probing {
            true => {
                self.per_node(PULL_PAUSE_PER_NODE)
                    + (overload / 4).min(self.per_node(OVERLOAD_PAUSE_PER_NODE))
            }
            false => Duration::ZERO,
        };
        let at = self.pulled_at + pause;
        self.pull_at = Some(self.pull_at.map_or(at, |planned| planned.min(at)));
    }

    /// Returns which of the peers that this node has [met](crate::peers::Observed::met) need its state.
    /// While nodes probe, a peer that returns needs it only if it may have missed a change.
    pub(super) fn to_greet(&self, mut met: Vec<(NodeRun, Option<Instant>)>) -> Vec<NodeRun> {
        let is_informed =
            |silent: Instant| self.is_probing && self.updated_at + UPDATE_TIME < silent;
        met.retain(|(_, fell_silent)| !fell_silent.is_some_and(is_informed));
        // The transport dials in this order, and not all nodes should begin with the same peer.
        met.shuffle(&mut rand::rng());
        met.into_iter().map(|(run, _)| run).collect()
    }

    /// Returns the peer to ask for the rest of a truncated answer. A node that joins a large cluster
    /// asks the first peer that it will greet, because hundreds of others may be waiting for its seed.
    pub(super) fn source_of_rest(&self, sender: NodeRun, met: &[NodeRun]) -> NodeRun {
        let is_joining = self.is_probing && met.len() > self.heartbeat_nodes_max;
        met.first()
            .filter(|_| is_joining)
            .map_or(sender, NodeRun::clone)
    }

    /// Returns the peers that have sent a message since the last pull, but are not among the `nodes` in
    /// gossip. They need a digest, because chitchat takes a forgotten node back only with a new heartbeat.
    pub(super) fn forgotten(
        &self,
        heard: BTreeMap<NodeId, (NodeRun, Instant)>,
        nodes: &[ObservedNode],
    ) -> Vec<NodeRun> {
        let position = |run: &NodeRun| nodes.binary_search_by(|node| node.run.node.cmp(&run.node));
        let recent = heard.into_values().filter(|(_, at)| *at > self.pulled_at);
        let senders = recent.map(|(run, _)| run);
        senders.filter(|run| position(run).is_err()).collect()
    }

    fn per_node(&self, time: Duration) -> Duration {
        time.saturating_mul(u32::try_from(self.nodes).unwrap_or(u32::MAX))
    }
}

/// Everything that a round works on. It sends probes itself, and leaves chitchat's messages to its caller.
pub(super) struct Round<'a> {
    pub(super) rounds: &'a mut Rounds,
    pub(super) peers: &'a mut Peers,
    pub(super) shared: &'a GossipShared,
    /// The version of this node's state.
    pub(super) version: u64,
}

/// The peers to which a node should send gossip.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// These get its digest.
    pub(super) partners: Vec<NodeRun>,
    /// These are down, and should be dialled.
    pub(super) sought: Vec<NodeRun>,
}

impl<'a> Round<'a> {
    /// Does the work of one interval.
    pub(super) fn run(mut self) -> Contacts {
        self.rounds.count = self.rounds.count.wrapping_add(1);
        let mut contacts = Contacts::default();
        match self.links().filter(|_| self.rounds.is_probing) {
            Some(links) => self.probe_neighbour(links),
            None => {
                self.probe_silent_peers();
                contacts.partners = self.partners();
            }
        }
        contacts
    }

    fn links(&self) -> Option<&'a dyn Links> {
        self.shared.links.get().map(Box::as_ref)
    }

    fn probe_silent_peers(&self) {
        let (now, silence) = (Instant::now(), self.peers.tolerance().usual / 2);
        let live = self.peers.in_state(PeerState::Live);
        let silent = live.filter(|peer| peer.liveness.silent_since() + silence <= now);
        let silent: Vec<_> = silent.map(|peer| peer.run.clone()).collect();
        self.probe(&silent, Vec::new());
    }

    /// Returns a few live peers, and now and then one that is down.
    fn partners(&self) -> Vec<NodeRun> {
        let runs = |state| self.peers.in_state(state).map(|peer| peer.run.clone());
        let rng = &mut rand::rng();
        let (live, down) = (runs(PeerState::Live).count(), runs(PeerState::Down).count());
        let down_wanted = match live {
            0 => PARTNERS,
            _ => usize::from(rng.random_range(0..=live) < down),
        };
        let mut partners = runs(PeerState::Live).sample(rng, PARTNERS);
        partners.extend(runs(PeerState::Down).sample(rng, down_wanted));
        partners
    }

    /// Also asks for the gossip state to be read, if a peer may have gone down or come up.
    fn probe_neighbour(&mut self, links: &dyn Links) {
        let (now, rounds) = (Instant::now(), &self.rounds);
        let unanswered = self.unanswered(links);
        let tolerance = self.peers.tolerance();
        let down = || self.peers.in_state(PeerState::Down);
        let linked = down().filter(|peer| links.is_linked(&peer.run)).count();
        let is_due = rounds.prober.has_work(&unanswered, tolerance, now)
            || now >= rounds.pulled_at + PULL_PAUSE_MAX
            || linked > 0
            || down().any(|peer| peer.held_until.is_some_and(|until| until <= now));
        if linked > 0 && 2 * linked >= down().count() {
            // Few others can still come up, so waiting for more news would save little.
            self.rounds.pull_at = Some(now);
        } else if is_due {
            self.rounds.request_pull(tolerance);
        }
        // The silences must be on record before a pause of this node is taken out of them.
        for (name, since) in &unanswered {
            self.peers.record_silence(name, now.min(*since));
        }
        self.peers.keep_time(now);
        if self.rounds.count.is_multiple_of(self.peers.slowness()) {
            let next = self.peers.in_state(PeerState::Live).find(|peer| {
                peer.live_view().is_some() && !unanswered.contains_key(&peer.run.node)
            });
            let next = next.map(|peer| peer.run.clone());
            self.probe(next.as_slice(), Vec::new());
        }
    }

    /// Returns the peers in the view that owe an answer, each with the beginning of its silence.
    fn unanswered(&self, links: &dyn Links) -> BTreeMap<NodeId, Instant> {
        let unanswered = links.unanswered().into_iter();
        let shown = unanswered.filter_map(|(name, since)| {
            let heard = self.peers.shown(&name)?.liveness.silent_since();
            Some((name, since.max(heard)))
        });
        shown.collect()
    }

    /// Adds to the observed nodes whether they seem to run, and reports the peers that are overdue.
    pub(super) fn detect(&mut self, nodes: &mut [ObservedNode]) {
        let (shared, links) = (self.shared, self.links());
        let has_left = |node: &&ObservedNode| {
            let known = self.peers.get(node.run.node.as_str());
            known.is_some_and(|peer| peer.run == node.run && peer.state == PeerState::Left)
        };
        let rounds = &mut *self.rounds;
        rounds.nodes = 1 + nodes.len() - nodes.iter().filter(has_left).count();
        rounds.repairs.pause = rounds.per_node(rounds.interval / REPAIRING_NODES);
        let is_large = rounds.nodes > rounds.heartbeat_nodes_max;
        let is_probing = is_large && links.is_some_and(Links::all_take_probes);
        let was_probing = std::mem::replace(&mut rounds.is_probing, is_probing);
        (rounds.pulled_at, rounds.pull_at) = (Instant::now(), None);
        // When probing ends, this also gives heartbeats time to resume.
        let reviewed = links.filter(|_| is_probing || was_probing);
        let down = reviewed.map(|links| self.review(links)).unwrap_or_default();

        let (mut detector, now) = (shared.detector.lock(), Instant::now());
        for node in &mut *nodes {
            if let Some(links) = links.filter(|_| is_probing) {
                // Ignores heartbeats, because in a large cluster a node's last heartbeat may arrive
                // long after the node has died.
                node.heartbeat = 0;
                let shown = self.peers.shown(&node.run.node);
                let is_shown = shown.is_some_and(|peer| peer.run == node.run);
                node.detected = match is_shown {
                    true => !down.contains(&node.run.node),
                    false => links.is_linked(&node.run),
                };
            } else {
                node.detected = detector.judge(&node.run, self.rounds.interval, now);
            }
        }
        let position =
            |name: &str| nodes.binary_search_by_key(&name, |node| node.run.node.as_str());
        detector.retain(|name| position(name).is_ok());
    }

    /// Returns the peers that are down from now on.
    fn review(&mut self, links: &dyn Links) -> BTreeSet<NodeId> {
        let now = Instant::now();
        self.peers.record_unanswered(&self.unanswered(links), now);
        self.peers.keep_time(now);
        // Read again, because a pause of this node has moved the beginnings of the silences.
        let (unanswered, peers) = (self.unanswered(links), &self.peers);
        let is_live = |name: &NodeId| peers.shown(name).is_some();
        let prober = &mut self.rounds.prober;
        let review = prober.review(&unanswered, is_live, peers.tolerance(), now);
        self.peers.record_late_answer(review.lateness);
        self.rounds.pull_at = review.next;
        if self.rounds.prober.has_overdue_peers() {
            self.rounds.repairs.unsettle(now);
        }
        if !review.suspects.is_empty() {
            let live = self.peers.in_state(PeerState::Live).map(|peer| &peer.run);
            let others: Vec<_> = live
                .filter(|run| !review.suspects.contains(&run.node))
                .cloned()
                .collect();
            self.probe(&others, review.suspects);
        }
        for (reporter, down) in review.confirmations {
            let reporter = self.peers.shown(&reporter).map(|peer| peer.run.clone());
            self.probe(reporter.as_slice(), down);
        }
        review
            .down
            .iter()
            .for_each(|name| self.peers.call_down(name));
        review.down
    }

    /// Probes the suspects that peers have named, and gossips with a peer whose view differs.
    pub(super) fn take_probes(mut self) -> Contacts {
        let mut contacts = Contacts::default();
        for (from, probe) in self.shared.take_probes() {
            if !probe.suspects.is_empty() && self.peers.shown(&from.node).is_none() {
                // Its report has probably waited in a link throughout a split.
                continue;
            }
            let (now, tolerance) = (Instant::now(), self.peers.tolerance());
            let suspects = probe
                .suspects
                .iter()
                .filter_map(|name| self.peers.shown(name));
            let prober = &mut self.rounds.prober;
            let mut suspects: Vec<_> = suspects.map(|peer| peer.run.clone()).collect();
            suspects.retain(|run| prober.hear_of(&run.node, &from.node, tolerance, now));
            self.probe(&suspects, Vec::new());
            if self.rounds.is_probing && probe.suspects.is_empty() {
                self.compare(&from, probe.summary, &mut contacts);
            }
        }
        contacts
    }

    fn compare(&mut self, from: &NodeRun, theirs: Summary, contacts: &mut Contacts) {
        let ours = self.summary();
        if !self.rounds.repairs.compare(ours == theirs, Instant::now()) {
            return;
        }
        // Only neighbours compare their views. With a random peer, news also spreads beyond them.
        let mut partners = self.peers.book.sample_live(1, &mut rand::rng());
        partners.retain(|run| run.node != from.node);
        partners.push(from.clone());
        contacts.partners.extend(partners);
        if theirs.nodes > ours.nodes {
            contacts.sought.extend(self.search());
        }
    }

    /// Returns the peers that are down, to be dialled because some of them seem to run.
    pub(super) fn search(&mut self) -> Vec<NodeRun> {
        let now = Instant::now();
        if !self.rounds.is_probing || now < self.rounds.next_search {
            return Vec::new();
        }
        self.rounds.next_search = now + SEARCH_PAUSE;
        let down = self.peers.in_state(PeerState::Down);
        let mut down: Vec<_> = down.map(|peer| peer.run.clone()).collect();
        down.shuffle(&mut rand::rng());
        down
    }

    fn summary(&self) -> Summary {
        self.rounds
            .summary
            .with(self.peers.local_run(), self.version)
    }

    fn probe(&self, peers: &[NodeRun], suspects: Vec<NodeId>) {
        let Some(links) = self.links().filter(|_| !peers.is_empty()) else {
            return;
        };
        let summary = self.summary();
        let message = Bytes::from(Probe { summary, suspects }.write());
        for run in peers {
            links.probe(run, message.clone());
            self.shared.count(message.len(), Handover::Sent);
        }
    }
}

/// The number of live peers with which a node exchanges heartbeats in a round.
const PARTNERS: usize = 3;
/// While views differ, about this many nodes of the cluster begin a repair in each interval.
const REPAIRING_NODES: u32 = 4;
/// A peer that answered for this long after an update has probably received it. If not, its summary shows that.
const UPDATE_TIME: Duration = Duration::from_secs(3);
const SEARCH_PAUSE: Duration = Duration::from_secs(5);
const PULL_PAUSE_PER_NODE: Duration = Duration::from_micros(500);
const OVERLOAD_PAUSE_PER_NODE: Duration = Duration::from_millis(10);
/// Nothing else tells a probing node that gossip has forgotten a peer.
const PULL_PAUSE_MAX: Duration = Duration::from_secs(5);
