//! Answers queries about jobs, from the sessions of this node and of others.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tidings_identity::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::dispatch::Dispatch;
use super::ledger::{Change, Ledger};
use super::retention::limits::Limits;
use super::{runs, schedules};
use crate::core::message::headers::Headers;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{JobAction, JobState, StopReason};
use crate::features::jobs::notes::Excerpt;
use crate::features::jobs::options::Due;
use crate::features::jobs::protocol::{
    Answer, Found, JobMessage, Listing, NewJob, Order, QUERY_WAIT, Query,
};
use crate::features::jobs::record::{Content, Record, Task, Tombstone};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

/// A node, and its number for a query.
type Asker = (NodeId, u64);

/// The queries that wait for a job's end or next attempt. Beyond [`WAITERS_MAX`], a query is answered
/// at once.
#[derive(Default)]
pub(super) struct Answers {
    waiters: BTreeMap<JobId, Vec<(Asker, Query)>>,
    /// When to answer the waiters of a job although it has not ended.
    deadlines: VecDeque<(Instant, JobId)>,
    /// Up to [`CHECKS_MAX`]. Further requests fail.
    checks: Vec<Check>,
}

/// A request to run a schedule now. The run has the schedule's sender, so it waits for the guard too.
struct Check {
    asker: Asker,
    id: JobId,
    until: Instant,
    verdict: oneshot::Receiver<bool>,
}

impl Answers {
    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    pub(super) fn receive(
        &mut self,
        ledger: &mut Ledger<'_>,
        limits: &Limits,
        dispatch: &Dispatch,
        asker: Asker,
        query: Query,
    ) -> Result<()> {
        let answer = match query {
            Query::Get(id) => with_content(ledger, describe(ledger, dispatch, id)?)?,
            Query::Wait(id) | Query::Watch(id, ..) => match describe(ledger, dispatch, id)? {
                Answer::Job(found)
                    if keeps_waiting(&query, &found.record)
                        && self.deadlines.len() < WAITERS_MAX =>
                {
                    self.waiters.entry(id).or_default().push((asker, query));
                    self.deadlines
                        .push_back((ledger.moment.now + QUERY_WAIT, id));
                    return Ok(());
                }
                answer => with_content(ledger, answer)?,
            },
            Query::Change(id, JobAction::Retry, Some(JobState::Waiting)) => {
                match ledger.moment.guard.as_ref().zip(ledger.tables.row(id)?) {
                    Some(_) if self.checks.len() >= CHECKS_MAX => Answer::Failing,
                    Some((guard, row)) if id.is_schedule() => {
                        let verdict = guard.ask(schedules::next_run(ledger, &row.record)?);
                        let until = ledger.moment.now + QUERY_WAIT;
                        self.checks.push(Check {
                            asker,
                            id,
                            until,
                            verdict,
                        });
                        return Ok(());
                    }
                    _ => run_now(ledger, limits, dispatch, id)?,
                }
            }
            Query::Change(id, action, state) => change(ledger, dispatch, id, action, state)?,
            Query::Replace(id, mut job) => {
                ledger.sealer.verify(&asker.0, id, &mut job.spec, &job.task);
                replace(ledger, limits, dispatch, id, *job)?
            }
            Query::List(listing) => page(ledger, dispatch, &listing)?,
            Query::Topics(scope, pattern) => {
                let (mut rows, left_out) = ledger.tables.topics(&scope, pattern.as_ref())?;
                for row in &mut rows {
                    row.workers = dispatch.workers_for(&scope, &row.topic);
                }
                Answer::Topics(rows, left_out)
            }
            // The router gives the first to the local workers, and nobody sends the others.
            Query::Stream(_) | Query::Cancel(_) | Query::Retry(_) => Answer::Unknown,
        };
        ledger.send(&asker.0, JobMessage::Answer(asker.1, answer));
        Ok(())
    }

    /// Answers the queries that have waited for this change.
    pub(super) fn follow(
        &mut self,
        ledger: &mut Ledger<'_>,
        dispatch: &Dispatch,
        change: &Change,
    ) -> Result<()> {
        let Some(record) = change.new.as_ref().map(|row| &row.record) else {
            return Ok(());
        };
        let Some(waiters) = self.waiters.get_mut(&record.id) else {
            return Ok(());
        };
        for ((node, number), _) in
            waiters.extract_if(.., |(_, query)| !keeps_waiting(query, record))
        {
            let progress = dispatch.progress(record);
            let mut answer = Answer::Job(Box::new(Found {
                record: record.clone(),
                content: None,
                progress,
            }));
            // A job that has been deleted was cancelled first.
            if record.status.state.has_ended() && ledger.tables.row(record.id)?.is_some() {
                answer = with_content(ledger, answer)?;
            }
            ledger.send(&node, JobMessage::Answer(number, answer));
        }
        if waiters.is_empty() {
            self.waiters.remove(&record.id);
        }
        Ok(())
    }

    /// Starts the runs that the guard has allowed, unless their askers may have given up.
    pub(super) fn end_checks(
        &mut self,
        ledger: &mut Ledger<'_>,
        limits: &Limits,
        dispatch: &Dispatch,
    ) -> Result<()> {
        for mut check in self
            .checks
            .extract_if(.., |check| !check.verdict.is_empty())
        {
            let answer = match check.verdict.try_recv() {
                Ok(true) if ledger.moment.now < check.until => {
                    run_now(ledger, limits, dispatch, check.id)?
                }
                Ok(false) => Answer::Unchanged(JobState::Failed),
                _ => Answer::Failing,
            };
            let (node, number) = check.asker;
            ledger.send(&node, JobMessage::Answer(number, answer));
        }
        Ok(())
    }

    /// Answers the queries that have waited long enough. An asker that still cares asks again.
    pub(super) fn advance(&mut self, ledger: &mut Ledger<'_>, dispatch: &Dispatch) -> Result<()> {
        while let Some((_, id)) = self
            .deadlines
            .pop_front_if(|(at, _)| *at <= ledger.moment.now)
        {
            for ((node, number), _) in self.waiters.remove(&id).into_iter().flatten() {
                ledger.send(
                    &node,
                    JobMessage::Answer(number, describe(ledger, dispatch, id)?),
                );
            }
        }
        Ok(())
    }
}

/// Applies a user's action, if the job is in the `expected` state. Actions outrank the owner's other
/// changes, so any holder can apply them while the owner is down.
fn change(
    ledger: &mut Ledger<'_>,
    dispatch: &Dispatch,
    id: JobId,
    action: JobAction,
    expected: Option<JobState>,
) -> Result<Answer> {
    let Some(old) = ledger.tables.row(id)? else {
        return Ok(Answer::Unknown);
    };
    let state = old.record.status.state;
    if !action.is_possible_in(state) || expected.is_some_and(|expected| expected != state) {
        return Ok(Answer::Unchanged(state));
    }
    let before = describe(ledger, dispatch, id)?;
    let mut new = old.clone();
    match action {
        JobAction::Retry => retry(ledger, &mut new.record)?,
        JobAction::Delete if state.has_ended() => {}
        JobAction::Cancel if state == JobState::Cancelled => {}
        JobAction::Cancel | JobAction::Delete => ledger
            .time
            .enter(&mut new.record.status, JobState::Cancelled),
    }
    if id.is_schedule() {
        schedules::begin_round(ledger.time, &mut new.record.status);
    }
    // The owner, which would stop the worker, may never come back.
    if let Some(node) = old.record.status.running_on().filter(|_| !old.is_owned) {
        ledger.send(node, Order::Stop(id, StopReason::Cancelled));
    }
    if new != old {
        ledger.decide(Some(old), new)?;
    }
    // A run that no worker has had ends with its schedule. A bulk change finds such a run by itself.
    if id.is_schedule()
        && expected.is_none()
        && let Some(run) = ledger.tables.last_run(id)?
        && run.record.status.attempt == 0
    {
        change(
            ledger,
            dispatch,
            run.record.id,
            action,
            Some(JobState::Waiting),
        )?;
    }
    if action != JobAction::Delete {
        return describe(ledger, dispatch, id);
    }
    let row = ledger.tables.indexed_row(id)?;
    let tombstone = Tombstone::of(&row.record, true);
    ledger.bury(row, tombstone).map(|()| before)
}

fn retry(ledger: &Ledger<'_>, record: &mut Record) -> Result<()> {
    let due_ms = record.ready_ms();
    if record.id.is_schedule() {
        let last_due = Due::At(Duration::from_millis(due_ms));
        schedules::start(
            ledger.time,
            record,
            schedules::read(ledger, record.id)?,
            Some(last_due),
        );
        return Ok(());
    }
    let status = &mut record.status;
    status.round = status.round.saturating_add(1);
    status.failures = 0;
    status.losses = 0;
    // A delayed job that was cancelled before its time keeps that time, at which its TTL was to begin.
    let due = (status.attempt == 0 && due_ms > status.changed_ms)
        .then(|| Due::At(Duration::from_millis(due_ms)));
    ledger.time.requeue(record, due);
    Ok(())
}

/// Ends the delay or the backoff of a job, or of a schedule's run. If an attempt is running, it cancels the delay
/// that would follow that attempt. Only the owner knows whether a worker has the job.
fn run_now(
    ledger: &mut Ledger<'_>,
    limits: &Limits,
    dispatch: &Dispatch,
    id: JobId,
) -> Result<Answer> {
    let Some(mut old) = ledger.tables.row(id)? else {
        return Ok(Answer::Unknown);
    };
    let state = old.record.status.state;
    let is_paused = id.is_schedule() && state == JobState::Cancelled;
    if state.has_ended() && !is_paused {
        return Ok(Answer::Unchanged(state));
    }
    if !old.is_owned {
        return Ok(Answer::Failing);
    }
    if id.is_schedule() {
        match runs::current(ledger, limits, old)? {
            Some(run) => old = ledger.tables.indexed_row(run)?,
            None => return Ok(Answer::NoRoom),
        }
    }
    let id = old.record.id;
    ledger.wake_up(old)?;
    describe(ledger, dispatch, id)
}

fn replace(
    ledger: &mut Ledger<'_>,
    limits: &Limits,
    dispatch: &Dispatch,
    id: JobId,
    job: NewJob,
) -> Result<Answer> {
    if !id.is_schedule() || !job.spec.is_bounded() || ledger.tables.row(id)?.is_none() {
        return Ok(Answer::Unknown);
    }
    let bytes = job.task.headers.len() + job.task.payload.len();
    let growth = bytes.saturating_sub(ledger.tables.content(id)?.bytes()) as u64;
    if growth > 0 && limits.make_room(ledger, growth)?.is_some() {
        return Ok(Answer::NoRoom);
    }
    schedules::replace(ledger, limits, ledger.tables.indexed_row(id)?, job)?;
    describe(ledger, dispatch, id)
}

fn page(ledger: &mut Ledger<'_>, dispatch: &Dispatch, listing: &Listing) -> Result<Answer> {
    let (rows, last_key) = ledger.tables.list(listing)?;
    let mut page = Vec::new();
    let mut read_bytes = 0;
    for Row { mut record, .. } in rows {
        record.notes.traceback = None;
        if !listing.selection.with_payloads {
            record.notes.payload = None;
        } else if record.status.state != JobState::Done
            && let Content::Task(task) = ledger.tables.content(record.id)?
        {
            read_bytes += task.payload.len();
            record.notes.payload = Some(Excerpt::of(&task.payload));
        }
        let end = (read_bytes > PAGE_READ_BYTES_MAX).then(|| record.list_key());
        page.push(found(ledger, dispatch, record)?);
        if end.is_some() {
            return Ok(Answer::Page(page, end));
        }
    }
    Ok(Answer::Page(page, last_key))
}

fn describe(ledger: &Ledger<'_>, dispatch: &Dispatch, id: JobId) -> Result<Answer> {
    Ok(match ledger.tables.row(id)? {
        Some(row) => Answer::Job(Box::new(found(ledger, dispatch, row.record)?)),
        None => Answer::Unknown,
    })
}

/// Describes a job without its content, except for the headers that describe a schedule.
fn found(ledger: &Ledger<'_>, dispatch: &Dispatch, record: Record) -> Result<Found> {
    let mut content = None;
    if record.id.is_schedule()
        && let Some(schedule) = schedules::read(ledger, record.id)?
    {
        let mut headers = Headers::default();
        schedule.write(&mut headers);
        content = Some(Content::Task(Task {
            headers: headers.as_block().clone(),
            payload: Bytes::new(),
            seal: None,
        }));
    }
    Ok(Found {
        progress: dispatch.progress(&record),
        record,
        content,
    })
}

fn with_content(ledger: &Ledger<'_>, mut answer: Answer) -> Result<Answer> {
    if let Answer::Job(found) = &mut answer {
        found.content = Some(ledger.tables.content(found.record.id)?);
    }
    Ok(answer)
}

fn keeps_waiting(query: &Query, record: &Record) -> bool {
    match query {
        Query::Watch(_, attempt, node) => record.status.is_at(*attempt, node.as_ref()),
        _ => !record.status.state.has_ended(),
    }
}

/// Reading a page blocks the scheduler, so a page ends after this many bytes of payloads.
const PAGE_READ_BYTES_MAX: usize = 8 << 20;
const CHECKS_MAX: usize = 1_024;
const WAITERS_MAX: usize = 1_000_000;
