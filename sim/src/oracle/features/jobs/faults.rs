//! The faults of a simulation, as far as they excuse anything that happens to jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::journal::job_event::{HandOverReport, JobEvent};
use crate::journal::{GroundTruth, Phase, TraceEvent};
use crate::plan::Plan;

/// Within this time without faults, all nodes learn everything about a job.
pub(super) const SETTLE: Duration = Duration::from_secs(2);
/// By how much a scheduler may overestimate an absence, because it ticks and waits for its disk.
const TOLERANCE: Duration = Duration::from_millis(600);
/// The time for which the offers of a node that has ended may still arrive.
const LAST_OFFERS: Duration = Duration::from_millis(300);
/// The time in which a node opens the channel to a peer that it reaches.
const CHANNEL_DELAY: Duration = Duration::from_millis(300);
/// How long an owner waits for absent holders after an outage, or after its store has failed on a full disk.
const CATCHING_UP: Duration = Duration::from_secs(5);
/// The time in which a node notices that its disk has space again, and takes copies.
const REFILLING: Duration = Duration::from_secs(13);
/// How long an absent node may be running serial jobs.
const TURN_MEMORY: Duration = Duration::from_secs(46);
/// Nodes count time in whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// The history of faults.
///
/// The cluster is *calm* while all hosts that are not removed run and reach each other over their
/// usual paths, and no disk is full. An *outage* is a moment from which a node may take another for
/// gone: the other has been absent for the hold, or has come back without its jobs. A node that has
/// handed all its jobs over causes no outage.
#[derive(Debug)]
pub(super) struct Faults {
    hosts: usize,
    hold: Duration,
    pub(super) clock_skew: Duration,
    diskless: Vec<usize>,
    /// The lifetime of each certificate that expires, by host.
    lifetimes: BTreeMap<usize, Duration>,
    /// The times at which a certificate has expired, and nodes may not have reported the cut yet.
    expiries: Vec<Range<Duration>>,
    /// By the observing host and the absent one, the time at which the absence becomes an outage. It
    /// is none once that has happened.
    absences: BTreeMap<(usize, usize), Option<Duration>>,
    /// The same for each host whose store is failing.
    failing: BTreeMap<usize, Option<Duration>>,
    /// The same for stores that no longer fail, are linked again or have handed over, while peers may not
    /// know: the news is stuck on a slow or cut path or behind a hung disk, or the node is frozen or has ended.
    recovered: Vec<Duration>,
    /// The hosts whose disks are full or hang.
    full: BTreeSet<usize>,
    hung: BTreeSet<usize>,
    is_cut: bool,
    have_paths_changed: bool,
    /// The number of sessions that flood now.
    floods: usize,
    calm_before: Vec<Range<Duration>>,
    calm_since: Option<Duration>,
    outages: Vec<Duration>,
    endings: Vec<Ending>,
    /// The hosts whose nodes have begun to hand their jobs over, and still run.
    draining: BTreeSet<usize>,
    has_had_hand_over: bool,
    pub(super) has_had_freeze: bool,
    removed: BTreeSet<usize>,
    /// When a node has last had no majority.
    majority_from: Duration,
    /// When the present node of each host has started.
    pub(super) starts: BTreeMap<usize, Duration>,
    /// Whether a node has ended while another one was frozen or did not reach it.
    has_missed_departure: bool,
    /// Whether anything else has gone wrong.
    has_other_faults: bool,
    /// The stores that were lost or replaced with a backup.
    lost_stores: Vec<Ending>,
    last_restore: Option<Duration>,
    /// When a disk was last full.
    last_full: Option<Duration>,
}

/// The end of a node, or of its store.
#[derive(Debug, Clone, Copy)]
struct Ending {
    at: Duration,
    host: usize,
    saved: Saved,
}

/// The jobs that a node has handed over before its end, by its own report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Saved {
    Nothing,
    /// Staying nodes have a copy of each unfinished job.
    Unfinished,
    /// Staying nodes have all jobs, and own the unfinished ones.
    All,
}

impl From<HandOverReport> for Saved {
    fn from(report: HandOverReport) -> Self {
        match (report.remaining, report.pending + report.remaining_finished) {
            (0, 0) => Self::All,
            (0, _) => Self::Unfinished,
            _ => Self::Nothing,
        }
    }
}

impl Faults {
    pub(super) fn new(plan: &Plan) -> Self {
        let lifetime = Duration::from_secs_f64(plan.certificate_s);
        Self {
            hosts: plan.nodes,
            hold: plan.job_hold(),
            clock_skew: plan.clock_skew(),
            diskless: plan.diskless.clone(),
            lifetimes: plan.expiring.iter().map(|host| (*host, lifetime)).collect(),
            expiries: Vec::new(),
            absences: BTreeMap::new(),
            failing: BTreeMap::new(),
            recovered: Vec::new(),
            full: BTreeSet::new(),
            hung: BTreeSet::new(),
            is_cut: false,
            have_paths_changed: false,
            floods: 0,
            calm_before: Vec::new(),
            calm_since: None,
            outages: Vec::new(),
            endings: Vec::new(),
            draining: BTreeSet::new(),
            has_had_hand_over: false,
            has_had_freeze: false,
            removed: BTreeSet::new(),
            majority_from: Duration::ZERO,
            starts: BTreeMap::new(),
            has_missed_departure: false,
            has_other_faults: !plan.expiring.is_empty(),
            lost_stores: Vec::new(),
            last_restore: None,
            last_full: None,
        }
    }

    /// Takes note of an event, of the outages that have become due, and of whether it is calm.
    pub(super) fn observe(&mut self, event: &TraceEvent, truth: &GroundTruth) {
        let now = truth.at;
        self.majority_from = truth.majority_from;
        if !self.full.is_empty() {
            self.last_full = Some(now);
        }
        let retired: Vec<_> = (0..self.hosts)
            .filter(|host| self.is_retired(*host, truth))
            .collect();
        let ended = self
            .absences
            .extract_if(.., |(_, absent), _| retired.contains(absent));
        self.recovered
            .extend(ended.filter_map(|(_, due)| due.filter(|_| self.is_cut)));
        for due in self.absences.values_mut().chain(self.failing.values_mut()) {
            self.outages.extend(due.take_if(|due| *due <= now));
        }
        if self.calm_since.is_some_and(|since| since + SETTLE <= now) {
            self.recovered.clear();
        }
        self.outages
            .extend(self.recovered.extract_if(.., |due| *due <= now));
        let mut is_fault = true;
        match *event {
            TraceEvent::Started { host, .. } => {
                let due = now + self.hold - TOLERANCE;
                // A peer that is cut off from the new node counts the absence from the old node's end.
                let ended = self.endings.iter().rfind(|ending| ending.host == host);
                let absent_since = ended.filter(|_| self.is_cut).map_or(now, |end| end.at);
                let due_at_peers = now.max(absent_since + self.hold - TOLERANCE);
                let peers = (0..self.hosts).filter(|peer| *peer != host);
                for peer in peers {
                    self.absences.insert((host, peer), Some(due));
                    if retired.contains(&host) && truth.run(peer).is_some() {
                        self.absences.insert((peer, host), Some(due_at_peers));
                    }
                }
                self.starts.insert(host, now);
                self.removed.remove(&host);
                if let Some(lifetime) = self.lifetimes.get(&host) {
                    self.expiries
                        .push(now + *lifetime..now + *lifetime + SETTLE);
                }
                if !self.has_disk(host) && truth.hosts[host].runs > 0 && !retired.contains(&host) {
                    self.outages.push(now);
                }
            }
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                let is_crash = matches!(event, TraceEvent::Crashed { .. });
                self.endings.push(Ending {
                    at: now,
                    host,
                    saved: Saved::Nothing,
                });
                self.has_had_hand_over |= !is_crash;
                self.has_missed_departure |= truth.running().any(|(on, _)| {
                    truth.hosts[on].frozen || self.absences.contains_key(&(on, host))
                });
                self.draining.remove(&host);
                self.absences.retain(|(on, _), _| *on != host);
                self.recovered.extend(self.failing.remove(&host).flatten());
                if is_crash && !self.has_disk(host) {
                    self.lose_store(host, now);
                }
            }
            TraceEvent::Frozen { .. } => {
                self.has_had_freeze = true;
                self.has_other_faults = true;
            }
            TraceEvent::Flooding { flooding, .. } => {
                self.has_other_faults = true;
                self.floods = match flooding {
                    true => self.floods + 1,
                    false => self.floods.saturating_sub(1),
                };
            }
            TraceEvent::Fault { cut, .. } => {
                self.is_cut = cut;
                self.has_other_faults |= cut;
            }
            TraceEvent::Phase {
                phase: Phase::Healing,
            } => {
                self.is_cut = false;
                self.lifetimes.clear();
                self.have_paths_changed = false;
                is_fault = false;
            }
            TraceEvent::Job { ref event } => {
                self.observe_job_event(event, truth);
                is_fault = false;
            }
            _ => is_fault = false,
        }
        if !is_fault && self.is_calm(truth) {
            self.calm_since.get_or_insert(now);
        } else if let Some(since) = self.calm_since.take() {
            self.calm_before.push(since..now);
        }
    }

    fn observe_job_event(&mut self, event: &JobEvent, truth: &GroundTruth) {
        let now = truth.at;
        match *event {
            JobEvent::Reaches {
                host,
                ref peers,
                is_failing,
            } if truth.run(host).is_some() => {
                let due = now + self.hold - TOLERANCE;
                for peer in (0..self.hosts).filter(|peer| *peer != host) {
                    if peers.contains(&peer) || self.is_retired(peer, truth) {
                        let due = self.absences.remove(&(host, peer)).flatten();
                        let is_congested =
                            self.have_paths_changed && (self.floods > 0 || self.is_cut);
                        let may_not_greet =
                            is_congested || truth.hosts[peer].frozen || self.hung.contains(&peer);
                        self.recovered.extend(due.filter(|_| may_not_greet));
                    } else {
                        self.absences.entry((host, peer)).or_insert(Some(due));
                    }
                }
                if is_failing {
                    self.failing.entry(host).or_insert(Some(due));
                } else if let Some(failing_due) = self.failing.remove(&host) {
                    let is_news_late = self.have_paths_changed || self.is_cut;
                    self.recovered.extend(failing_due.filter(|_| is_news_late));
                    // A store that opens again counts the absence of a hung peer from now on.
                    self.recovered
                        .extend((!self.hung.is_empty()).then_some(due));
                }
            }
            JobEvent::HandingOver { host } => {
                self.draining.insert(host);
                self.has_had_hand_over = true;
            }
            JobEvent::Left { host, report } => {
                let ending = self.endings.iter_mut().rfind(|ending| ending.host == host);
                ending.expect("the node has begun to leave").saved = report.into();
                if !self.has_disk(host) {
                    self.lose_store(host, now);
                }
            }
            JobEvent::Removed { host } => _ = self.removed.insert(host),
            JobEvent::PathsChanged => {
                self.have_paths_changed = true;
                self.has_other_faults = true;
            }
            JobEvent::DiskFull { host, is_full } if is_full => {
                self.full.insert(host);
                self.has_other_faults = true;
            }
            JobEvent::DiskHung { host } => {
                self.full.insert(host);
                self.hung.insert(host);
                self.has_other_faults = true;
            }
            JobEvent::DiskFull { host, .. } => {
                self.full.remove(&host);
                self.hung.remove(&host);
            }
            JobEvent::DiskReplaced { host, from_backup } => {
                self.lose_store(host, now);
                if from_backup || !self.is_retired(host, truth) {
                    self.outages.push(now);
                }
                if from_backup {
                    self.last_restore = Some(now);
                    self.has_other_faults = true;
                }
            }
            _ => {}
        }
    }

    fn lose_store(&mut self, host: usize, at: Duration) {
        let saved = self.last_saved(host);
        self.lost_stores.push(Ending { at, host, saved });
    }

    fn last_saved(&self, host: usize) -> Saved {
        let last = self.endings.iter().rfind(|ending| ending.host == host);
        last.map_or(Saved::Nothing, |ending| ending.saved)
    }

    /// Returns whether a host is down, and no job depends on it.
    fn is_retired(&self, host: usize, truth: &GroundTruth) -> bool {
        truth.run(host).is_none() && self.last_saved(host) == Saved::All
    }

    fn is_calm(&self, truth: &GroundTruth) -> bool {
        let mut hosts = (0..self.hosts).filter(|host| !self.removed.contains(host));
        self.absences.is_empty()
            && !self.expiries.iter().any(|time| time.contains(&truth.at))
            && self.is_network_calm(truth)
            && hosts.all(|host| truth.run(host).is_some() && self.is_healthy(host, truth))
    }

    /// Returns whether all paths are as usual, and nobody floods them.
    pub(super) fn is_network_calm(&self, truth: &GroundTruth) -> bool {
        let mut sessions = truth.sessions.iter();
        !self.is_cut
            && !self.have_paths_changed
            && !sessions.any(|session| session.flooding && truth.is_open(session))
    }

    /// Returns whether a host is not frozen, and its store works and has free space.
    pub(super) fn is_healthy(&self, host: usize, truth: &GroundTruth) -> bool {
        !truth.hosts[host].frozen && !self.failing.contains_key(&host) && !self.full.contains(&host)
    }

    /// Returns whether a host runs a node that has not begun to hand its jobs over.
    pub(super) fn is_staying(&self, host: usize, truth: &GroundTruth) -> bool {
        truth.run(host).is_some() && !self.draining.contains(&host)
    }

    /// Returns whether the node that a host has had at this time drains or has ended.
    pub(super) fn has_begun_to_leave(&self, host: usize, at: Duration) -> bool {
        let has_ended = |ending: &Ending| ending.host == host && ending.at + SETTLE >= at;
        self.draining.contains(&host) || self.endings.iter().any(has_ended)
    }

    pub(super) fn reaches(&self, host: usize, peer: usize) -> bool {
        host != peer && !self.absences.contains_key(&(host, peer))
    }

    /// Returns the time since which the cluster has been calm.
    pub(super) fn calm_since(&self) -> Option<Duration> {
        self.calm_since
    }

    /// Returns how long jobs may wait for a removed node. Nodes cannot know that it stays away, and it
    /// may be the successor for jobs that were not handed over. An owner that has missed its departure
    /// also waits for its workers.
    pub(super) fn wait_for_removed(&self) -> Duration {
        let has_orphans = self.endings.iter().any(|ending| ending.saved != Saved::All);
        if self.removed.is_empty() {
            Duration::ZERO
        } else if has_orphans || self.has_missed_departure {
            self.hold
        } else {
            CATCHING_UP * u32::from(self.last_full.is_some() || !self.outages.is_empty())
        }
    }

    /// Returns until when serial jobs may wait for a removed node that has not given its lease back.
    pub(super) fn turns_wait_until(&self) -> Duration {
        // The voters that have taken the lease back may have lost their disks since.
        let is_abrupt = |ending: &&Ending| {
            ending.saved != Saved::All
                || self.has_other_faults
                || self.lost_stores.iter().any(|lost| lost.at >= ending.at)
        };
        let of_removed = self
            .endings
            .iter()
            .filter(|ending| self.removed.contains(&ending.host));
        let last_end = of_removed.filter(is_abrupt).map(|ending| ending.at).max();
        let last_start = self.starts.values().max().copied();
        let known_from = last_end.map_or(Duration::ZERO, |at| {
            at.max(last_start.unwrap_or(at)) + TURN_MEMORY
        });
        known_from.max(self.majority_from)
    }

    fn calm_periods(&self) -> impl Iterator<Item = Range<Duration>> {
        let present = self.calm_since.map(|since| since..Duration::MAX);
        self.calm_before.iter().cloned().chain(present)
    }

    /// Returns whether the cluster was calm during all of this time.
    pub(super) fn was_calm(&self, time: Range<Duration>) -> bool {
        self.calm_periods()
            .any(|calm| calm.start <= time.start && time.end <= calm.end)
    }

    /// Returns whether the cluster was calm for long enough within this time to settle.
    pub(super) fn has_settled(&self, time: Range<Duration>) -> bool {
        self.calm_periods()
            .any(|calm| calm.start.max(time.start) + SETTLE <= calm.end.min(time.end))
    }

    /// Returns whether, because of an outage, an owner of a job may not know of a run that began at
    /// this time.
    ///
    /// If the only fault is the end of one node, only the runs that began before that end are
    /// affected. The new owner knows of the later runs, and a former owner that returns must ask
    /// the new owner.
    pub(super) fn may_hide(&self, began: Duration) -> bool {
        let follows_only_fault = !self.has_other_faults
            && matches!(self.endings[..], [ending] if began > ending.at + LAST_OFFERS);
        !follows_only_fault && self.outages.iter().any(|at| !self.has_settled(*at..began))
    }

    /// Returns whether a full disk may have had an effect at this time or later.
    pub(super) fn was_disk_full_since(&self, since: Duration) -> bool {
        !self.full.is_empty() || self.last_full.is_some_and(|at| since <= at + REFILLING)
    }

    /// Returns whether nothing but the ends of nodes has gone wrong, and no node has ended abruptly in this time.
    pub(super) fn has_only_endings_outside(&self, time: Range<Duration>) -> bool {
        !self.has_other_faults && !self.abrupt_endings().any(|(_, at)| time.contains(&at))
    }

    /// Returns whether, for a job with this many copies, some holder has always known of the run
    /// and been reachable from all nodes. This holds if the only faults are nodes that ended, at
    /// most one of them abruptly, and only after the other holders had time to learn of the run.
    pub(super) fn is_always_known(&self, began: Duration, copies: usize) -> bool {
        let mut abrupt = self.abrupt_endings();
        let is_survived = |(_, at)| copies > 1 && self.has_settled(began..at);
        !self.has_other_faults && abrupt.next().is_none_or(is_survived) && abrupt.next().is_none()
    }

    /// Returns when the cluster last became calm, unless nothing has gone wrong.
    pub(super) fn last_recovery(&self) -> Option<Duration> {
        self.calm_since
            .filter(|_| self.has_other_faults || !self.endings.is_empty())
    }

    /// Returns whether an answer of this time may have been lost with the worker's node.
    pub(super) fn may_lose_answer(&self, host: usize, answered: Duration) -> bool {
        let mut endings = self.endings.iter();
        let is_orderly =
            !self.has_other_faults && endings.clone().all(|ending| ending.saved == Saved::All);
        !is_orderly
            && endings.any(|ending| {
                ending.host == host
                    && ending.at + SETTLE >= answered
                    && !self.has_settled(answered..ending.at)
            })
    }

    /// Returns the hosts whose nodes have ended without a complete hand-over, and when.
    pub(super) fn abrupt_endings(&self) -> impl Iterator<Item = (usize, Duration)> {
        let abrupt = self
            .endings
            .iter()
            .filter(|ending| ending.saved != Saved::All);
        abrupt.map(|ending| (ending.host, ending.at))
    }

    /// Returns when the nodes of other hosts have ended in any way, which may have left a job with one holder.
    pub(super) fn other_endings(&self, host: usize) -> impl Iterator<Item = Duration> {
        self.endings
            .iter()
            .filter(move |ending| ending.host != host)
            .map(|ending| ending.at)
    }

    pub(super) fn has_outage_in(&self, time: &Range<Duration>) -> bool {
        self.outages.iter().any(|at| time.contains(at))
    }

    pub(super) fn has_restored_since(&self, since: Duration) -> bool {
        self.last_restore >= Some(since)
    }

    pub(super) fn has_had_outage(&self) -> bool {
        !self.outages.is_empty()
    }

    pub(super) fn has_had_hand_over(&self) -> bool {
        self.has_had_hand_over
    }

    /// Returns by how much a job's owner may disagree with an earlier owner about the time.
    pub(super) fn clock_error(&self) -> Duration {
        let may_have_moved = self.has_had_outage() || self.has_had_hand_over;
        ROUNDING + self.clock_skew * u32::from(may_have_moved)
    }

    /// Returns the hosts that have lost their stores since this time or are down for good, and had
    /// saved at most this much.
    pub(super) fn stores_lost(
        &self,
        since: Duration,
        saved: Saved,
        truth: &GroundTruth,
    ) -> BTreeSet<usize> {
        let is_counted = |lost: &&Ending| lost.at >= since && lost.saved <= saved;
        let lost = self.lost_stores.iter().filter(is_counted);
        let is_down = |host: &usize| {
            truth.phase >= Phase::Quiet
                && truth.run(*host).is_none()
                && self.last_saved(*host) <= saved
        };
        let down = (0..self.hosts).filter(is_down);
        lost.map(|lost| lost.host).chain(down).collect()
    }

    /// Returns whether a store was lost since this time, without a complete hand-over.
    pub(super) fn has_lost_store(&self, since: Duration, truth: &GroundTruth) -> bool {
        !self.stores_lost(since, Saved::Unfinished, truth).is_empty()
    }

    /// Returns whether a store was lost since this time, even after a complete hand-over.
    pub(super) fn has_discarded_store(&self, since: Duration) -> bool {
        self.lost_stores.iter().any(|lost| lost.at >= since)
    }

    /// Returns whether a store may have been discarded before an absent holder heard of a deletion at
    /// this time. A hand-over passes tombstones on if it can, but does not report them.
    pub(super) fn may_lose_tombstone(&self, deleted: Duration) -> bool {
        self.lost_stores
            .iter()
            .any(|lost| lost.at >= deleted && !self.has_settled(deleted..lost.at))
    }

    /// Returns whether a node may have missed an existing key or name that it looked for in this time.
    pub(super) fn may_miss_key(&self, search: Range<Duration>) -> bool {
        !self.was_calm(search.start.saturating_sub(CHANNEL_DELAY)..search.end)
    }

    pub(super) fn has_disk(&self, host: usize) -> bool {
        !self.diskless.contains(&host)
    }
}
