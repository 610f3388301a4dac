//! Applies the events of a plan that concern jobs and disks, and brings all jobs to their end.

use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidings::ResumeKey;
use tidings::jobs::JobState;
use tidings::monitoring::Stats;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::clients::jobs::JobClients;
use crate::clients::resuming_worker::ResumingWorker;
use crate::clients::schedules;
use crate::host::Host;
use crate::journal::TraceEvent;
use crate::journal::job_event::{Change, JobEvent};
use crate::plan::event::PlanEvent;
use crate::plan::job_event::WorkerPlan;
use crate::plan::resuming::SERIAL_WAIT;
use crate::simulation::Simulation;
use crate::task_group::TaskGroup;

/// The longest wait for a commit in which to crash.
const COMMIT_WAIT: Duration = Duration::from_millis(300);
/// A host sends while its disk works, so frames from before a failed commit may still leave.
const SENDING: Duration = Duration::from_millis(2);
/// The time that all jobs have to end, besides the hold and the differences between clocks.
const ENDING_MAX: Duration = Duration::from_secs(20);
/// Longer than a frame takes in a quiet network, and than a slow disk takes to answer it.
const PAUSE: Duration = Duration::from_millis(500);

impl Simulation {
    /// Applies such an event. Clients on a frozen host do nothing.
    pub(super) fn apply_to_jobs(&mut self, event: &PlanEvent) {
        let Some(&host) = event.hosts().first() else {
            return;
        };
        match (event, self.job_clients(host)) {
            (PlanEvent::Submit(submission), Some(clients)) => clients.submit(submission),
            (PlanEvent::Cancel { job, .. }, Some(clients)) => clients.change(*job, Change::Cancel),
            (PlanEvent::Retry { job, .. }, Some(clients)) => clients.change(*job, Change::Retry),
            (PlanEvent::Delete { job, .. }, Some(clients)) => clients.change(*job, Change::Delete),
            (PlanEvent::Schedule(plan), Some(clients)) => schedules::submit(&clients, *plan),
            (PlanEvent::HandOver { .. }, Some(clients)) => clients
                .tasks
                .spawn(clients.clone().hand_over(self.env.plan.hand_over_time())),
            (PlanEvent::ExpectJobs { state, jobs, .. }, Some(clients)) => clients
                .tasks
                .spawn(expect_listed(clients.clone(), *state, *jobs)),
            (PlanEvent::StepClock { off_s, .. }, _) => {
                let off_s = self.env.plan.clock_off_s(host) + off_s;
                self.hosts[host].clock_off.store(off_s, Ordering::Relaxed);
            }
            (PlanEvent::Work(plan), _) if plan.resumes() => self.add_resuming_worker(plan),
            (PlanEvent::Work(plan), Some(clients)) => {
                let planned = self.workers.planned.entry((host, plan.worker));
                planned.or_insert_with(|| {
                    let end = CancellationToken::new();
                    clients.work(plan, end.clone());
                    (plan.clone(), end)
                });
            }
            (PlanEvent::EndWork { worker, .. }, _) => {
                if let Some((_, end)) = self.workers.planned.remove(&(host, *worker)) {
                    end.cancel();
                }
            }
            _ => self.apply_to_disk(host, event),
        }
    }

    fn add_resuming_worker(&mut self, plan: &WorkerPlan) {
        let Entry::Vacant(planned) = self.workers.planned.entry((plan.host, plan.worker)) else {
            return;
        };
        let (_, end) = planned.insert((plan.clone(), CancellationToken::new()));
        let worker = ResumingWorker {
            plan: plan.clone(),
            journal: self.env.journal.clone(),
            end: end.clone(),
            closing: self.workers.closing.clone(),
        };
        let dialer = self.dialer(plan.host, &plan.moves, &worker.closing);
        TaskGroup::new(plan.host).spawn(worker.run(dialer));
    }

    fn apply_to_disk(&self, host: usize, event: &PlanEvent) {
        let Some(disk) = &self.hosts[host].disk else {
            return;
        };
        let is_off = self.hosts[host].is_off();
        let event = match *event {
            PlanEvent::BackUpDisk { .. } => return disk.back_up(),
            PlanEvent::ReplaceDisk { from_backup, .. } if is_off => {
                disk.replace(from_backup);
                JobEvent::DiskReplaced { host, from_backup }
            }
            PlanEvent::FillDisk { totally, .. } => {
                disk.fill(totally);
                let is_full = true;
                JobEvent::DiskFull { host, is_full }
            }
            PlanEvent::HangDisk { .. } => {
                disk.hang();
                JobEvent::DiskHung { host }
            }
            PlanEvent::FreeDisk { .. } => {
                disk.free();
                let is_full = false;
                JobEvent::DiskFull { host, is_full }
            }
            _ => return,
        };
        self.record_for_jobs(event);
    }

    /// Records an event, unless the plan has no jobs.
    pub(super) fn record_for_jobs(&self, event: JobEvent) {
        if self.env.plan.has_jobs() {
            self.env.journal.record(TraceEvent::Job { event });
        }
    }

    /// Crashes a host after this many writes and syncs, or soon if it makes fewer.
    pub(super) async fn crash_in_commit(&mut self, host: usize, operations: u32) {
        let machine = &mut self.hosts[host];
        if let Some(disk) = machine.disk.as_ref().filter(|_| machine.active().is_some()) {
            let failed = timeout(COMMIT_WAIT, disk.fail_after(operations)).await;
            self.situations
                .add("crash within a commit", failed.is_ok().into());
            if failed.is_ok() {
                sleep(SENDING).await;
            }
        }
        machine.crash(&self.env);
    }

    /// Starts the clients of a node that has just started.
    pub(super) fn restore_job_clients(&self, host: usize) {
        let Some(clients) = self.job_clients(host).filter(|_| self.env.plan.has_jobs()) else {
            return;
        };
        clients.tasks.spawn(clients.clone().record_reach());
        if self.env.plan.has_schedules() {
            clients.tasks.spawn(schedules::work(clients.clone()));
        }
        for (_, (plan, end)) in self.workers.planned.range((host, 0)..(host + 1, 0)) {
            if !plan.resumes() {
                clients.work(plan, end.clone());
            }
        }
    }

    /// Waits for one more run of each schedule, and then deletes the schedules.
    pub(super) async fn finish_schedules(&mut self) {
        let journal = self.env.journal.clone();
        let before = journal.truth(|truth| truth.jobs.ticks.clone());
        let deadline = self.ending_deadline();
        for (schedule, ticks) in before {
            while journal.truth(|truth| truth.jobs.ticks[&schedule] == ticks)
                && Instant::now() < deadline
                && !self.has_failed()
            {
                self.advance_until(Instant::now() + PAUSE).await;
            }
        }
        if !self.env.plan.has_schedules() {
            return;
        }
        self.record_for_jobs(JobEvent::Unscheduling);
        self.delete_schedules().await;
    }

    async fn delete_schedules(&mut self) {
        // A partition may have left a schedule with several owners.
        for host in 0..self.hosts.len() {
            let Some(clients) = self.job_clients(host) else {
                continue;
            };
            let deleting = TaskTracker::new();
            clients
                .tasks
                .spawn(deleting.track_future(schedules::delete_all(clients.clone())));
            self.wait_for_tasks(&deleting).await;
        }
    }

    fn ending_deadline(&self) -> Instant {
        let plan = &self.env.plan;
        Instant::now() + plan.job_hold() + plan.clock_skew() + SERIAL_WAIT + ENDING_MAX
    }

    /// Lets all jobs end, and then lets every node describe each of them.
    pub(super) async fn finish_jobs(&mut self) {
        let running = (0..self.hosts.len()).filter_map(|host| self.job_clients(host));
        let running: Vec<_> = running.collect();
        let Some(first) = running.first().filter(|_| self.env.plan.has_jobs()) else {
            return;
        };
        self.workers.closing.cancel();
        let worker_for_all = WorkerPlan {
            host: first.host,
            pattern: ">".into(),
            slots: 16,
            ..WorkerPlan::default()
        };
        first.work(&worker_for_all, CancellationToken::new());
        let deadline = self.ending_deadline();
        while Instant::now() < deadline && !self.has_failed() {
            let asking = TaskTracker::new();
            let answers = running.iter().map(|clients| {
                let (sender, answer) = oneshot::channel();
                let listing = asking.track_future(clients.clone().have_all_ended());
                clients
                    .tasks
                    .spawn(async move { _ = sender.send(listing.await) });
                answer
            });
            let mut answers: Vec<_> = answers.collect();
            self.advance_until(Instant::now() + 2 * PAUSE).await;
            // On a slow link, further questions would pile up behind the open ones.
            self.wait_for_tasks(&asking).await;
            if answers
                .iter_mut()
                .all(|answer| answer.try_recv() == Ok(true))
            {
                break;
            }
        }
        self.wait_for_silence().await;
        let describing = TaskTracker::new();
        for (job, id) in self.env.journal.truth(|truth| truth.jobs.ids.clone()) {
            for clients in &running {
                let describe = describing.track_future(clients.clone().describe(job, id));
                clients.tasks.spawn(describe);
            }
        }
        self.wait_for_tasks(&describing).await;
    }

    async fn wait_for_tasks(&mut self, tasks: &TaskTracker) {
        while !tasks.is_empty() && !self.has_failed() {
            self.advance_until(Instant::now() + PAUSE).await;
        }
    }

    /// Waits until no frame is under way. Nodes copy jobs whenever a hold ends, a stream may still be
    /// written, and the final checks compare the frames that were sent with those that have arrived.
    pub(super) async fn wait_for_silence(&mut self) {
        let moved = |hosts: &[Host]| {
            let instances = hosts.iter().filter_map(Host::instance);
            let stats = instances.map(|instance| instance.node.stats());
            let frames = |stats: Stats| {
                stats.sent_remote + stats.transport.unwrap_or_default().frames_received
            };
            stats.map(frames).sum::<u64>()
        };
        let has_streams = self.env.journal.truth(|truth| !truth.streams.is_empty());
        // A node looks for the job of a worker that resumes, even if that job has been deleted.
        let search = ResumeKey::OUTAGE_MAX * u32::from(self.env.plan.has_resuming_workers());
        let deadline = Instant::now() + search + ENDING_MAX * (1 + u32::from(has_streams));
        let has_history = self.env.plan.history.is_some();
        let mut silent_since = Instant::now();
        while (self.env.plan.has_jobs() || has_streams || has_history) && !self.has_failed() {
            let before = moved(&self.hosts);
            self.advance_until(Instant::now() + PAUSE / 5).await;
            // Each node with a history asks its peers every few seconds, so a pause may begin at any moment.
            if moved(&self.hosts) != before {
                silent_since = Instant::now();
            } else if silent_since.elapsed() >= PAUSE {
                return;
            }
            // A twin has escaped the first deletion if it had no owner at that time.
            if self.env.journal.truth(|truth| truth.jobs.has_twin_schedule) {
                self.delete_schedules().await;
            }
            if Instant::now() >= deadline {
                let text = "accounting: the nodes never stop sending each other frames";
                self.env.journal.record_violation(text.into());
            }
        }
    }

    pub(super) fn job_clients(&self, host: usize) -> Option<JobClients> {
        let instance = self.hosts[host].active()?;
        Some(JobClients {
            node: instance.node.clone(),
            host,
            tasks: instance.tasks.clone(),
            journal: self.env.journal.clone(),
            closing: self.workers.closing.clone(),
        })
    }
}

/// Records a violation unless a node lists this number of jobs.
async fn expect_listed(clients: JobClients, state: Option<JobState>, expected: usize) {
    let listed = clients.count(state).await;
    if listed != Some(expected) {
        let host = clients.host;
        let text = format!("expectation: host {host} lists {listed:?} jobs, not {expected}");
        clients.journal.record_violation(text);
    }
}
