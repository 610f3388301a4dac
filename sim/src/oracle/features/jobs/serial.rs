//! Jobs with one serial key run one at a time, and in the order of their receipts. A run that is stopped
//! holds its key until its worker has let go of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::faults::{Faults, SETTLE};
use super::history::{History, Run};
use crate::journal::{GroundTruth, Tally};

/// After this time a node confirms a job, even if some peers have not answered.
const RECEIPT_WAIT: Duration = Duration::from_secs(4);
/// The time in which the journal learns that a node has lost a peer.
const REPORT_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Serial {
    /// The periods in which running nodes may not have heard each other. A crash alone begins none.
    partitions: Vec<Range<Duration>>,
    /// Since when some running node has lacked another one.
    apart_since: Option<Duration>,
    /// The times of all events at which that was so.
    apart_at: BTreeSet<Duration>,
    is_partitioned: bool,
    /// The last time at which one side of a partition had several nodes, all of which had started
    /// too recently to know of the other side.
    new_side_at: Option<Duration>,
}

impl Serial {
    pub(super) fn observe(&mut self, faults: &Faults, truth: &GroundTruth) {
        let now = truth.at;
        let hosts = || truth.running().map(|(host, _)| host);
        let is_apart = hosts().any(|a| hosts().any(|b| a != b && !faults.reaches(a, b)));
        self.apart_since = is_apart.then(|| self.apart_since.unwrap_or(now));
        self.apart_at.extend(is_apart.then_some(now));
        // A new node needs a moment to find its peers. If it takes longer, it lacks a seed or a relay.
        let is_stranded = self
            .apart_since
            .is_some_and(|since| self.is_partitioned || since + SETTLE < now);
        let is_partitioned = is_stranded
            || !faults.is_network_calm(truth)
            || hosts().any(|host| !faults.is_healthy(host, truth));
        match self.partitions.last_mut() {
            Some(last) if self.is_partitioned => last.end = now + SETTLE,
            _ if is_partitioned => self
                .partitions
                .push(self.apart_since.unwrap_or(now)..now + SETTLE),
            _ => {}
        }
        self.is_partitioned = is_partitioned;
        if let Some(partition) = self
            .partitions
            .last()
            .filter(|_| is_partitioned && is_apart)
        {
            let is_new = |host: usize| faults.starts[&host] + SETTLE > partition.start;
            let is_new_side = |host: usize| {
                let mut peers = hosts()
                    .filter(|peer| faults.reaches(host, *peer))
                    .peekable();
                is_new(host) && peers.peek().is_some() && peers.all(is_new)
            };
            if hosts().any(is_new_side) {
                self.new_side_at = Some(now);
            }
        }
    }

    /// Checks that it is the turn of a job whose run begins now.
    pub(super) fn check_turn(
        &self,
        number: u32,
        jobs: &BTreeMap<u32, History>,
        faults: &Faults,
        truth: &GroundTruth,
        tally: &Tally,
    ) -> Result<(), String> {
        let job = &jobs[&number];
        let others = jobs
            .iter()
            .filter(|(other, history)| **other != number && history.shares_key(job));
        for (other_number, other) in others.clone() {
            if other
                .runs
                .iter()
                .any(|run| run.ended.is_none() || run.is_stopping)
            {
                if !Self::may_overlap(job, other, faults, truth) {
                    return Err(format!(
                        "job {other_number} with the same serial key is running"
                    ));
                }
                tally.add("serial overlap excused");
            }
            if let Some(run) = other.runs.first().filter(|_| job.precedes(other)) {
                if !self.may_be_overtaken(job, faults, truth)
                    && !self.may_be_unknown_to(job, other, faults, truth)
                {
                    return Err(format!(
                        "the later job {other_number} with its serial key began at {:?}",
                        run.began
                    ));
                }
                tally.add("serial overtaking excused");
            }
        }
        let runs = others.filter_map(|(_, other)| Some((other, other.runs.last()?)));
        if let Some((last, _)) = runs.max_by_key(|(_, run)| run.number) {
            tally.add("serial turn");
            if !Self::may_overlap(job, last, faults, truth) {
                tally.add("serial turn owed no overlap");
            }
            if last.precedes(job) && !self.may_be_overtaken(last, faults, truth) {
                tally.add("serial turn owed its order");
                if !faults.was_calm(last.submits[0].at..truth.at) {
                    tally.add("serial turn owed its order after a fault");
                }
            }
        }
        Ok(())
    }

    fn may_overlap(job: &History, other: &History, faults: &Faults, truth: &GroundTruth) -> bool {
        let is_doubled = |job: &History| {
            job.may_have_twin(faults, truth) || faults.has_restored_since(job.submits[0].at)
        };
        // While an agent is between two nodes, only the job's record holds its key, or after its end the owner's memory.
        let is_astray = |run: &Run| {
            let may_be_forgotten =
                other.may_be_withdrawn() || faults.has_lost_store(run.began, truth);
            run.moves.is_some() && may_be_forgotten && !faults.was_calm(run.began..truth.at)
        };
        other.runs.iter().any(is_astray)
            || truth.may_have_two_majorities()
            || is_doubled(job)
            || is_doubled(other)
    }

    fn may_be_overtaken(&self, job: &History, faults: &Faults, truth: &GroundTruth) -> bool {
        let submission = job.submits[0].at..job.confirmed().unwrap_or(truth.at);
        let may_miss_peer = submission.start + RECEIPT_WAIT <= submission.end
            // The receipt for a repeated key does not wait until the peers know the job.
|| job.submits.len() > 1 || faults.was_disk_full_since(submission.start)
            || self.was_apart(&submission);
        // An absent holder brings a job back if the stores that knew of its end are lost.
        let may_be_forgotten =
            |run: &Run| faults.has_lost_store(run.began, truth) && faults.may_hide(run.began);
        job.is_retry_requested
            || job.may_be_withdrawn()
            || job.runs.iter().any(may_be_forgotten)
            || may_miss_peer && self.partitions_in(submission.clone()).next().is_some()
            || self.may_lose_key(job, submission.start, faults, truth)
    }

    /// Returns whether only the clocks order two jobs, because the later job was submitted on a
    /// node that started after the earlier submission and was unreachable.
    fn may_be_unknown_to(
        &self,
        job: &History,
        later: &History,
        faults: &Faults,
        truth: &GroundTruth,
    ) -> bool {
        let (first, second) = (&job.submits[0], &later.submits[0]);
        first.at < second.node_started
            && second.at < first.at + faults.clock_skew
            && self.was_apart(&(second.at..later.confirmed().unwrap_or(truth.at)))
    }

    fn was_apart(&self, time: &Range<Duration>) -> bool {
        self.apart_at
            .range(time.start..time.end + REPORT_DELAY)
            .next()
            .is_some()
    }

    /// Returns whether the cluster may have gone on without this job since this time.
    fn may_lose_key(
        &self,
        job: &History,
        since: Duration,
        faults: &Faults,
        truth: &GroundTruth,
    ) -> bool {
        let mut partitions = self.partitions_in(since..truth.at);
        let copies = job.submits[0].receipt.map_or(1, |receipt| receipt.copies);
        let endings = || {
            faults
                .abrupt_endings()
                .filter(|(_, at)| !faults.has_settled(*at..since))
        };
        let coincide = |a: Duration, b: Duration| !faults.has_settled(a.min(b)..a.max(b));
        let may_lack_holder = endings().any(|(host, at)| {
            copies == 1
                || faults.has_lost_store(since, truth)
                    && faults.other_endings(host).any(|then| coincide(at, then))
                || endings().any(|(other, then)| other != host && coincide(at, then))
                || partitions
                    .clone()
                    .any(|partition| coincide(at, partition.start))
        });
        let may_have_one_store = copies == 1 || faults.has_discarded_store(since);
        job.may_have_twin(faults, truth)
            || may_have_one_store && faults.was_disk_full_since(since)
            || self.new_side_at >= Some(since)
            || faults.has_restored_since(job.submits[0].at)
            || may_lack_holder
            || partitions.any(|partition| faults.has_outage_in(partition))
    }

    fn partitions_in(
        &self,
        time: Range<Duration>,
    ) -> impl Iterator<Item = &Range<Duration>> + Clone {
        self.partitions
            .iter()
            .filter(move |partition| partition.start <= time.end && time.start <= partition.end)
    }
}
