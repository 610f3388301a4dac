//! Everything that has happened to one job, and the states that can follow from it.

use std::time::Duration;

use tidings::jobs::{JobId, JobState};

use super::faults::{Faults, SETTLE, Saved};
use super::moves::{Moves, wait_for_agent};
use crate::journal::job_event::Description;
use crate::journal::{GroundTruth, Tally};
use crate::plan::job_event::{Act, POSTPONEMENT, Submission};

#[derive(Debug)]
pub(super) struct History {
    pub(super) plan: Submission,
    pub(super) id: Option<JobId>,
    /// At least one. There are more only if the job has a key.
    pub(super) submits: Vec<Submit>,
    pub(super) runs: Vec<Run>,
    pub(super) is_cancel_requested: bool,
    pub(super) is_retry_requested: bool,
    pub(super) delete_requests: usize,
    /// When a node first confirmed a deletion.
    pub(super) deleted: Option<Duration>,
    /// Whether the plan lets nodes forget the job soon after its end.
    is_kept_briefly: bool,
    /// Whether the plan has a worker for it that resumes its jobs.
    may_be_resumed: bool,
    /// When a node first confirmed a cancellation.
    pub(super) cancelled: Option<Duration>,
    /// The final descriptions, each with the host that gave it.
    pub(super) descriptions: Vec<(usize, Result<Description, String>)>,
}

#[derive(Debug)]
pub(super) struct Submit {
    pub(super) submitter: u64,
    pub(super) host: usize,
    pub(super) at: Duration,
    /// When its node has started.
    pub(super) node_started: Duration,
    pub(super) receipt: Option<Receipt>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Receipt {
    pub(super) at: Duration,
    pub(super) copies: usize,
    pub(super) copies_on_disk: usize,
    pub(super) is_duplicate: bool,
}

#[derive(Debug)]
pub(super) struct Run {
    pub(super) number: u64,
    pub(super) worker: u64,
    pub(super) host: usize,
    pub(super) attempt: u32,
    pub(super) is_redelivered: bool,
    /// The submitter that came with the job.
    pub(super) submitter: Option<u64>,
    pub(super) began: Duration,
    /// When it was answered or stopped, or lost its worker.
    pub(super) ended: Option<Duration>,
    /// Whether it was stopped, and its worker is still busy with it.
    pub(super) is_stopping: bool,
    pub(super) act: Option<Act>,
    /// Whether it may count as a failed attempt.
    pub(super) has_failed: bool,
    /// Set if its agent can resume it.
    pub(super) moves: Option<Moves>,
}

impl History {
    pub(super) fn new(plan: &Submission, is_kept_briefly: bool, may_be_resumed: bool) -> Self {
        Self {
            plan: plan.clone(),
            id: None,
            submits: Vec::new(),
            runs: Vec::new(),
            is_cancel_requested: false,
            is_retry_requested: false,
            delete_requests: 0,
            deleted: None,
            is_kept_briefly,
            may_be_resumed,
            cancelled: None,
            descriptions: Vec::new(),
        }
    }

    /// Returns whether the job may have been stored twice, because a node could not find its key, or
    /// because a backup has it.
    pub(super) fn may_have_twin(&self, faults: &Faults, truth: &GroundTruth) -> bool {
        let is_new = |submit: &&Submit| submit.receipt.is_none_or(|receipt| !receipt.is_duplicate);
        let mut new = self.submits.iter().filter(is_new);
        let was_disturbed = |submit: &Submit| {
            let until = submit.receipt.map_or(truth.at, |receipt| receipt.at);
            faults.may_miss_key(submit.at..until)
        };
        faults.has_restored_since(self.submits[0].at)
            || new.clone().count() > 1
                && (self.is_delete_requested()
                    || self.may_be_forgotten(faults)
                    || new.any(was_disturbed)
                    || self.has_lost_store(faults, truth))
    }

    pub(super) fn is_delete_requested(&self) -> bool {
        self.delete_requests > 0
    }

    /// Returns whether the key's only job was deleted, and a later submission with that key created
    /// a new job.
    pub(super) fn is_key_reused(&self, faults: &Faults) -> bool {
        let earlier = self
            .submits
            .iter()
            .filter(|submit| Some(submit.at) <= self.deleted);
        let earlier_jobs =
            earlier.filter(|submit| submit.receipt.is_none_or(|receipt| !receipt.is_duplicate));
        (self.delete_requests, earlier_jobs.count()) == (1, 1)
            && self.submits.iter().any(|submit| {
                // A node that cannot hear of the deletion may still find the deleted job. If it finds nothing, the
                // clocks decide which job is later.
                let is_later_by_clocks = self.deleted_job_stored() + faults.clock_skew < submit.at;
                let is_new = |receipt: Receipt| {
                    !receipt.is_duplicate && is_later_by_clocks
                        || !faults.may_miss_key(submit.at..receipt.at)
                };
                self.deleted.is_some_and(|at| at < submit.at) && submit.receipt.is_some_and(is_new)
            })
    }

    /// Returns a time by which the job that was deleted first had been stored.
    fn deleted_job_stored(&self) -> Duration {
        let times = self.confirmed().into_iter().chain(self.deleted);
        times.min().unwrap_or_default()
    }

    /// Returns an earlier run for the same submission. Runs of other submissions do not count,
    /// because a submission creates a separate job if its key was free or was not found.
    pub(super) fn earlier_run(&self, run: &Run) -> Option<&Run> {
        self.runs.iter().find(|earlier| {
            self.submits.len() == 1
                || earlier.submitter.is_some() && earlier.submitter == run.submitter
        })
    }

    /// Returns the time of the first receipt.
    pub(super) fn confirmed(&self) -> Option<Duration> {
        self.submits
            .iter()
            .filter_map(|submit| Some(submit.receipt?.at))
            .min()
    }

    /// Returns whether this job was confirmed before the other was submitted.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.confirmed().is_some_and(|at| at < other.submits[0].at)
    }

    pub(super) fn may_be_withdrawn(&self) -> bool {
        self.is_cancel_requested || self.is_delete_requested()
    }

    /// Returns whether both jobs have the same serial key.
    pub(super) fn shares_key(&self, other: &Self) -> bool {
        self.plan.serial.is_some()
            && self.plan.serial == other.plan.serial
            && self.plan.topic == other.plan.topic
    }

    /// Returns whether any store was lost since the job was submitted.
    pub(super) fn has_lost_store(&self, faults: &Faults, truth: &GroundTruth) -> bool {
        faults.has_lost_store(self.submits[0].at, truth)
    }

    /// Returns whether a receipt has promised a copy that still exists.
    pub(super) fn has_survived(&self, faults: &Faults, truth: &GroundTruth) -> bool {
        let since = self.submits[0].at;
        let too_little = if self.may_have_ended() {
            Saved::Unfinished
        } else {
            Saved::Nothing
        };
        let is_handed_on = faults.stores_lost(since, too_little, truth).is_empty();
        let lost = faults.stores_lost(since, Saved::All, truth);
        let disks = lost.iter().filter(|host| faults.has_disk(**host)).count();
        self.submits.iter().any(|submit| {
            submit.receipt.is_some_and(|receipt| {
                let has_first_holder = disks < receipt.copies_on_disk
                    || !receipt.is_duplicate && !lost.contains(&submit.host);
                is_handed_on
                    || lost.len() < receipt.copies
                    || has_first_holder && !faults.has_had_hand_over()
            })
        })
    }

    /// Returns when the job was deleted, unless a lost store, a retry or its key may have brought it back.
    pub(super) fn gone_since(&self, faults: &Faults, truth: &GroundTruth) -> Option<Duration> {
        self.deleted
            .filter(|at| !self.is_retry_requested && !faults.may_lose_tombstone(*at))
            .filter(|_| !self.has_lost_store(faults, truth) && !self.may_have_twin(faults, truth))
    }

    /// Returns whether the job's delay has certainly not passed. A retry starts a job at once.
    pub(super) fn is_early(&self, faults: &Faults, now: Duration) -> bool {
        now + faults.clock_error() < self.submits[0].at + self.delay() && !self.may_have_restarted()
    }

    fn delay(&self) -> Duration {
        Duration::from_millis(self.plan.after_ms)
    }

    /// Returns whether a cancellation and a retry may have overtaken a run.
    pub(super) fn may_have_restarted(&self) -> bool {
        self.is_cancel_requested && self.is_retry_requested
    }

    /// Returns whether a fault may have kept a run or its answer from the job's owner.
    pub(super) fn may_repeat(&self, run: &Run, faults: &Faults, truth: &GroundTruth) -> bool {
        let answered = run.act.and(run.ended);
        let is_hidden = faults.may_hide(run.began);
        self.may_have_restarted()
            || self.may_have_twin(faults, truth)
            || answered.is_some_and(|at| faults.may_lose_answer(run.host, at))
            || run.moves.as_ref().map_or(is_hidden, |moves| {
                is_hidden && !self.is_always_known(run, faults)
|| moves.may_be_late(self.wait_for_agent(), faults, truth.at)
// The agent hears late of a missed deadline, and only a serial job waits for that.
|| self.plan.deadline_ms.is_some() && self.plan.serial.is_none()
            })
    }

    /// Describes the first earlier run that forbids running the job now with this attempt number.
    /// Only the runs that match `counts` are considered.
    pub(super) fn find_repetition(
        &self,
        attempt: u32,
        faults: &Faults,
        truth: &GroundTruth,
        counts: impl Fn(&Run) -> bool,
    ) -> Option<String> {
        let mut failures = 0;
        for run in self.runs.iter().filter(|run| counts(run)) {
            let ended = run.ended.unwrap_or(truth.at);
            let act = run.act;
            // A node that sends its workers away gives their dropped jobs back.
            let is_blamed =
                act == Some(Act::Drop) && !faults.has_begun_to_leave(run.host, run.began);
            failures += usize::from(act == Some(Act::Fail) || is_blamed);
            let has_failed = act == Some(Act::Reject) || failures >= self.plan.attempts;
            let problem = match act {
                _ if run.ended.is_none() => "still has it",
                Some(Act::Finish) => "has finished it",
                Some(Act::Postpone) if truth.at + faults.clock_error() < ended + POSTPONEMENT => {
                    "has postponed it"
                }
                _ if run.attempt >= attempt => "had no smaller attempt number",
                _ if has_failed && !self.is_retry_requested => "has failed it for good",
                _ => continue,
            };
            return Some(format!("run {} on host {} {problem}", run.number, run.host));
        }
        None
    }

    /// Returns whether a node may refuse to resume a run that its owner still waits for. The only copy that it
    /// reaches may be older than the run.
    pub(super) fn may_refuse(&self, run: &Run, faults: &Faults, now: Duration) -> bool {
        let may_lag = !faults.has_settled(run.began..now) && !self.is_always_known(run, faults);
        run.moves.as_ref().is_some_and(|moves| moves.has_lost_key)
            || self.may_be_withdrawn()
            || self.plan.deadline_ms.is_some()
            || may_lag && !faults.was_calm(run.began..now)
    }

    pub(super) fn is_always_known(&self, run: &Run, faults: &Faults) -> bool {
        let copies = self.submits[0].receipt.map_or(1, |receipt| receipt.copies);
        faults.is_always_known(run.began, copies)
    }

    fn wait_for_agent(&self) -> Duration {
        wait_for_agent(self.plan.serial.is_some())
    }

    /// Returns until when the job, or its serial key, may wait for an agent to resume it.
    pub(super) fn suspended_until(&self, faults: &Faults) -> Duration {
        let moves = self.runs.iter().filter_map(|run| run.moves.as_ref());
        let left = moves.filter_map(|moves| moves.noticed);
        // A fault may have lost an offer or an answer, or given the job a new owner that restarts
        // the wait.
        let recovered = faults.last_recovery().filter(|recovered| {
            let is_unaffected = |run: &Run| {
                let is_over = matches!(run.act, Some(Act::Finish))
                    && run
                        .ended
                        .is_some_and(|at| faults.has_settled(at..*recovered));
                is_over || *recovered + SETTLE < run.began
            };
            self.may_be_resumed
                && self.submits[0].at <= *recovered
                && !self.runs.iter().any(is_unaffected)
        });
        // An owner begins to wait only once the worker's node has answered it again, and the heir of a removed node
        // only when it takes over.
        let delay = faults.wait_for_removed().max(SETTLE);
        let restarted = recovered.map(|at| (at + delay).max(faults.turns_wait_until()));
        left.chain(restarted)
            .max()
            .map_or(Duration::ZERO, |since| since + self.wait_for_agent())
    }

    /// Returns the time since which the job has certainly been ready for a worker.
    pub(super) fn ready_since(&self, faults: &Faults) -> Option<Duration> {
        self.confirmed().filter(|_| !self.may_have_ended())?;
        self.idle_since(faults)
    }

    /// Returns the time since which the job has been either ready for a worker or over.
    pub(super) fn idle_since(&self, faults: &Faults) -> Option<Duration> {
        let at_most = |wait: Duration| wait + faults.clock_error() * u32::from(!wait.is_zero());
        let receipts = self.submits.iter().filter_map(|submit| submit.receipt);
        let confirmed = receipts.map(|receipt| receipt.at).max();
        let backoff = Duration::from_millis(self.plan.backoff_ms << self.runs.len().min(6));
        let due = confirmed.unwrap_or(self.submits[0].at) + at_most(self.delay());
        let turn = faults.turns_wait_until() * u32::from(self.plan.serial.is_some());
        let due = due.max(turn).max(self.suspended_until(faults));
        self.runs.iter().try_fold(due, |due, run| {
            let wait = match run.act {
                Some(Act::Postpone) => POSTPONEMENT.max(backoff),
                _ => backoff,
            };
            Some(due.max(run.ended? + at_most(wait)))
        })
    }

    /// On a full disk, ended jobs make room for new ones.
    fn may_be_forgotten(&self, faults: &Faults) -> bool {
        (self.is_kept_briefly || faults.was_disk_full_since(self.submits[0].at))
            && self.may_have_ended()
    }

    /// Returns whether a worker has ended without an answer, so that the job may have to run alone.
    pub(super) fn may_run_alone(&self) -> bool {
        self.runs
            .iter()
            .any(|run| run.has_failed && run.act != Some(Act::Fail))
    }

    pub(super) fn may_have_ended(&self) -> bool {
        self.is_cancel_requested
            || self.is_delete_requested()
            || self.plan.ttl_ms.is_some()
            || self.may_have_failed()
            || self.runs.iter().any(|run| run.act == Some(Act::Finish))
    }

    fn may_have_failed(&self) -> bool {
        let failures = self.runs.iter().filter(|run| run.has_failed).count();
        failures >= self.plan.attempts || self.runs.iter().any(|run| run.act == Some(Act::Reject))
    }

    /// Checks the final descriptions.
    pub(super) fn check_end(
        &self,
        faults: &Faults,
        truth: &GroundTruth,
        tally: &Tally,
    ) -> Result<(), String> {
        let may_have_twin = self.may_have_twin(faults, truth);
        let is_key_reused = self.is_key_reused(faults) && !self.has_lost_store(faults, truth);
        let may_be_gone = self.is_delete_requested() && !is_key_reused
            || self.may_be_forgotten(faults)
            || !self.has_survived(faults, truth);
        tally.add_if(!may_be_gone, "job owed its survival");
        tally.add_if(
            !may_be_gone && self.has_lost_store(faults, truth),
            "job owed its survival after a lost store",
        );
        tally.add_if(
            !may_be_gone && is_key_reused,
            "job owed its survival with a reused key",
        );
        tally.add_if(
            self.gone_since(faults, truth).is_some(),
            "job owed its deletion",
        );
        for (host, answer) in &self.descriptions {
            let (first_host, first) = &self.descriptions[0];
            if answer != first && !may_have_twin {
                return Err(format!(
                    "is {first:?} on host {first_host}, but {answer:?} on host {host}"
                ));
            }
            let is_right = match answer {
                Ok(description) => self.may_end_as(description, faults, truth),
                Err(code) => code == "unknown" && may_be_gone,
            };
            if !is_right {
                return Err(format!("ends as {answer:?} on host {host}"));
            }
        }
        Ok(())
    }

    fn may_end_as(&self, end: &Description, faults: &Faults, truth: &GroundTruth) -> bool {
        // If a job was deleted and its key was used again, the runs of the deleted job do not count.
        let is_outdated = |run: &Run| {
            self.deleted > Some(run.began)
                && self.is_key_reused(faults)
                && !self.has_lost_store(faults, truth)
        };
        let is_result = |run: &Run| {
            Some(run.number) == end.result && run.act == Some(Act::Finish) && !is_outdated(run)
        };
        let must_be_cancelled = self.cancelled.is_some()
            && !self.is_retry_requested
            && !self.has_lost_store(faults, truth)
            && !self.may_have_twin(faults, truth);
        // A job counts as submitted after an earlier one with its key or serial key, whose node's clock may be ahead.
        let has_predecessor = self.plan.serial.is_some() || self.is_delete_requested();
        let lead = faults.clock_skew * u32::from(has_predecessor);
        let took = Duration::from_millis(end.took_ms) + lead + faults.clock_error();
        let has_waited = |ttl_ms| {
            self.is_retry_requested || took >= self.delay() + Duration::from_millis(ttl_ms)
        };
        // An attempt fails without a run if it was offered on a half-open connection, or just before
        // the worker froze. If two jobs had the same key, the recorded runs may belong to the other job.
        let may_miss_deadline_unseen = (self.may_be_resumed || faults.has_had_freeze)
            && self.plan.deadline_ms.is_some()
            && end.attempt as usize >= self.plan.attempts
            && (end.attempt as usize > self.runs.len() || self.may_have_twin(faults, truth));
        match end.state {
            _ if self.gone_since(faults, truth).is_some() => false,
            JobState::Waiting | JobState::Running => false,
            JobState::Done => self.runs.iter().any(is_result),
            JobState::Cancelled => self.is_cancel_requested,
            JobState::Failed => {
                !must_be_cancelled && (self.may_have_failed() || may_miss_deadline_unseen)
            }
            JobState::Expired => !must_be_cancelled && self.plan.ttl_ms.is_some_and(has_waited),
        }
    }
}
