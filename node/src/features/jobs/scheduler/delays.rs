//! Ends the delays and backoffs of the jobs that this node owns.
//!
//! The store has all due times, by the wall clock. The nearest ones are also in memory, by the
//! monotonic clock. So they are precise, and a clock that steps back does not prolong them.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::ledger::Ledger;
use super::retention::limits::Limits;
use super::schedules;
use crate::features::jobs::config::DELAY_MAX;
use crate::features::jobs::id::JobId;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::Timer;

#[derive(Default)]
pub(super) struct Delays {
    /// Up to [`NEAREST_MAX`] jobs. An entry may be outdated, so it names the job's due time.
    nearest: BTreeSet<(Instant, JobId, u64)>,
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
        let due = ledger
            .tables
            .due(Timer::Due, ledger.time.earliest_ms, limits.batch_max())?;
        for id in &due {
            end_delay(ledger, limits, ledger.tables.indexed_row(*id)?)?;
        }
        let mut ended = due.len();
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
                end_delay(ledger, limits, row)?;
            }
        }
        if ended == limits.batch_max() {
            ledger.wake();
        }
        Ok(())
    }
}

fn end_delay(ledger: &mut Ledger<'_>, limits: &Limits, old: Row) -> Result<()> {
    if old.record.id.is_schedule() {
        return schedules::run(ledger, limits, old);
    }
    // Another holder that takes over sees for itself that the time has come.
    let mut new = old.clone();
    new.record.status.delay_ms = 0;
    ledger.save(Some(old), new)
}

const NEAREST_MAX: usize = 16_384;
