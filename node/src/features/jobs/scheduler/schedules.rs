//! Recurring jobs. A schedule is a delayed job that never goes to a worker. When it is due, it creates
//! a run and delays itself again, in one commit. It is copied and taken over like any other job.
//!
//! Users can change a schedule on both sides of a partition, and the later change wins. A side without a
//! holder creates a [twin](twins), which the owners look for, because it would otherwise run for ever.

use std::ops::RangeInclusive;
use std::time::Duration;

use tracing::warn;

use super::clock::Time;
use super::ledger::{Change, Ledger};
use super::retention::limits::Limits;
use super::twins;
use crate::features::jobs::guard::ScheduledRun;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::options::Due;
use crate::features::jobs::placement::{Event, Knowledge};
use crate::features::jobs::protocol::NewJob;
use crate::features::jobs::record::{Content, Record, Task, shorten};
use crate::features::jobs::schedule::Schedule;
use crate::features::jobs::status::Status;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

pub(super) fn read(ledger: &Ledger<'_>, id: JobId) -> Result<Option<Schedule>> {
    Ok(ledger.tables.content(id)?.task().and_then(Task::schedule))
}

/// Lets a user's change outrank all that this holder knows of, and the earlier ones that it has missed.
pub(super) fn begin_round(time: Time, status: &mut Status) {
    let seconds = u32::try_from(time.earliest_ms / 1_000).unwrap_or(0);
    status.round = status.round.saturating_add(1).max(seconds);
}

/// Lets a schedule wait for its first time, which is not before `due`.
pub(super) fn start(time: Time, record: &mut Record, schedule: Option<Schedule>, due: Option<Due>) {
    let first = schedule.and_then(|schedule| {
        let start = match due.unwrap_or(Due::After(schedule.interval().unwrap_or_default())) {
            Due::After(delay) => delay.saturating_add(Duration::from_millis(time.latest_ms + 1)),
            Due::At(start) => start,
        };
        schedule
            .first_ms(start.as_millis() as u64, time.earliest_ms)
            .map(at)
    });
    record.status.error = None;
    wait(time, record, first);
}

fn wait(time: Time, record: &mut Record, due: Option<Due>) {
    if due.is_none() {
        return stop(time, record, "the schedule has no further time");
    }
    time.requeue(record, due);
    // Without a delay, it would go to a worker.
    record.status.delay_ms = record.status.delay_ms.max(1);
}

fn stop(time: Time, record: &mut Record, reason: &str) {
    warn!(job = %record.id, topic = %record.spec.topic, reason, "a schedule has stopped");
    time.enter(&mut record.status, JobState::Failed);
    record.status.error = Some(reason.into());
}

fn at(unix_ms: u64) -> Due {
    Due::At(Duration::from_millis(unix_ms))
}

/// Describes the next run of a schedule for the guard.
pub(super) fn next_run(
    ledger: &Ledger<'_>,
    Record { id, spec, .. }: &Record,
) -> Result<ScheduledRun> {
    let content = ledger.tables.content(*id)?;
    let sealed = spec.sender().zip(content.task());
    let trusted = sealed.filter(|(sender, task)| !ledger.sealer.is_revoked(&sender.node, task));
    Ok(ScheduledRun {
        sender: trusted.map(|(sender, _)| sender),
        scope: spec.scope.clone(),
        topic: spec.topic.clone(),
    })
}

/// Stops a schedule that the guard has refused.
pub(super) fn refuse(ledger: &mut Ledger<'_>, old: Row) -> Result<()> {
    let mut new = old.clone();
    stop(
        ledger.time,
        &mut new.record,
        "its submitter may no longer publish on the topic",
    );
    ledger.decide(Some(old), new)
}

/// Handles a schedule that is due.
pub(super) fn run(ledger: &mut Ledger<'_>, limits: &Limits, old: Row) -> Result<()> {
    let time = ledger.time;
    let mut new = old.clone();
    let record = &mut new.record;
    let due_ms = record.status.due_ms().unwrap_or_default();
    if record.status.changed_ms / TWIN_SEARCH_MS != time.earliest_ms / TWIN_SEARCH_MS {
        twins::seek(ledger, record);
    }
    // The schedule may have been replaced on another holder.
    cancel_outdated_run(ledger, record)?;
    match ledger.tables.last_run(record.id)? {
        // A run that no worker has taken stands for this time too, so its TTL begins again.
        Some(last) if last.is_queued() => {
            let mut renewed = last.clone();
            time.requeue(&mut renewed.record, None);
            ledger.decide(Some(last), renewed)?;
        }
        Some(last) if !last.record.status.state.has_ended() => {}
        Some(last) if has_served(&last.record, due_ms..=time.earliest_ms) => {}
        last => {
            // Ids grow even if the clock has stepped back.
            let after_ms = last.map_or(0, |last| last.record.id.run_ms() + 1);
            create_run(ledger, limits, record, due_ms.max(after_ms))?;
        }
    }
    let next_ms =
        read(ledger, record.id)?.and_then(|schedule| schedule.next_ms(due_ms, time.earliest_ms));
    wait(time, record, next_ms.map(at));
    ledger.decide(Some(old), new)
}

/// Whether an ended run was due or at work within this time, so that a further run would repeat it.
///
/// A due time can be out of date: an owner can go down between sending a run and sending the schedule's
/// next time, and a holder can replace the schedule while it is apart from the owner.
fn has_served(run: &Record, time_ms: RangeInclusive<u64>) -> bool {
    time_ms.contains(&run.id.run_ms())
        || run.status.attempt > 0 && time_ms.contains(&run.status.changed_ms)
}

/// Gives each new holder of a schedule its last run. If that holder takes over, it must know whether the
/// run has ended, and must give the next run a greater id.
pub(super) fn follow(ledger: &mut Ledger<'_>, change: &Change) -> Result<()> {
    let (Some(old), Some(new)) = (&change.old, &change.new) else {
        return Ok(());
    };
    if !new.is_owned || !new.record.id.is_schedule() {
        return Ok(());
    }
    for holder in &new.record.status.holders {
        if !old.record.status.holders.contains(holder)
            && ledger.peers.is_staying(holder)
            && let Some(run) = ledger.tables.last_run(new.record.id)?
            && !run.record.status.holders.contains(holder)
        {
            ledger.reconcile(run, Event::Share(holder))?;
        }
    }
    Ok(())
}

fn create_run(
    ledger: &mut Ledger<'_>,
    limits: &Limits,
    schedule: &mut Record,
    unix_ms: u64,
) -> Result<()> {
    let id = schedule.id.run_at(unix_ms);
    if ledger.tables.row(id)?.is_some() {
        return Ok(());
    }
    let content = ledger.tables.content(schedule.id)?;
    if let Some(refusal) = limits.make_room(ledger, Row::bytes_with(schedule, content.bytes()))? {
        ledger.stats.refused += 1;
        schedule.status.error = Some(shorten(&format!("a run was left out: {refusal}")));
        return Ok(());
    }
    ledger.stats.submitted += 1;
    schedule.status.error = None;
    schedule.status.attempt = schedule.status.attempt.saturating_add(1);
    let mut status = Status::new(ledger.me.clone(), unix_ms.saturating_mul(1_000));
    // Whichever holder takes over the schedule must know whether its last run has ended.
    status.holders.clone_from(&schedule.status.holders);
    status
        .holders
        .retain(|holder| !ledger.presence(holder).is_gone());
    let mut run = Row::new(
        Record {
            id,
            spec: schedule.spec.clone(),
            status,
        },
        true,
    );
    ledger.time.requeue(&mut run.record, None);
    ledger.tables.write_content(&mut run, content)?;
    ledger.decide(None, run)
}

/// Replaces a schedule. Like a retry, this outranks the owner's changes, so any holder can do it.
pub(super) fn replace(
    ledger: &mut Ledger<'_>,
    limits: &Limits,
    old: Row,
    job: NewJob,
) -> Result<()> {
    let mut new = old.clone();
    let record = &mut new.record;
    record.spec = job.spec;
    begin_round(ledger.time, &mut record.status);
    let schedule = job.task.schedule();
    // A program may submit its schedules at every start, so a delay counts only with new times.
    let has_start = matches!(job.due, Some(Due::At(_)));
    if has_start || record.status.state.has_ended() || schedule != read(ledger, record.id)? {
        start(ledger.time, record, schedule, job.due);
    }
    ledger
        .tables
        .write_content(&mut new, Content::Task(job.task))?;
    if new.is_owned
        && let Some(run) = cancel_outdated_run(ledger, &new.record)?
    {
        create_run(ledger, limits, &mut new.record, run.run_ms() + 1)?;
    }
    ledger.decide(Some(old), new)
}

/// Cancels the last run if no worker has had it and it differs from its schedule. Returns its id.
fn cancel_outdated_run(ledger: &mut Ledger<'_>, schedule: &Record) -> Result<Option<JobId>> {
    let is_untried = |run: &Row| run.is_queued() && run.record.status.attempt == 0;
    let Some(old) = ledger.tables.last_run(schedule.id)?.filter(is_untried) else {
        return Ok(None);
    };
    let id = old.record.id;
    let message = |id| -> Result<_> {
        let content = ledger.tables.content(id)?;
        Ok(content
            .task()
            .map(|task| (task.headers.clone(), task.payload.clone())))
    };
    if old.record.spec == schedule.spec && message(id)? == message(schedule.id)? {
        return Ok(None);
    }
    let mut new = old.clone();
    ledger
        .time
        .enter(&mut new.record.status, JobState::Cancelled);
    ledger.decide(Some(old), new)?;
    Ok(Some(id))
}

/// An owner looks for twins with the first run in each period of this length.
const TWIN_SEARCH_MS: u64 = 60_000;
