//! Ends the delays and backoffs of the jobs that this node owns.
//!
//! The store has all due times, by the wall clock. The nearest ones are also in memory, by the
//! monotonic clock. So they are precise, and a clock that steps back does not prolong them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ledger::Ledger;
use super::retention::limits::Limits;
use super::schedules;
use crate::features::jobs::config::DELAY_MAX;
use crate::features::jobs::id::JobId;
use crate::features::jobs::record::Record;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::Timer;

#[derive(Default)]
pub(super) struct Delays {
    /// Up to [`NEAREST_MAX`] jobs. An entry may be outdated, so it names the job's due time.
    nearest: BTreeSet<(Instant, JobId, u64)>,
    /// Up to [`CHECKS_MAX`] schedules that are due and wait for the guard. Further ones stay due in the
    /// store, where they can hold up the delayed jobs behind them.
    checks: BTreeMap<JobId, (Record, oneshot::Receiver<bool>)>,
}

impl Delays {
    pub(super) fn load(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        for id in ledger.tables.with_timer(Timer::Due, NEAREST_MAX)? {
            self.follow(ledger, &ledger.tables.indexed_row(id)?);
        }
        Ok(())
    }

    pub(super) fn follow(&mut self, ledger: &mut Ledger<'_>, row: &Row) {
        let status = &row.record.status;
        let Some(due_ms) = status.due_ms().filter(|_| row.is_owned) else {
            return;
        };
        let left_ms = due_ms
            .saturating_sub(ledger.time.earliest_ms)
            .min(status.delay_ms);
        let end = ledger.moment.now + Duration::from_millis(left_ms).min(DELAY_MAX);
        self.nearest.insert((end, row.record.id, due_ms));
        if self.nearest.len() > NEAREST_MAX {
            self.nearest.pop_last();
        }
        ledger.wake_at(end);
    }

    pub(super) fn advance(&mut self, ledger: &mut Ledger<'_>, limits: &Limits) -> Result<()> {
        let mut ended = self.end_checks(ledger, limits)?;
        let count = limits.batch_max() + self.checks.len();
        for id in ledger
            .tables
            .due(Timer::Due, ledger.time.earliest_ms, count)?
        {
            if !self.checks.contains_key(&id)
                && self.end_delay(ledger, limits, ledger.tables.indexed_row(id)?)?
            {
                ended += 1;
            }
        }
        while ended < limits.batch_max()
            && let Some(&(end, id, due_ms)) = self.nearest.first()
        {
            if end > ledger.moment.now {
                ledger.wake_at(end);
                break;
            }
            self.nearest.pop_first();
            ended += 1;
            let is_current = |row: &Row| row.is_owned && row.record.status.due_ms() == Some(due_ms);
            if let Some(row) = ledger.tables.row(id)?.filter(is_current) {
                self.end_delay(ledger, limits, row)?;
            }
        }
        if ended >= limits.batch_max() {
            ledger.wake();
        }
        Ok(())
    }

    /// Returns false for a schedule that cannot be checked yet.
    fn end_delay(&mut self, ledger: &mut Ledger<'_>, limits: &Limits, old: Row) -> Result<bool> {
        let id = old.record.id;
        match &ledger.moment.guard {
            _ if !id.is_schedule() => {
                // Another holder that takes over sees for itself that the time has come.
                let mut new = old.clone();
                let status = &mut new.record.status;
                status.delay_ms = 0;
                // No worker could get the job before now, however long it has been due.
                let expires_ms = ledger.time.latest_ms.saturating_add(old.record.spec.ttl_ms);
                status.expires_ms = status.expires_ms.max(expires_ms);
                ledger.save(Some(old), new)?;
            }
            None => schedules::run(ledger, limits, old)?,
            Some(_) if self.checks.len() >= CHECKS_MAX || self.checks.contains_key(&id) => {
                return Ok(false);
            }
            Some(guard) => {
                let answer = guard.ask(schedules::next_run(ledger, &old.record)?);
                self.checks.insert(id, (old.record, answer));
            }
        }
        Ok(true)
    }

    /// Applies the guard's answers to the schedules that have not changed meanwhile. Returns their number.
    fn end_checks(&mut self, ledger: &mut Ledger<'_>, limits: &Limits) -> Result<usize> {
        let answered = self
            .checks
            .extract_if(.., |_, (_, answer)| !answer.is_empty());
        let mut count = 0;
        for (id, (asked, mut answer)) in answered.take(limits.batch_max()) {
            count += 1;
            let is_current = |row: &Row| {
                row.is_owned
                    && row.record.spec == asked.spec
                    && row.record.status.due_ms() == asked.status.due_ms()
            };
            match (ledger.tables.row(id)?.filter(is_current), answer.try_recv()) {
                (Some(row), Ok(true)) => schedules::run(ledger, limits, row)?,
                (Some(row), Ok(false)) => schedules::refuse(ledger, row)?,
                _ => {}
            }
        }
        Ok(count)
    }
}

const CHECKS_MAX: usize = 4_096;
const NEAREST_MAX: usize = 16_384;
