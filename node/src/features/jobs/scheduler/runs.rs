//! The runs of [schedules](super::schedules): creates them, and keeps each in step with its schedule.

use std::ops::RangeInclusive;

use super::ledger::{Change, Ledger, Origin};
use super::retention::limits::Limits;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::placement::Event;
use crate::features::jobs::record::{Content, Record, shorten};
use crate::features::jobs::status::Status;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

/// Creates the run of a schedule for this time, unless another run stands for it.
pub(super) fn serve(
    ledger: &mut Ledger<'_>,
    limits: &Limits,
    schedule: &mut Record,
    due_ms: u64,
) -> Result<()> {
    // The schedule may have been replaced on another holder.
    cancel_outdated(ledger, schedule)?;
    match ledger.tables.last_run(schedule.id)? {
        Some(last) if !last.record.status.state.has_ended() => {
            if last.record.id.run_ms() < due_ms {
                count_skipped(ledger, schedule);
            }
            // A run that no worker has taken stands for this time too, so its TTL begins again.
            if last.is_queued() {
                let mut renewed = last.clone();
                ledger.time.requeue(&mut renewed.record, None);
                ledger.decide(Some(last), renewed)?;
            }
        }
        Some(last) if has_served(&last.record, due_ms..=ledger.time.earliest_ms) => {}
        last => _ = create(ledger, limits, schedule, after(last, due_ms))?,
    }
    Ok(())
}

/// Returns the unfinished run of a schedule, which it creates if necessary. None if the store is full.
pub(super) fn current(ledger: &mut Ledger<'_>, limits: &Limits, old: Row) -> Result<Option<JobId>> {
    let last = ledger.tables.last_run(old.record.id)?;
    if let Some(last) = last
        .as_ref()
        .filter(|last| !last.record.status.state.has_ended())
    {
        return Ok(Some(last.record.id));
    }
    let mut record = old.record;
    let run = create(
        ledger,
        limits,
        &mut record,
        after(last, ledger.time.earliest_ms),
    )?;
    // Making room may have changed the timer of a paused schedule.
    let old = ledger.tables.indexed_row(record.id)?;
    let mut new = old.clone();
    new.record = record;
    ledger.decide(Some(old), new).map(|()| run)
}

/// Whether a job is a run that a later one stands for. A former owner creates such a run while it is cut off.
/// A run that a user has retried does not count.
pub(super) fn is_overtaken(ledger: &mut Ledger<'_>, job: &Record) -> Result<bool> {
    let Some(schedule) = job.run_of().filter(|_| job.status.round == 0) else {
        return Ok(false);
    };
    let last = ledger.tables.last_run(schedule)?;
    Ok(last.is_some_and(|last| last.record.id > job.id))
}

pub(super) fn cancel(ledger: &mut Ledger<'_>, old: Row) -> Result<()> {
    let mut new = old.clone();
    let status = &mut new.record.status;
    ledger.time.enter(status, JobState::Cancelled);
    ledger.decide(Some(old), new)
}

/// Returns the time for the id of a run. Ids grow even if the clock has stepped back.
fn after(last: Option<Row>, unix_ms: u64) -> u64 {
    unix_ms.max(last.map_or(0, |last| last.record.id.run_ms() + 1))
}

/// Whether an ended run was due or at work within this time, so that a further run would repeat it.
///
/// A due time can be out of date: an owner can go down between sending a run and sending the schedule's
/// next time, and a holder can replace the schedule while it is apart from the owner.
fn has_served(run: &Record, time_ms: RangeInclusive<u64>) -> bool {
    time_ms.contains(&run.id.run_ms())
        || run.status.attempt > 0 && time_ms.contains(&run.status.changed_ms)
}

/// Returns the id of the run, or none if the store is full.
pub(super) fn create(
    ledger: &mut Ledger<'_>,
    limits: &Limits,
    schedule: &mut Record,
    unix_ms: u64,
) -> Result<Option<JobId>> {
    let id = schedule.id.run_at(unix_ms);
    if ledger.tables.row(id)?.is_some() {
        return Ok(Some(id));
    }
    let content = ledger.tables.content(schedule.id)?;
    if let Some(refusal) = limits.make_room(ledger, Row::bytes_with(schedule, content.bytes()))? {
        ledger.stats.refused += 1;
        schedule.status.error = Some(shorten(&format!("a run was left out: {refusal}")));
        count_skipped(ledger, schedule);
        return Ok(None);
    }
    ledger.stats.submitted += 1;
    schedule.status.attempt = schedule.status.attempt.saturating_add(1);
    let mut status = Status::new(ledger.me.clone(), unix_ms.saturating_mul(1_000));
    // Whichever holder takes over the schedule must know whether its last run has ended.
    status.holders.clone_from(&schedule.status.holders);
    status
        .holders
        .retain(|holder| !ledger.presence(holder).is_gone());
    let mut run = Row::new(Record::new(id, schedule.spec.clone(), status), true);
    ledger.time.requeue(&mut run.record, None);
    ledger.tables.write_content(&mut run, content)?;
    // The run counts as untried only if no holder is gone, because such a holder may have taken the
    // schedule over.
    if run.record.status.holders == schedule.status.holders {
        ledger.created.push((id, Origin::Run));
    }
    ledger.decide(None, run).map(|()| Some(id))
}

fn count_skipped(ledger: &mut Ledger<'_>, schedule: &mut Record) {
    let mut history = schedule.history();
    history.skipped = history.skipped.saturating_add(1);
    schedule.set_history(history);
    ledger.stats.runs_skipped += 1;
}

/// Cancels the last run if no worker has had it and it differs from its schedule. Returns its id.
pub(super) fn cancel_outdated(ledger: &mut Ledger<'_>, schedule: &Record) -> Result<Option<JobId>> {
    let is_untried = |run: &Row| run.is_queued() && run.record.status.attempt == 0;
    let Some(old) = ledger.tables.last_run(schedule.id)?.filter(is_untried) else {
        return Ok(None);
    };
    let id = old.record.id;
    let contents = [
        ledger.tables.content(id)?,
        ledger.tables.content(schedule.id)?,
    ];
    if let [Content::Task(run), Content::Task(declared)] = &contents
        && run.has_message_of(declared)
        && old.record.spec.has_options_of(&schedule.spec)
    {
        return Ok(None);
    }
    cancel(ledger, old).map(|()| Some(id))
}

pub(super) fn follow(ledger: &mut Ledger<'_>, change: &Change) -> Result<()> {
    let has_ended = |row: &Row| row.record.status.state.has_ended();
    match (&change.old, &change.new) {
        (Some(old), None) if old.record.id.is_schedule() => end_last(ledger, old.record.id),
        (Some(old), Some(new)) if new.record.id.is_schedule() && new.is_owned => {
            share_last(ledger, old, new)
        }
        (Some(old), Some(new)) if has_ended(new) && !has_ended(old) => {
            record_outcome(ledger, &new.record)
        }
        _ => Ok(()),
    }
}

/// Gives the last run of a deleted schedule no further attempt. A worker may finish the present attempt,
/// because that worker may be the one that has deleted the schedule.
fn end_last(ledger: &mut Ledger<'_>, schedule: JobId) -> Result<()> {
    let run = ledger.tables.last_run(schedule)?;
    let Some(old) = run.filter(|run| !ledger.peers.is_present(&run.record.status.owner)) else {
        return Ok(());
    };
    let mut new = old.clone();
    let status = &mut new.record.status;
    match status.state {
        JobState::Running if old.is_owned => status.failures = old.record.spec.attempts,
        // Only a cancellation outranks the changes of an owner that is away.
        JobState::Running | JobState::Waiting => ledger.time.enter(status, JobState::Cancelled),
        _ => return Ok(()),
    }
    ledger.decide(Some(old), new)
}

/// Gives each new holder of a schedule its last run. If that holder takes over, it must know whether the
/// run has ended, and must give the next run a greater id.
fn share_last(ledger: &mut Ledger<'_>, old: &Row, new: &Row) -> Result<()> {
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

/// Notes the end of a run in its schedule, which outlives the run.
fn record_outcome(ledger: &mut Ledger<'_>, job: &Record) -> Result<()> {
    let schedule = job.run_of().map(|id| ledger.tables.row(id)).transpose()?;
    let Some(old) = schedule.flatten().filter(|schedule| schedule.is_owned) else {
        return Ok(());
    };
    let outcome = job.status.state;
    ledger.stats.runs_ended.add(outcome, 1);
    let mut history = old.record.history();
    history.last_outcome = Some(outcome);
    match outcome {
        JobState::Done => history.failed_in_a_row = 0,
        JobState::Cancelled => {}
        _ => history.failed_in_a_row += 1,
    }
    let mut new = old.clone();
    new.record.set_history(history);
    // A schedule that has failed itself keeps the reason for that.
    if old.record.status.state != JobState::Failed {
        new.record.status.error = job
            .status
            .error
            .clone()
            .filter(|_| outcome != JobState::Done);
    }
    ledger.decide(Some(old), new)
}
