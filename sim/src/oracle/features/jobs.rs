mod faults;
mod hand_overs;
mod history;
mod moves;
mod schedules;
mod serial;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings::jobs::JobId;
use tidings::monitoring::Stats;
use tidings::{Pattern, ResumeKey};

use self::faults::{Faults, SETTLE};
use self::hand_overs::HandOvers;
use self::history::{History, Receipt, Run, Submit};
use self::moves::{Moves, Request};
use self::schedules::Schedules;
use self::serial::Serial;
use self::worker::Worker;
use crate::journal::job_event::{Change, JobEvent, Stop};
use crate::journal::{GroundTruth, Oracle, Tally, TraceEvent};
use crate::plan::event::PlanEvent;
use crate::plan::job_event::Act;
use crate::plan::{self, Plan};

/// Jobs are not lost, and do not wait without a reason. They run again only after a fault, and never without a warning.
///
/// `sim/README.md` lists the rules, and the faults that excuse a breach of each.
#[derive(Debug)]
pub struct Jobs {
    faults: Faults,
    hand_overs: HandOvers,
    schedules: Schedules,
    serial: Serial,
    jobs: BTreeMap<u32, History>,
    workers: BTreeMap<u64, Worker>,
    /// The job of each run.
    runs: BTreeMap<u64, u32>,
    /// Whether all workers so far have been one agent with one slot, which restarted with its host.
    has_one_slot: bool,
    /// By submitter, the last of its jobs that has had its first run.
    last_begun: BTreeMap<u64, u32>,
    /// A node whose certificate has expired cannot vouch for a sender.
    may_lose_senders: bool,
    keeps_jobs_briefly: bool,
    /// The patterns of the plan's workers that resume their jobs.
    resumed_patterns: Vec<Pattern>,
    tally: Tally,
}

impl Oracle for Jobs {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        let hand_overs = self
            .hand_overs
            .check(event, &self.faults, truth, &self.tally);
        self.faults.observe(event, truth);
        self.serial.observe(&self.faults, truth);
        let schedules = self
            .schedules
            .check(event, &self.faults, truth, &self.tally);
        hand_overs
            .and(schedules)
            .map_err(|problem| format!("jobs: {problem}"))?;
        match *event {
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                let workers = self.workers.iter_mut();
                let here = workers.filter(|(_, worker)| worker.host == host);
                let here = here.map(|(number, worker)| {
                    worker.has_host_ended = true;
                    *number
                });
                // The attempts that are lost in a crash do not count as failures.
                let is_failure = matches!(event, TraceEvent::Leaving { .. });
                for worker in here.collect::<Vec<_>>() {
                    match self.workers[&worker].resumes {
                        true => self.close_worker(worker),
                        false => self.end_worker(worker, is_failure, truth.at),
                    }
                }
                Ok(())
            }
            TraceEvent::Job { ref event } => self
                .check_job_event(event, truth)
                .map_err(|problem| format!("jobs: {problem}")),
            _ => Ok(()),
        }
    }

    /// Checks that nothing is overdue. The counters only serve as a regular occasion.
    fn check_counters(
        &mut self,
        host: usize,
        _: &Stats,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let is_first = truth.running().all(|(other, _)| host <= other);
        let Some(calm_since) = self.faults.calm_since().filter(|_| is_first) else {
            return Ok(());
        };
        let calm_since = calm_since + self.faults.wait_for_removed();
        let is_overdue = |since: Duration| since.max(calm_since + SETTLE) + SETTLE <= truth.at;
        let may_wait_alone = |job| {
            self.workers
                .values()
                .any(|worker| worker.may_be_reserved_for(job))
        };
        for (number, job) in &self.jobs {
            let topic = plan::topic(&job.plan.topic);
            let is_idle = |(_, worker): &(&u64, &Worker)| {
                worker.idle_since.is_some_and(is_overdue)
                    && worker.pattern.matches(&topic)
                    && !self
                        .jobs
                        .values()
                        .any(|other| worker.may_be_reserved_for(other))
            };
            if job.ready_since(&self.faults).is_some_and(is_overdue)
                && job.has_survived(&self.faults, truth)
                && !may_wait_alone(job)
                && self
                    .jobs
                    .values()
                    .filter(|other| other.shares_key(job))
                    .all(|other| {
                        other.idle_since(&self.faults).is_some_and(is_overdue)
                            && !may_wait_alone(other)
                    })
                && let Some((worker, _)) = self.workers.iter().find(is_idle)
            {
                return Err(format!(
                    "jobs: job {number} waits, although worker {worker} has a free slot"
                ));
            }
            let is_unanswered = |run: &&Run| {
                let request = run.moves.as_ref().and_then(|moves| moves.request);
                run.ended.is_none() && request.is_some_and(|request| is_overdue(request.at))
            };
            if let Some(run) = job.runs.iter().find(is_unanswered)
                && job.has_survived(&self.faults, truth)
                && !job.may_have_ended()
            {
                return Err(format!("jobs: run {} waits to be resumed", run.number));
            }
            let cancelled = job.cancelled.filter(|_| !job.is_retry_requested);
            if cancelled
                .or(job.gone_since(&self.faults, truth))
                .is_some_and(is_overdue)
                && !job.has_lost_store(&self.faults, truth)
                && !job.may_have_twin(&self.faults, truth)
                && let Some(run) = job.runs.iter().find(|run| run.ended.is_none())
                && run
                    .moves
                    .as_ref()
                    .is_none_or(|moves| moves.attached_since().is_some_and(is_overdue))
            {
                return Err(format!(
                    "jobs: job {number} is cancelled or deleted, but run {} goes on",
                    run.number
                ));
            }
        }
        self.schedules.check_pace(calm_since, &self.faults, truth)
    }

    fn tally(&self) -> Option<&Tally> {
        Some(&self.tally)
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        self.jobs.iter().try_for_each(|(number, job)| {
            let checked = job.check_end(&self.faults, truth, &self.tally);
            checked.map_err(|problem| format!("jobs: job {number} {problem}"))
        })
    }
}

impl Jobs {
    /// Creates the oracle for the hold and the disks of a plan.
    pub fn new(plan: &Plan) -> Self {
        let resuming = plan.event.iter().filter_map(|timed| match &timed.event {
            PlanEvent::Work(worker) if worker.resumes() => Some(plan::pattern(&worker.pattern)),
            _ => None,
        });
        Self {
            faults: Faults::new(plan),
            hand_overs: HandOvers::new(plan),
            schedules: Schedules::default(),
            serial: Serial::default(),
            jobs: BTreeMap::new(),
            workers: BTreeMap::new(),
            runs: BTreeMap::new(),
            has_one_slot: true,
            last_begun: BTreeMap::new(),
            may_lose_senders: !plan.expiring.is_empty(),
            keeps_jobs_briefly: plan.done_kept_s.is_some()
                || plan.jobs_max < Plan::default().jobs_max,
            resumed_patterns: resuming.collect(),
            tally: Tally::default(),
        }
    }

    fn check_job_event(&mut self, event: &JobEvent, truth: &GroundTruth) -> Result<(), String> {
        let now = truth.at;
        match *event {
            JobEvent::Submitted {
                submitter,
                ref submission,
            } => {
                let topic = plan::topic(&submission.topic);
                let mut patterns = self.resumed_patterns.iter();
                let may_be_resumed = patterns.any(|pattern| pattern.matches(&topic));
                for job in submission.job..submission.job + submission.times {
                    let history = self.jobs.entry(job);
                    let history = history.or_insert_with(|| {
                        History::new(submission, self.keeps_jobs_briefly, may_be_resumed)
                    });
                    history.submits.push(Submit {
                        submitter,
                        host: submission.host,
                        at: now,
                        node_started: self.faults.starts[&submission.host],
                        receipt: None,
                    });
                }
            }
            JobEvent::Confirmed {
                submitter,
                job,
                id,
                copies: (copies, copies_on_disk),
                is_duplicate,
            } => {
                self.check_id(job, id)?;
                let receipt = Receipt {
                    at: now,
                    copies,
                    copies_on_disk,
                    is_duplicate,
                };
                return self.check_receipt(job, submitter, receipt, truth);
            }
            JobEvent::Refused {
                job,
                submitter,
                ref code,
            } => {
                let mut submits = self.jobs[&job].submits.iter();
                let submitted = submits
                    .find(|submit| submit.submitter == submitter)
                    .map_or(now, |submit| submit.at);
                let is_of_disk = ["full", "unavailable"].contains(&code.as_str());
                if code != "ended" && !(is_of_disk && self.faults.was_disk_full_since(submitted)) {
                    return Err(format!("job {job} is refused with the code {code}"));
                }
            }
            JobEvent::WorkerStarted { worker, ref plan } => {
                let is_earlier_run =
                    |other: &Worker| other.host == plan.host && other.has_host_ended;
                self.has_one_slot &=
                    plan.slots == 1 && !plan.resumes() && self.workers.values().all(is_earlier_run);
                let state = Worker {
                    host: plan.host,
                    pattern: plan::pattern(&plan.pattern),
                    slots: plan.slots,
                    runs: BTreeSet::new(),
                    idle_since: Some(now),
                    has_ended: false,
                    has_host_ended: false,
                    resumes: plan.resumes(),
                };
                self.workers.insert(worker, state);
            }
            JobEvent::WorkerEnded { worker } => self.end_worker(worker, true, now),
            JobEvent::WorkerMoved {
                worker,
                half_open_ms,
            } => {
                self.close_worker(worker);
                for run in std::mem::take(&mut self.worker(worker).runs) {
                    self.moves(run)
                        .leave(now, Duration::from_millis(half_open_ms));
                    let job = &self.jobs[&self.runs[&run]];
                    let has_deadline = job.plan.deadline_ms.is_some();
                    self.run(run).has_failed |= has_deadline;
                }
            }
            JobEvent::Resuming {
                run,
                worker,
                has_key,
            } => {
                self.moves(run).request = Some(Request { at: now, has_key });
                let host = self.workers[&worker].host;
                self.run(run).worker = worker;
                self.run(run).host = host;
                self.take_slot(worker, run);
            }
            JobEvent::Resumed { run } => return self.check_resumed(run, now),
            JobEvent::NotResumed { run } => {
                let request = self.moves(run).request.take();
                if request.is_some_and(|request| !request.has_key) {
                    self.moves(run).has_lost_key = true;
                    self.tally.add("job refused to another key");
                }
                self.free_slot(run, now);
            }
            JobEvent::GaveBack { run } => {
                self.tally.add("job given back");
                self.free_slot(run, now);
            }
            JobEvent::Began {
                run,
                worker,
                job,
                id,
                attempt,
                is_redelivered,
                sender,
            } => {
                self.check_id(job, id)?;
                let run = Run {
                    number: run,
                    worker,
                    host: self.workers[&worker].host,
                    attempt,
                    is_redelivered,
                    submitter: sender.map(|(_, submitter)| submitter),
                    began: now,
                    ended: None,
                    is_stopping: false,
                    act: None,
                    has_failed: false,
                    moves: self.workers[&worker].resumes.then(Moves::default),
                };
                let checked = self.check_run(job, &run, sender, truth);
                self.add_run(job, run);
                return checked.map_err(|problem| {
                    format!("worker {worker} gets attempt {attempt} of job {job}, but {problem}")
                });
            }
            JobEvent::Stopped {
                run,
                reason,
                silent_ms,
            } => return self.check_stop(run, reason, silent_ms, truth),
            JobEvent::Ended { run: number, act } => {
                let worker = self.run(number).worker;
                let Worker {
                    resumes, has_ended, ..
                } = self.workers[&worker];
                let has_failed = matches!(act, Some(Act::Fail | Act::Drop));
                // On a node that is leaving, a dropped job may count as given back.
                let act = act.filter(|act| !(*act == Act::Drop && resumes && has_ended));
                let run = self.run(number);
                run.ended.get_or_insert(now);
                run.is_stopping = false;
                run.act = act;
                run.has_failed |= has_failed;
                // The resumption of a stopped run keeps its slot until the job is given back.
                if run
                    .moves
                    .as_ref()
                    .is_none_or(|moves| moves.request.is_none())
                {
                    self.free_slot(number, now);
                }
            }
            JobEvent::Changing { job, change } => match change {
                Change::Cancel => self.job(job).is_cancel_requested = true,
                Change::Retry => self.job(job).is_retry_requested = true,
                Change::Delete => self.job(job).delete_requests += 1,
            },
            JobEvent::Changed { job, change } => match change {
                Change::Cancel => _ = self.job(job).cancelled.get_or_insert(now),
                Change::Delete => _ = self.job(job).deleted.get_or_insert(now),
                Change::Retry => {}
            },
            JobEvent::Described {
                host,
                job,
                ref answer,
            } => self.job(job).descriptions.push((host, answer.clone())),
            _ => {}
        }
        Ok(())
    }

    fn check_id(&mut self, job: u32, id: JobId) -> Result<(), String> {
        match *self.job(job).id.get_or_insert(id) {
            known if known == id => Ok(()),
            known => Err(format!("job {job} has the two ids {known} and {id}")),
        }
    }

    fn check_receipt(
        &mut self,
        number: u32,
        submitter: u64,
        receipt: Receipt,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let mut submits = self.job(number).submits.iter_mut();
        let submit = submits.find(|submit| submit.submitter == submitter);
        let submit = submit.expect("a receipt follows its submission");
        submit.receipt = Some(receipt);
        let submitted = submit.at;
        let owner = submit.host;
        let job = &self.jobs[&number];
        let receipts = job.submits.iter().filter_map(|submit| submit.receipt);
        let new = receipts.filter(|receipt| !receipt.is_duplicate).count();
        if new > 1 && !job.may_have_twin(&self.faults, truth) {
            return Err(format!("the key of job {number} has given two jobs"));
        }
        if receipt.is_duplicate && job.submits.len() == 1 {
            return Err(format!("job {number} is new, but its key counts as known"));
        }
        let may_lack_copy = receipt.is_duplicate
            || job.is_delete_requested()
            || truth.run(owner).is_none()
            || !(0..truth.hosts.len()).any(|host| {
                host != owner
                    && self.faults.is_staying(host, truth)
                    && self.faults.starts[&host] < submitted
            })
            || self.faults.was_disk_full_since(submitted)
            || !self
                .faults
                .was_calm(submitted.saturating_sub(SETTLE)..truth.at);
        self.tally.add_if(
            job.plan.copies > 1 && !may_lack_copy,
            "job owed its second copy",
        );
        self.tally.add_if(
            job.submits.len() > 1 && !job.may_have_twin(&self.faults, truth),
            "job owed one job for its key",
        );
        if receipt.copies < job.plan.copies && !may_lack_copy {
            return Err(format!("job {number} is confirmed without its second copy"));
        }
        Ok(())
    }

    fn check_run(
        &mut self,
        number: u32,
        run: &Run,
        sender: Option<(usize, u64)>,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let job = &self.jobs[&number];
        let mut submits = job.submits.iter();
        let is_sender = submits.any(|submit| sender == Some((submit.host, submit.submitter)));
        if !(is_sender || sender.is_none() && self.may_lose_senders) {
            return Err(format!("its sender is {sender:?}"));
        }
        if job.is_early(&self.faults, truth.at) {
            return Err("it is not due".into());
        }
        let deleted = job.gone_since(&self.faults, truth);
        if deleted.is_some_and(|at| self.faults.has_settled(at..truth.at)) {
            return Err("it is deleted".into());
        }
        self.tally.add_if(
            job.plan.after_ms > 0 && !job.may_have_restarted(),
            "job owed its delay",
        );
        self.check_repetition(job, run, truth)?;
        self.serial
            .check_turn(number, &self.jobs, &self.faults, truth, &self.tally)?;
        let keeps_order = self.has_one_slot && !self.faults.has_had_outage();
        let is_first = job.runs.is_empty() && job.submits.len() == 1 && !job.is_retry_requested;
        // The copies of refused jobs may come back to their owner in any order.
        let may_be_refused =
            job.submits[0].receipt.is_none() && self.faults.was_disk_full_since(job.submits[0].at);
        let is_order_owed = keeps_order && !may_be_refused && is_first;
        self.tally.add_if(is_order_owed, "job owed its order");
        if is_order_owed
            && let Some(last) = self.last_begun.insert(job.submits[0].submitter, number)
            && last > number
        {
            return Err(format!(
                "it has had job {last} of the same submitter before"
            ));
        }
        let topic = plan::topic(&job.plan.topic);
        let worker = &self.workers[&run.worker];
        if !worker.pattern.matches(&topic) {
            return Err(format!("its pattern does not match {topic}"));
        }
        if worker.runs.len() >= worker.slots {
            return Err(format!("its {} slots are taken", worker.slots));
        }
        Ok(())
    }

    fn check_repetition(
        &self,
        job: &History,
        run: &Run,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        self.tally.add("job delivered");
        match job.earlier_run(run) {
            Some(earlier) if !run.is_redelivered => {
                return Err(format!(
                    "it comes without a warning of run {}",
                    earlier.number
                ));
            }
            Some(_) => self.tally.add("job owed its warning"),
            None => self
                .tally
                .add_if(run.is_redelivered, "job warned of without a cause"),
        }
        let is_known = |earlier: &Run| !job.may_repeat(earlier, &self.faults, truth);
        if let Some(repetition) = job.find_repetition(run.attempt, &self.faults, truth, is_known) {
            return Err(repetition);
        }
        let is_needless = job
            .find_repetition(u32::MAX, &self.faults, truth, |_| true)
            .is_some();
        self.tally.add_if(is_needless, "job repeated after a fault");
        Ok(())
    }

    fn add_run(&mut self, job: u32, run: Run) {
        self.take_slot(run.worker, run.number);
        self.runs.insert(run.number, job);
        self.job(job).runs.push(run);
    }

    fn take_slot(&mut self, worker: u64, run: u64) {
        let worker = self.worker(worker);
        worker.runs.insert(run);
        if worker.runs.len() >= worker.slots {
            worker.idle_since = None;
        }
    }

    fn free_slot(&mut self, run: u64, now: Duration) {
        let worker = self.run(run).worker;
        let worker = self.worker(worker);
        worker.runs.remove(&run);
        worker.idle_since.take_if(|_| worker.runs.is_empty());
        if !worker.has_ended && worker.runs.len() < worker.slots {
            worker.idle_since.get_or_insert(now);
        }
    }

    fn check_resumed(&mut self, number: u64, now: Duration) -> Result<(), String> {
        let request = self.moves(number).request;
        if request.is_none_or(|request| !request.has_key) {
            return Err(format!("run {number} is resumed with another key"));
        }
        self.moves(number).resume(now);
        self.tally.add("job resumed");
        let job = &self.jobs[&self.runs[&number]];
        let mut runs = job.runs.iter();
        if runs.any(|run| {
            run.number == number
                && !self.faults.was_calm(run.began..now)
                && job.is_always_known(run, &self.faults)
        }) {
            self.tally.add("job owed its resumption after a fault");
        }
        Ok(())
    }

    fn check_stop(
        &mut self,
        number: u64,
        reason: Stop,
        silent_ms: u64,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let run = self.run(number);
        run.is_stopping = run.ended.is_none();
        run.ended.get_or_insert(truth.at);
        run.has_failed |= matches!(reason, Stop::Deadline | Stop::Ended);
        let worker = run.worker;
        let job = &self.jobs[&self.runs[&number]];
        let has_reason = match reason {
            Stop::Cancelled => job.is_cancel_requested || job.is_delete_requested(),
            Stop::Deadline => job.plan.deadline_ms.is_some_and(|ms| silent_ms >= ms),
            Stop::Ended => self.workers[&worker].has_ended,
            Stop::GivenUp => true,
            Stop::Superseded | Stop::Refused => {
                let may_be_refused = |run: &Run| {
                    reason == Stop::Refused
                        && run.number == number
                        && job.may_refuse(run, &self.faults, truth.at)
                };
                let lacks_majority = |run: &Run| {
                    job.plan.serial.is_some()
                        && run.began + ResumeKey::OUTAGE_MAX <= truth.at
                        && !self
                            .faults
                            .was_calm(truth.at - ResumeKey::OUTAGE_MAX..truth.at)
                };
                job.runs.iter().any(|run| {
                    job.may_repeat(run, &self.faults, truth)
                        || may_be_refused(run)
                        || lacks_majority(run)
                })
            }
        };
        match has_reason {
            true => Ok(()),
            false => Err(format!(
                "run {number} is stopped as {reason:?} without a cause"
            )),
        }
    }

    fn close_worker(&mut self, number: u64) {
        let worker = self.worker(number);
        worker.has_ended = true;
        worker.idle_since = None;
    }

    fn end_worker(&mut self, number: u64, is_failure: bool, now: Duration) {
        self.close_worker(number);
        for run in self.workers[&number].runs.clone() {
            let run = self.run(run);
            run.has_failed |= is_failure && run.ended.is_none();
            run.is_stopping = false;
            run.ended.get_or_insert(now);
        }
    }

    fn job(&mut self, number: u32) -> &mut History {
        let job = self.jobs.get_mut(&number);
        job.expect("a job is submitted before anything else happens to it")
    }

    fn worker(&mut self, number: u64) -> &mut Worker {
        let worker = self.workers.get_mut(&number);
        worker.expect("a worker starts before anything else happens to it")
    }

    fn moves(&mut self, run: u64) -> &mut Moves {
        let moves = self.run(run).moves.as_mut();
        moves.expect("only the runs of agents that resume move")
    }

    fn run(&mut self, number: u64) -> &mut Run {
        let mut runs = self.job(self.runs[&number]).runs.iter_mut();
        let run = runs.find(|run| run.number == number);
        run.expect("a run begins before anything else happens to it")
    }
}
