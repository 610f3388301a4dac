//! Applies the events of a plan that concern jobs and disks, and brings all jobs to their end.

use std::time::Duration;

use tidings::monitoring::Stats;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::clients::jobs::JobClients;
use crate::host::Host;
use crate::journal::TraceEvent;
use crate::journal::job_event::JobEvent;
use crate::plan::event::PlanEvent;
use crate::plan::job_event::WorkerPlan;
use crate::simulation::Simulation;

/// The longest wait for a commit in which to crash.
const COMMIT_WAIT: Duration = Duration::from_millis(300);
/// A host sends while its disk works, so frames from before a failed commit may still leave.
const SENDING: Duration = Duration::from_millis(2);
/// The time that all jobs have to end, besides the holds.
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
            (PlanEvent::Cancel { job, .. }, Some(clients)) => clients.change(*job, false),
            (PlanEvent::Retry { job, .. }, Some(clients)) => clients.change(*job, true),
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
        for (_, (plan, end)) in self.workers.planned.range((host, 0)..(host + 1, 0)) {
            clients.work(plan, end.clone());
        }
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
        let deadline = Instant::now() + Duration::from_secs_f64(self.env.plan.hold_s) + ENDING_MAX;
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
        let deadline = Instant::now() + ENDING_MAX * (1 + u32::from(has_streams));
        while (self.env.plan.has_jobs() || has_streams) && !self.has_failed() {
            let before = moved(&self.hosts);
            self.advance_until(Instant::now() + PAUSE).await;
            if moved(&self.hosts) == before {
                return;
            }
            if Instant::now() >= deadline {
                let text = "accounting: the nodes never stop sending each other frames";
                self.env.journal.record_violation(text.into());
            }
        }
    }

    fn job_clients(&self, host: usize) -> Option<JobClients> {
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
