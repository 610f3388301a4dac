//! Schedules go on, run their latest version, and neither overlap nor double their runs.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings::jobs::JobId;

use super::faults::{Faults, SETTLE, Saved};
use crate::journal::job_event::JobEvent;
use crate::journal::{GroundTruth, Phase, Tally, TraceEvent};
use crate::plan::job_event::SchedulePlan;

#[derive(Debug, Default)]
pub(super) struct Schedules {
    schedules: BTreeMap<u32, Schedule>,
    quiet_since: Duration,
    are_deleted: bool,
}

#[derive(Debug, Default)]
struct Schedule {
    /// At least one, in the order of their submission.
    versions: Vec<Version>,
    ticks: Vec<Tick>,
    /// The time of the first tick of each job.
    starts: Vec<Duration>,
}

#[derive(Debug)]
struct Version {
    number: u64,
    plan: SchedulePlan,
    submitted: Duration,
    confirmed: Option<Duration>,
    copies: usize,
    is_duplicate: bool,
}

#[derive(Debug)]
struct Tick {
    number: u64,
    host: usize,
    id: JobId,
    began: Duration,
    ended: Option<Duration>,
    is_done: bool,
}

impl Schedules {
    pub(super) fn check(
        &mut self,
        event: &TraceEvent,
        faults: &Faults,
        truth: &GroundTruth,
        tally: &Tally,
    ) -> Result<(), String> {
        match *event {
            TraceEvent::Phase {
                phase: Phase::Quiet,
            } => self.quiet_since = truth.at,
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                for tick in self.ticks().filter(|tick| tick.host == host) {
                    tick.ended.get_or_insert(truth.at);
                }
            }
            TraceEvent::Job { ref event } => {
                return self.check_job_event(event, faults, truth, tally);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that each schedule has run lately, in a cluster that has been calm since this time.
    pub(super) fn check_pace(
        &self,
        calm_since: Duration,
        faults: &Faults,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        for (number, schedule) in self.schedules.iter().filter(|_| !self.are_deleted) {
            let versions = schedule.versions.iter();
            let cycles = versions
                .clone()
                .map(|version| version.plan.every_ms + version.plan.work_ms);
            let cycle = Duration::from_millis(cycles.max().unwrap_or_default());
            let changes = versions.clone().map(|version| version.submitted);
            let since = changes.fold(calm_since.max(schedule.last_tick()), Duration::max);
            // While the owner is absent, another holder sets the next time by its own clock.
            let mut replacements = versions.filter(|version| version.is_duplicate);
            let clock_error = match replacements.any(|one| one.was_disturbed(faults, truth)) {
                true => faults.clock_skew.max(faults.clock_error()),
                false => faults.clock_error(),
            };
            if since + cycle + 2 * SETTLE + clock_error < truth.at
                && schedule.has_survived(faults, truth)
            {
                return Err(format!("jobs: schedule {number} is overdue"));
            }
        }
        Ok(())
    }

    fn check_job_event(
        &mut self,
        event: &JobEvent,
        faults: &Faults,
        truth: &GroundTruth,
        tally: &Tally,
    ) -> Result<(), String> {
        match *event {
            JobEvent::Scheduling { version, plan } => {
                let schedule = self.schedules.entry(plan.schedule).or_default();
                schedule.versions.push(Version {
                    number: version,
                    plan,
                    submitted: truth.at,
                    confirmed: None,
                    copies: 0,
                    is_duplicate: false,
                });
            }
            JobEvent::Scheduled {
                schedule: number,
                version,
                copies,
                is_duplicate,
            } => {
                let schedule = self.schedules.entry(number).or_default();
                let version = schedule.version(version);
                version.confirmed = Some(truth.at);
                version.copies = copies;
                version.is_duplicate = is_duplicate;
                let is_new =
                    |version: &&Version| version.confirmed.is_some() && !version.is_duplicate;
                if schedule.versions.iter().filter(is_new).count() > 1
                    && !schedule.may_have_twin(faults, truth)
                {
                    return Err(format!("schedule {number} is created twice"));
                }
            }
            JobEvent::TickBegan {
                tick,
                host,
                schedule: number,
                version,
                id,
                is_redelivered,
            } => {
                let schedule = self.schedules.entry(number).or_default();
                let is_repeat = schedule.ticks.iter().any(|tick| tick.id == id);
                tally.add_if(
                    !schedule.may_have_twin(faults, truth),
                    "schedule owed its pace",
                );
                let mut problem = schedule.find_repetition(id, faults);
                if !is_repeat {
                    problem = problem.or(schedule.find_wrong_start(version, faults, truth));
                    schedule.starts.push(truth.at);
                }
                schedule.ticks.push(Tick {
                    number: tick,
                    host,
                    id,
                    began: truth.at,
                    ended: None,
                    is_done: false,
                });
                if is_repeat && !is_redelivered {
                    return Err(format!(
                        "a run of schedule {number} is repeated on host {host} without a warning"
                    ));
                }
                if let Some(problem) = problem.filter(|_| !schedule.may_have_twin(faults, truth)) {
                    return Err(format!(
                        "schedule {number} runs on host {host}, but {problem}"
                    ));
                }
            }
            JobEvent::TickEnded {
                tick: number,
                is_done,
            } => {
                let tick = self.ticks().find(|tick| tick.number == number);
                let tick = tick.expect("a tick begins before it ends");
                tick.ended.get_or_insert(truth.at);
                tick.is_done = is_done;
            }
            JobEvent::Unscheduling => {
                self.are_deleted = true;
                for (number, schedule) in &self.schedules {
                    if schedule.last_tick() < self.quiet_since
                        && schedule.has_survived(faults, truth)
                    {
                        return Err(format!("schedule {number} has stopped"));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn ticks(&mut self) -> impl Iterator<Item = &mut Tick> {
        self.schedules
            .values_mut()
            .flat_map(|schedule| &mut schedule.ticks)
    }
}

impl Version {
    /// Returns whether the submitter's node may have missed a holder of the schedule.
    fn was_disturbed(&self, faults: &Faults, truth: &GroundTruth) -> bool {
        faults.may_miss_key(self.submitted..self.confirmed.unwrap_or(truth.at))
    }
}

impl Schedule {
    /// Returns the earlier tick because of which this job must not run now.
    fn find_repetition(&self, id: JobId, faults: &Faults) -> Option<String> {
        self.ticks.iter().find_map(|tick| {
            let problem = match tick.ended {
                None => "still runs",
                Some(ended)
                    if tick.id == id
                        && tick.is_done
                        && !faults.may_lose_answer(tick.host, ended) =>
                {
                    "has finished the same job"
                }
                Some(_) => return None,
            };
            let is_known = !faults.may_hide(tick.began);
            is_known.then(|| format!("tick {} on host {} {problem}", tick.number, tick.host))
        })
    }

    /// Returns why a new job of this version must not start now.
    fn find_wrong_start(
        &mut self,
        version: u64,
        faults: &Faults,
        truth: &GroundTruth,
    ) -> Option<String> {
        let now = truth.at;
        let confirmed = self.version(version).confirmed.unwrap_or(now);
        // Holders that are apart order their versions by the clock, and each version takes a second.
        let precision = faults.clock_skew + Duration::from_secs(self.versions.len() as u64);
        let has_replaced = |later: &Version| {
            later.submitted > confirmed
                && later.confirmed.is_some_and(|at| {
                    let is_ordered = later.submitted > confirmed + precision
                        || faults.was_calm(confirmed..at)
                        || faults.has_settled(confirmed..later.submitted);
                    is_ordered && faults.has_settled(at..now) && !faults.may_hide(later.submitted)
                })
        };
        if self.versions.iter().any(has_replaced) {
            return Some(format!("its version {version} has been replaced"));
        }
        let intervals = self.versions.iter().map(|version| version.plan.every_ms);
        let interval = Duration::from_millis(intervals.min()?);
        let latest = now + faults.clock_error();
        let known = self.starts.iter().filter(|at| !faults.may_hide(**at));
        if latest < self.versions[0].submitted + interval * (known.clone().count() as u32 + 1) {
            return Some("it has had a run for each interval".into());
        }
        // A late run may be followed closely by a punctual one, but not by two.
        let is_burst = latest < *known.rev().nth(1)? + interval / 2;
        is_burst.then(|| "it has just run twice".into())
    }

    /// Returns whether the schedule may exist twice, because a node could not find its name, or because a backup has it.
    fn may_have_twin(&self, faults: &Faults, truth: &GroundTruth) -> bool {
        let mut new = self.versions.iter().filter(|version| !version.is_duplicate);
        let was_disturbed = |version: &Version| version.was_disturbed(faults, truth);
        faults.has_restored_since(self.versions[0].submitted)
            || new.clone().count() > 1
                && (new.any(was_disturbed)
                    || faults.has_lost_store(self.versions[0].submitted, truth))
    }

    /// Returns whether a receipt has promised a copy that still exists.
    fn has_survived(&self, faults: &Faults, truth: &GroundTruth) -> bool {
        let lost = |saved| {
            faults
                .stores_lost(self.versions[0].submitted, saved, truth)
                .len()
        };
        let mut confirmed = self
            .versions
            .iter()
            .filter(|version| version.confirmed.is_some());
        confirmed.any(|version| lost(Saved::Nothing) == 0 || lost(Saved::All) < version.copies)
    }

    fn last_tick(&self) -> Duration {
        self.ticks.last().map_or(Duration::ZERO, |tick| tick.began)
    }

    fn version(&mut self, number: u64) -> &mut Version {
        let version = self
            .versions
            .iter_mut()
            .find(|version| version.number == number);
        version.expect("a version is submitted before anything else happens to it")
    }
}
