//! The faults of a simulation, as far as they excuse anything that happens to jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::journal::job_event::JobEvent;
use crate::journal::{GroundTruth, Phase, TraceEvent};
use crate::plan::Plan;

/// Within this time without faults, all nodes learn everything about a job.
pub(super) const SETTLE: Duration = Duration::from_secs(2);
/// By how much a scheduler may overestimate an absence, because it ticks and waits for its disk.
const TOLERANCE: Duration = Duration::from_millis(600);
/// The time that a node gives its peers after its own start, however short the hold is.
const GREETING_WAIT: Duration = Duration::from_secs(5);
/// The time for which the offers of a node that has ended may still arrive.
const LAST_OFFERS: Duration = Duration::from_millis(300);

/// The history of faults.
///
/// The cluster is *calm* while all hosts run and reach each other over their usual paths, and no
/// disk is full. An *outage* is a moment from which a node may take another for gone: the other has
/// been absent for the hold, or has come back without its jobs.
#[derive(Debug)]
pub(super) struct Faults {
    hosts: usize,
    hold: Duration,
    diskless: Vec<usize>,
    /// By the observing host and the absent one, the time at which the absence becomes an outage. It
    /// is none once that has happened.
    absences: BTreeMap<(usize, usize), Option<Duration>>,
    /// The same for each host whose store is failing.
    failing: BTreeMap<usize, Option<Duration>>,
    /// The same for stores that work again, while that news may be stuck on a slow path.
    recovered: Vec<Duration>,
    full: BTreeSet<usize>,
    is_cut: bool,
    have_paths_changed: bool,
    calm_before: Vec<Range<Duration>>,
    calm_since: Option<Duration>,
    outages: Vec<Duration>,
    /// The crashes and departures, each with its host.
    endings: Vec<(Duration, usize)>,
    /// Whether anything else has gone wrong.
    has_other_faults: bool,
    /// The stores that were lost or replaced with a backup, each with its host.
    lost_stores: Vec<(Duration, usize)>,
    last_restore: Option<Duration>,
    pub(super) has_disk_been_full: bool,
}

impl Faults {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            hosts: plan.nodes,
            hold: Duration::from_secs_f64(plan.hold_s),
            diskless: plan.diskless.clone(),
            absences: BTreeMap::new(),
            failing: BTreeMap::new(),
            recovered: Vec::new(),
            full: BTreeSet::new(),
            is_cut: false,
            have_paths_changed: false,
            calm_before: Vec::new(),
            calm_since: None,
            outages: Vec::new(),
            endings: Vec::new(),
            has_other_faults: !plan.expiring.is_empty(),
            lost_stores: Vec::new(),
            last_restore: None,
            has_disk_been_full: false,
        }
    }

    /// Takes note of an event, of the outages that have become due, and of whether it is calm.
    pub(super) fn observe(&mut self, event: &TraceEvent, truth: &GroundTruth) {
        let now = truth.at;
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
                let due = now + self.hold.max(GREETING_WAIT) - TOLERANCE;
                let peers = (0..self.hosts).filter(|peer| *peer != host);
                self.absences
                    .extend(peers.map(|peer| ((host, peer), Some(due))));
                if self.diskless.contains(&host) && truth.hosts[host].runs > 0 {
                    self.outages.push(now);
                }
            }
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                self.endings.push((now, host));
                self.absences.retain(|(on, _), _| *on != host);
                self.failing.remove(&host);
                if self.diskless.contains(&host) {
                    self.lost_stores.push((now, host));
                }
                if self.hold <= TOLERANCE {
                    self.outages.push(now);
                }
            }
            TraceEvent::NodeDown { .. } if self.hold <= TOLERANCE => self.outages.push(now),
            TraceEvent::Frozen { .. } | TraceEvent::Flooding { .. } => self.has_other_faults = true,
            TraceEvent::Fault { cut, .. } => {
                self.is_cut = cut;
                self.has_other_faults |= cut;
            }
            TraceEvent::Phase {
                phase: Phase::Healing,
            } => {
                self.is_cut = false;
                self.have_paths_changed = false;
                is_fault = false;
            }
            TraceEvent::Job { ref event } => {
                self.observe_job_event(event, now);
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

    fn observe_job_event(&mut self, event: &JobEvent, now: Duration) {
        match *event {
            JobEvent::Reaches {
                host,
                ref peers,
                is_failing,
            } => {
                let due = now + self.hold.saturating_sub(TOLERANCE);
                for peer in (0..self.hosts).filter(|peer| *peer != host) {
                    if peers.contains(&peer) {
                        self.absences.remove(&(host, peer));
                    } else {
                        self.absences.entry((host, peer)).or_insert(Some(due));
                    }
                }
                if is_failing {
                    let due = now + self.hold.max(GREETING_WAIT) - TOLERANCE;
                    self.failing.entry(host).or_insert(Some(due));
                } else if let Some(due) = self.failing.remove(&host)
                    && self.have_paths_changed
                {
                    self.recovered.extend(due);
                }
            }
            JobEvent::PathsChanged => {
                self.have_paths_changed = true;
                self.has_other_faults = true;
            }
            JobEvent::DiskFull { host, is_full } if is_full => {
                self.full.insert(host);
                self.has_disk_been_full = true;
                self.has_other_faults = true;
            }
            JobEvent::DiskFull { host, .. } => _ = self.full.remove(&host),
            JobEvent::DiskReplaced { host, from_backup } => {
                self.lost_stores.push((now, host));
                self.outages.push(now);
                if from_backup {
                    self.last_restore = Some(now);
                }
            }
            _ => {}
        }
    }

    fn is_calm(&self, truth: &GroundTruth) -> bool {
        let mut hosts = truth.hosts.iter();
        let mut sessions = truth.sessions.iter();
        self.absences.is_empty()
            && self.failing.is_empty()
            && self.full.is_empty()
            && !self.is_cut
            && !self.have_paths_changed
            && hosts.all(|host| host.running.is_some() && !host.frozen)
            && !sessions.any(|session| session.flooding && truth.is_open(session))
    }

    /// Returns the time since which the cluster has been calm.
    pub(super) fn calm_since(&self) -> Option<Duration> {
        self.calm_since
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
    fn has_settled(&self, time: Range<Duration>) -> bool {
        self.calm_periods()
            .any(|calm| calm.start.max(time.start) + SETTLE <= calm.end.min(time.end))
    }

    /// Returns whether an outage may have kept a run of this time from some owner of its job.
    ///
    /// If the only fault is the end of one node, that applies only to the runs that began before.
    /// The new owner knows of the later ones, and the former owner must ask it when it returns.
    pub(super) fn may_hide(&self, run: Range<Duration>) -> bool {
        if self.last_restore.is_some() {
            return true;
        }
        if let [(ended, _)] = self.endings[..]
            && !self.has_other_faults
            && run.start > ended + LAST_OFFERS
        {
            return false;
        }
        self.outages
            .iter()
            .any(|at| !self.has_settled(run.end..*at) && !self.has_settled(*at..run.start))
    }

    /// Returns whether an answer of this time may have been lost with the worker's node.
    pub(super) fn may_lose_answer(&self, host: usize, answered: Duration) -> bool {
        let mut endings = self.endings.iter();
        endings.any(|&(at, ended)| {
            ended == host && at + SETTLE >= answered && !self.has_settled(answered..at)
        })
    }

    pub(super) fn has_had_outage(&self) -> bool {
        !self.outages.is_empty()
    }

    /// Returns the hosts that have lost their stores since this time, or are down for good.
    pub(super) fn stores_lost(&self, since: Duration, truth: &GroundTruth) -> BTreeSet<usize> {
        let lost = self.lost_stores.iter().filter(|(at, _)| *at >= since);
        let is_down = |host: &usize| truth.phase >= Phase::Quiet && truth.run(*host).is_none();
        let down = (0..self.hosts).filter(is_down);
        lost.map(|(_, host)| *host).chain(down).collect()
    }

    pub(super) fn has_disk(&self, host: usize) -> bool {
        !self.diskless.contains(&host)
    }
}
