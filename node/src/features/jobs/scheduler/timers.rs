//! Ends backoffs, lets jobs expire, and forgets those that have ended long enough ago.

use std::time::Duration;

use super::{BATCH_MAX, Step};
use crate::features::jobs::config::DAY_MS;
use crate::features::jobs::info::JobState;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::Timer;

impl Step<'_> {
    pub(super) fn fire_timers(&mut self) -> Result<()> {
        // If possible, jobs settle in a step whose commit nobody is waiting for.
        let patience = if self.must_commit {
            QUIET
        } else {
            Duration::ZERO
        };
        if self.scheduler.settle_at + patience <= self.now {
            self.scheduler.settle_at = self.now + QUIET;
            // Committing now keeps these pages out of the next job's sync.
            self.must_commit |= self.tables.settle_quiet()?;
        }
        self.end_backoffs()?;
        self.scheduler.dispatcher.review_permissions(self.now);
        self.answer_patient_waiters()?;
        // Another node may have finished the jobs that seem to have expired.
        let may_expire = !self.scheduler.catching_up.is_waiting();
        let timers = may_expire.then_some(Timer::Expiry).into_iter();
        for timer in timers.chain([Timer::Purge]) {
            let due = self.tables.due(timer, self.unix_ms, BATCH_MAX)?;
            if due.len() == BATCH_MAX {
                self.wake_at(self.now);
            }
            for id in due {
                let row = self.tables.indexed_row(id)?;
                match timer {
                    Timer::Purge => self.purge(&row)?,
                    _ if row.is_owned => self.expire(&row)?,
                    _ => self.inquire(&row)?,
                }
            }
        }
        Ok(())
    }

    fn end_backoffs(&mut self) -> Result<()> {
        let mut ended = 0;
        while let Some(&(end, id, version)) = self.scheduler.backoffs.first() {
            if end > self.now || ended == BATCH_MAX {
                self.wake_at(end);
                break;
            }
            self.scheduler.backoffs.pop_first();
            ended += 1;
            let is_current = |row: &Row| row.is_owned && row.record.status.version == version;
            if let Some(old) = self.tables.row(id)?.filter(is_current) {
                let mut new = old.clone();
                new.record.status.delay_ms = 0;
                self.save(Some(&old), new)?;
            }
        }
        Ok(())
    }

    pub(super) fn expire(&mut self, old: &Row) -> Result<()> {
        let mut new = old.clone();
        self.enter(&mut new.record.status, JobState::Expired);
        self.decide(Some(old), new).map(drop)
    }

    /// Forgets a job. If a holder has not heard of its end, that holder could run the job again until
    /// it expires, so the record stays until then.
    fn purge(&mut self, old: &Row) -> Result<()> {
        let status = &old.record.status;
        for holder in status
            .holders
            .iter()
            .filter(|_| status.expires_ms > self.unix_ms)
        {
            if self.tables.owed(holder.store, old.record.id)?.is_some() {
                let is_connected = self.scheduler.peers.store_of(&holder.node).is_some();
                let wait_ms = if is_connected { 1_000 } else { 600_000 };
                let due_ms = status.expires_ms.min(self.unix_ms + wait_ms);
                return self.postpone(old, due_ms);
            }
        }
        self.write(Some(old), None)
    }

    /// Sends an old copy to its owner. An owner that has ended the job answers with its record, and
    /// one that has forgotten the job takes it again. So no copy stays for ever.
    fn inquire(&mut self, old: &Row) -> Result<()> {
        let status = &old.record.status;
        if status.holders.contains(&status.owner) {
            self.owe(&status.owner, old.record.id, false)?;
        }
        self.postpone(old, self.next_inquiry_ms())
    }

    pub(super) fn next_inquiry_ms(&self) -> u64 {
        self.unix_ms + 2 * DAY_MS
    }

    fn postpone(&mut self, old: &Row, due_ms: u64) -> Result<()> {
        let mut new = old.clone();
        new.due_ms = due_ms;
        self.write(Some(old), Some(&new))
    }
}

/// A job that has not changed for this long enters the indexes of the store, and so its timer can fire.
const QUIET: Duration = Duration::from_millis(200);
