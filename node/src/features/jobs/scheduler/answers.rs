//! Answers queries about jobs, from the sessions of this node and of others.

use tidings_identity::NodeId;

use super::Step;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::{JobState, StopReason};
use crate::features::jobs::protocol::{Answer, Found, JobMessage, Order, QUERY_WAIT, Query};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

impl Step<'_> {
    pub(super) fn answer(&mut self, node: &NodeId, number: u64, query: Query) -> Result<()> {
        let answer = match query {
            Query::Get(id) => self.describe(self.tables.row(id)?)?,
            Query::Wait(id) | Query::Watch(id, ..) => {
                let row = self.tables.row(id)?;
                let waiters = &mut self.scheduler.waiters;
                let is_open = |row: &Row| keeps_waiting(&query, row);
                if row.as_ref().is_some_and(is_open) && waiters.deadlines.len() < WAITERS_MAX {
                    waiters
                        .by_job
                        .entry(id)
                        .or_default()
                        .push((node.clone(), number, query));
                    waiters.deadlines.push_back((self.now + QUERY_WAIT, id));
                    return Ok(());
                }
                self.describe(row)?
            }
            Query::Cancel(id) => self.change_state(id, |step, row| {
                let status = &mut row.record.status;
                let may_cancel = status.state != JobState::Done;
                if may_cancel && status.state != JobState::Cancelled {
                    step.enter(status, JobState::Cancelled);
                }
                may_cancel
            })?,
            Query::Retry(id) => self.change_state(id, |step, row| {
                let status = &mut row.record.status;
                let may_retry = status.state.has_ended() && status.state != JobState::Done;
                if may_retry {
                    status.round = status.round.saturating_add(1);
                    status.failures = 0;
                    status.losses = 0;
                    step.requeue(row, 0);
                }
                may_retry
            })?,
            Query::List(listing) => {
                let (rows, last_key) = self.tables.list(&listing)?;
                let found = rows.into_iter().map(|row| self.found(row));
                Answer::Page(found.collect(), last_key)
            }
            Query::Topics(scope, pattern) => {
                let (mut rows, left_out) = self.tables.topics(&scope, pattern.as_ref())?;
                for row in &mut rows {
                    row.workers = self.scheduler.dispatcher.workers_for(&scope, &row.topic);
                }
                Answer::Topics(rows, left_out)
            }
            // The router gives this query to the local workers.
            Query::Stream(_) => Answer::Unknown,
        };
        self.send(node, JobMessage::Answer(number, answer));
        Ok(())
    }

    /// Applies a change if it returns true. Cancellations and retries outrank the owner's other
    /// changes, so any holder can make them while the owner is down.
    fn change_state(
        &mut self,
        id: JobId,
        change: impl FnOnce(&Self, &mut Row) -> bool,
    ) -> Result<Answer> {
        let Some(old) = self.tables.row(id)? else {
            return Ok(Answer::Unknown);
        };
        let mut new = old.clone();
        if !change(self, &mut new) {
            return Ok(Answer::Unchanged(old.record.status.state));
        }
        if new != old {
            new = self.decide(Some(&old), new)?;
            // The owner, which would stop the worker, may never come back.
            if let Some(node) = old.record.status.running_on().filter(|_| !old.is_owned) {
                self.send(node, Order::Stop(id, StopReason::Cancelled));
            }
        }
        self.describe(Some(new))
    }

    pub(super) fn answer_waiters(&mut self, row: &Row) -> Result<()> {
        let Some(waiters) = self.scheduler.waiters.by_job.remove(&row.record.id) else {
            return Ok(());
        };
        let waiters = waiters.into_iter();
        let (waiting, due): (Vec<_>, Vec<_>) =
            waiters.partition(|(.., query)| keeps_waiting(query, row));
        if !waiting.is_empty() {
            self.scheduler.waiters.by_job.insert(row.record.id, waiting);
        }
        let answer = match row.record.status.state.has_ended() {
            true => self.describe(Some(row.clone()))?,
            false => Answer::Job(Box::new(self.found(row.clone()))),
        };
        for (node, number, _) in due {
            self.send(&node, JobMessage::Answer(number, answer.clone()));
        }
        Ok(())
    }

    /// Answers the waiters that have waited long enough. Those who still care ask again.
    pub(super) fn answer_patient_waiters(&mut self) -> Result<()> {
        let now = self.now;
        while let Some((_, id)) = self
            .scheduler
            .waiters
            .deadlines
            .pop_front_if(|(at, _)| *at <= now)
        {
            let Some(waiters) = self.scheduler.waiters.by_job.remove(&id) else {
                continue;
            };
            let found = self.tables.row(id)?.map(|row| self.found(row));
            let answer = found.map_or(Answer::Unknown, |found| Answer::Job(Box::new(found)));
            for (node, number, _) in waiters {
                self.send(&node, JobMessage::Answer(number, answer.clone()));
            }
        }
        Ok(())
    }

    fn describe(&self, row: Option<Row>) -> Result<Answer> {
        let Some(row) = row else {
            return Ok(Answer::Unknown);
        };
        Ok(Answer::Job(Box::new(Found {
            content: Some(self.tables.content(row.record.id)?),
            ..self.found(row)
        })))
    }

    fn found(&self, row: Row) -> Found {
        let node = row.record.status.running_on();
        let running = node.and_then(|node| self.scheduler.running.get(node));
        let attempt = running.and_then(|running| running.get(&row.record.id));
        Found {
            progress: attempt.and_then(|attempt| attempt.progress.clone()),
            record: row.record,
            content: None,
        }
    }
}

fn keeps_waiting(query: &Query, row: &Row) -> bool {
    let status = &row.record.status;
    match query {
        Query::Watch(_, attempt, node) => status.is_at(*attempt, node.as_ref()),
        _ => !status.state.has_ended(),
    }
}

const WAITERS_MAX: usize = 1_000_000;
