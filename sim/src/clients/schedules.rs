//! Submitters of schedules, and the workers for their runs. They have a scope of their own, so they
//! do not meet the other workers.

use std::time::Duration;

use tidings::jobs::{BulkChange, Job, JobAction, JobOptions, JobState, Schedule};
use tidings::{Inbox, Message, Session, SessionOptions};
use tokio::time::timeout;

use crate::clients::jobs::JobClients;
use crate::journal::job_event::JobEvent;
use crate::plan;
use crate::plan::job_event::SchedulePlan;

const TOPIC: &str = "tick";
/// More than a plan needs, so that a lack of slots does not hide overlapping runs.
const SLOTS: usize = 8;

/// Creates or replaces a schedule.
pub(crate) fn submit(clients: &JobClients, plan: SchedulePlan) {
    let Some((session, _inbox)) = open(clients) else {
        return;
    };
    let version = clients.step();
    clients.record(JobEvent::Scheduling { version, plan });
    let times = Schedule::every(
        &plan.schedule.to_string(),
        Duration::from_millis(plan.every_ms),
    );
    let options = JobOptions {
        schedule: Some(times.expect("a plan's intervals were checked")),
        backoff: Duration::ZERO.try_into().expect("a job needs no backoff"),
        ..JobOptions::default()
    };
    let payload = serde_json::to_vec(&(version, plan)).expect("a plan is plain data");
    let receipt = session.submit(Message::new(plan::topic(TOPIC), payload), &options);
    let recorder = clients.clone();
    clients.tasks.spawn(async move {
        if let Ok(receipt) = receipt.await {
            recorder.record(JobEvent::Scheduled {
                schedule: plan.schedule,
                version,
                copies: receipt.copies,
                is_duplicate: receipt.is_duplicate,
            });
        }
    });
}

/// Works on the runs of all schedules, for as long as the node lives.
pub(crate) async fn work(clients: JobClients) {
    let Some((session, _inbox)) = open(&clients) else {
        return;
    };
    let Ok(mut jobs) = session.work(&plan::pattern(TOPIC), SLOTS) else {
        return;
    };
    while let Ok(job) = jobs.next().await {
        clients.tasks.spawn(run(clients.clone(), job));
    }
}

/// Deletes all schedules.
pub(crate) async fn delete_all(clients: JobClients) {
    let Some((session, _inbox)) = open(&clients) else {
        return;
    };
    let jobs = session.jobs();
    // A schedule whose owner is gone cannot be deleted before the takeover.
    let mut bulk = BulkChange::new(
        JobAction::Delete,
        plan::pattern(TOPIC),
        Some(JobState::Waiting),
    );
    bulk.keeps_schedules = false;
    let _ = jobs.change_many(bulk).await;
}

async fn run(clients: JobClients, job: Job) {
    let payload = serde_json::from_slice::<(u64, SchedulePlan)>(&job.message().payload);
    let Ok((version, plan)) = payload else {
        let text = format!("jobs: job {} has a payload that nobody scheduled", job.id());
        return clients.journal.record_violation(text);
    };
    let tick = clients.step();
    clients.record(JobEvent::TickBegan {
        tick,
        host: clients.host,
        schedule: plan.schedule,
        version,
        id: job.id(),
        is_redelivered: job.is_redelivered(),
    });
    let work = Duration::from_millis(plan.work_ms);
    let is_stopped = timeout(work, job.stopped()).await.is_ok();
    let is_done = !is_stopped && job.done("").is_ok();
    clients.record(JobEvent::TickEnded { tick, is_done });
}

fn open(clients: &JobClients) -> Option<(Session, Inbox)> {
    let options = SessionOptions {
        scope: "schedules".parse().expect("it is the name of a scope"),
        ..SessionOptions::default()
    };
    clients.node.session(options).ok()
}
