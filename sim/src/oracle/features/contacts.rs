//! Which nodes were connected at which time, and since when nothing has disturbed the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::journal::absences::Run;
use crate::journal::{GroundTruth, LinkEnd, Phase, TraceEvent};
use crate::plan::{Plan, SEEDS};

/// The time in which a calm cluster learns of a change.
pub(super) const SPREAD: Duration = Duration::from_millis(500);
/// The time in which a calm cluster decides about a claim.
pub(super) const DECISION: Duration = Duration::from_millis(1_500);
/// How long a new node waits for a silent seed.
const SEED_WAIT: Duration = Duration::from_secs(3);
/// How long a new node looks for its peers before it grants claims alone.
const SEARCH: Duration = Duration::from_secs(8);
/// The time that links take to work normally again after a fault of the network or a pause.
const RECOVERY: Duration = Duration::from_secs(5);
/// A node stops waiting for a live peer that has had no link for a little longer than this.
const UNLINKED_MAX: Duration = Duration::from_secs(8);

/// The impaired paths, and the hosts without UDP.
type Paths = (BTreeSet<(usize, usize)>, BTreeSet<usize>);

#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// By the observing node and its peer.
    pairs: BTreeMap<(Run, Run), Contact>,
    /// The last node of each host, which may be leaving.
    last_runs: BTreeMap<usize, Run>,
    usual_paths: Option<Paths>,
    is_impaired: bool,
    has_relays: bool,
    has_expiries: bool,
    /// The time from which packets and processes have had their usual speed. It may be in the future.
    pub(super) sound_from: Duration,
    /// The last time at which some node's peers or links differed from the running nodes.
    last_change: Duration,
    pub(super) last_start: Duration,
    /// When the first node and the last one have crashed or begun to leave.
    pub(super) first_end: Option<Duration>,
    pub(super) last_end: Option<Duration>,
    /// When a peer has last declared each node down.
    pub(super) last_down: BTreeMap<Run, Duration>,
}

#[derive(Debug, Default)]
struct Contact {
    /// The periods in which the peer was shown as live.
    shown: Vec<Range<Duration>>,
    last_linked: Duration,
    /// The times at which the peer was live, but had long been without a link.
    stranded: BTreeSet<Duration>,
}

impl Contacts {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            has_relays: !plan.topology.is_whole(),
            has_expiries: !plan.expiring.is_empty(),
            ..Self::default()
        }
    }

    pub(super) fn observe(&mut self, event: &TraceEvent, truth: &GroundTruth) {
        let now = truth.at;
        let mut disturbs = false;
        match *event {
            TraceEvent::Paths {
                ref impaired,
                ref without_udp,
            } => {
                let paths = (impaired.clone(), without_udp.clone());
                self.is_impaired = *self.usual_paths.get_or_insert_with(|| paths.clone()) != paths;
                disturbs = self.is_impaired;
            }
            TraceEvent::Frozen { .. } | TraceEvent::Flooding { .. } => disturbs = true,
            TraceEvent::Crashed { .. } | TraceEvent::Leaving { .. } => {
                self.first_end.get_or_insert(now);
                self.last_end = Some(now);
                disturbs = self.has_relays;
            }
            TraceEvent::Started { host, incarnation } => {
                self.last_runs.insert(host, (host, incarnation));
                self.last_start = now;
            }
            TraceEvent::NodeUp {
                on,
                host,
                incarnation,
            } => {
                let contact = self.contact(on, (host, incarnation));
                contact.shown.push(now..Duration::MAX);
                contact.last_linked = now;
            }
            TraceEvent::NodeDown {
                on,
                host,
                incarnation,
                ..
            } => {
                self.last_down.insert((host, incarnation), now);
                if let Some(shown) = self.contact(on, (host, incarnation)).shown.last_mut() {
                    shown.end = now;
                }
            }
            _ => return,
        }
        self.last_change = now;
        if disturbs {
            self.sound_from = now + RECOVERY;
        }
    }

    pub(super) fn observe_links(&mut self, host: usize, links: &[LinkEnd], truth: &GroundTruth) {
        let now = truth.at;
        let mut peers = 0;
        for ((on, peer), contact) in &mut self.pairs {
            if truth.run(host) != Some(*on)
                || contact.shown.last().is_none_or(|shown| shown.end <= now)
            {
                continue;
            }
            peers += 1;
            if links
                .iter()
                .any(|link| (link.to, link.incarnation) == *peer)
            {
                contact.last_linked = now;
            } else if contact.last_linked + UNLINKED_MAX < now {
                contact.stranded.insert(now);
            }
            if contact.last_linked < now || truth.run(peer.0) != Some(*peer) {
                self.last_change = now;
            }
        }
        // A link through a liar may be up without carrying anything.
        if peers + 1 != truth.running().count() || links.iter().any(|link| link.is_via_liar) {
            self.last_change = now;
        }
        if self.is_impaired
            || self.has_expiries && truth.phase < Phase::Healing
            || truth.hosts[host].frozen
            || truth
                .sessions
                .iter()
                .any(|session| session.flooding && truth.is_open(session))
        {
            self.sound_from = now + RECOVERY;
        }
    }

    fn contact(&mut self, on: usize, peer: Run) -> &mut Contact {
        self.pairs.entry((self.last_runs[&on], peer)).or_default()
    }

    /// Returns the time from which the network has been sound, and all views and links have been right.
    pub(super) fn calm_from(&self) -> Duration {
        self.sound_from.max(self.last_change)
    }

    /// Returns whether the last node of some host still shows this node as live.
    pub(super) fn is_still_shown(&self, run: Run) -> bool {
        let mut contacts = self
            .last_runs
            .values()
            .filter_map(|on| self.pairs.get(&(*on, run)));
        contacts.any(|contact| {
            contact
                .shown
                .last()
                .is_some_and(|shown| shown.end == Duration::MAX)
        })
    }

    /// Returns how long a new node may look for its peers before it grants claims.
    pub(super) fn search_time(&self, truth: &GroundTruth) -> Duration {
        let mut seeds = truth.hosts.iter().take(SEEDS);
        // A seed behind a NAT does not answer at its configured address.
        let may_miss_seed = self.has_relays || seeds.any(|seed| seed.running.is_none());
        match truth.running().count() {
            1 => SEARCH,
            _ => SEED_WAIT * u32::from(may_miss_seed),
        }
    }

    /// Returns whether two nodes were connected during all of this time.
    pub(super) fn were_connected(&self, a: Run, b: Run, time: Range<Duration>) -> bool {
        let covers = |contact: &Contact| {
            let mut stranded = contact
                .stranded
                .range(time.start.saturating_sub(RECOVERY)..=time.end);
            stranded.next().is_none()
                && contact
                    .shown
                    .iter()
                    .any(|shown| shown.start < time.start && time.end < shown.end)
        };
        a == b
            || [(a, b), (b, a)]
                .iter()
                .all(|pair| self.pairs.get(pair).is_some_and(covers))
    }
}
