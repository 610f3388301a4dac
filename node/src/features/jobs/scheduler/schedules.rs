//! Recurring jobs. A schedule is a delayed job that never goes to a worker. When it is due, it creates
//! a run and delays itself again, in one commit. It is copied and taken over like any other job.
//!
//! Users can change a schedule on both sides of a partition, and the later change wins. A side without a
//! holder creates a [twin](twins), which the owners look for, because it would otherwise run for ever.

use std::time::Duration;

use tracing::warn;

use super::clock::Time;
use super::ledger::Ledger;
use super::retention::limits::Limits;
use super::{runs, twins};
use crate::features::jobs::config::DAY_MS;
use crate::features::jobs::guard::ScheduledRun;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::options::Due;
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
    if record.status.state == JobState::Failed {
        record.status.error = None;
    }
    wait(time, record, schedule, |schedule| {
        let start = match due.unwrap_or(Due::After(schedule.interval().unwrap_or_default())) {
            Due::After(delay) => delay.saturating_add(Duration::from_millis(time.latest_ms + 1)),
            Due::At(start) => start,
        };
        schedule.first_ms(start.as_millis() as u64, time.earliest_ms)
    });
}

fn wait(
    time: Time,
    record: &mut Record,
    schedule: Option<Schedule>,
    next_ms: impl FnOnce(&Schedule) -> Option<u64>,
) {
    let Some(schedule) = schedule else {
        return stop(
            time,
            record,
            "this node cannot read the times of the schedule",
        );
    };
    let Some(due_ms) = next_ms(&schedule) else {
        let reason = match schedule.check() {
            Ok(()) => "the schedule has no further time".into(),
            Err(error) => format!("on node {}, {error}", record.status.owner.node),
        };
        return stop(time, record, &reason);
    };
    time.requeue(record, Some(Due::At(Duration::from_millis(due_ms))));
    // Without a delay, it would go to a worker. A time that has passed still sets the phase of an interval.
    if record.status.delay_ms == 0 {
        record.status.changed_ms = due_ms.saturating_sub(1);
        record.status.delay_ms = 1;
    }
}

fn stop(time: Time, record: &mut Record, reason: &str) {
    warn!(job = %record.id, topic = %record.spec.topic, reason, "a schedule has stopped");
    time.enter(&mut record.status, JobState::Failed);
    record.status.error = Some(shorten(reason));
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
    runs::serve(ledger, limits, record, due_ms)?;
    wait(time, record, read(ledger, record.id)?, |schedule| {
        schedule.next_ms(due_ms, time.earliest_ms)
    });
    ledger.decide(Some(old), new)
}

/// Applies a further declaration of a schedule. Like a retry, a change outranks the owner's changes, so any
/// holder can make it.
///
/// A program may declare its schedules at every start. So the same declaration only renews the submitter,
/// and the next run moves only if the times or the start are new.
pub(super) fn replace(
    ledger: &mut Ledger<'_>,
    limits: &Limits,
    old: Row,
    job: NewJob,
) -> Result<()> {
    let Content::Task(task) = ledger.tables.content(old.record.id)? else {
        return Ok(());
    };
    let state = old.record.status.state;
    let schedule = job.task.schedule();
    let both = schedule.as_ref().zip(task.schedule());
    let has_new_times = both.is_none_or(|(new, old)| !new.has_times_of(&old))
        || has_new_start(ledger.time, &old.record, &task, &job);
    let is_same = !has_new_times
        && state != JobState::Failed
        && task.has_message_of(&job.task)
        && old.record.spec.has_options_of(&job.spec);
    // A new round could undo a pause that this holder has missed. So it happens only to replace a revoked submitter.
    if is_same && !old.is_owned && next_run(ledger, &old.record)?.sender.is_some() {
        return Ok(());
    }
    let due_ms = old.record.ready_ms();
    let mut new = old;
    let record = &mut new.record;
    record.spec = job.spec;
    record.status.expires_ms = due_ms.saturating_add(record.spec.ttl_ms);
    if !is_same || !new.is_owned {
        begin_round(ledger.time, &mut record.status);
    }
    if has_new_times {
        start(ledger.time, record, schedule, job.due);
    } else if !is_same && state.has_ended() {
        start(
            ledger.time,
            record,
            schedule,
            Some(Due::At(Duration::from_millis(due_ms))),
        );
    }
    ledger
        .tables
        .write_content(&mut new, Content::Task(job.task))?;
    if new.is_owned
        && let Some(run) = runs::cancel_outdated(ledger, &new.record)?
    {
        runs::create(ledger, limits, &mut new.record, run.run_ms() + 1)?;
    }
    // Making room for that run may have changed the timer of a paused schedule.
    ledger.decide(ledger.tables.row(new.record.id)?, new)
}

fn has_new_start(time: Time, stored: &Record, task: &Task, declared: &NewJob) -> bool {
    let Some(Due::At(start)) = declared.due else {
        return false;
    };
    if let (Some(old), Some(new)) = (task.start(), declared.task.start()) {
        return old != new;
    }
    // A schedule that release 0.4 has stored lacks the text of its start. Then a start is the same if it leads to the same run, or if it is
    // a time of day or a weekday in the schedule's rhythm.
    let start_ms = start.as_millis() as u64;
    let due_ms = stored.ready_ms();
    task.schedule().is_none_or(|schedule| {
        let first_ms = |from_ms| schedule.first_ms(from_ms, time.earliest_ms);
        let is_in_rhythm = |interval: Duration| {
            (due_ms..time.latest_ms + 7 * DAY_MS).contains(&start_ms)
                && (start_ms - due_ms).is_multiple_of(interval.as_millis() as u64)
        };
        first_ms(start_ms) != first_ms(due_ms) && !schedule.interval().is_some_and(is_in_rhythm)
    })
}

/// An owner looks for twins with the first run in each period of this length.
const TWIN_SEARCH_MS: u64 = 60_000;
