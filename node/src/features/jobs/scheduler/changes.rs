//! The one way in which a job changes. It keeps the store, the other holders and everything that the
//! scheduler has in memory in step.

use std::time::Duration;

use super::Step;
use crate::features::jobs::info::JobState;
use crate::features::jobs::record::Status;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::Timer;

impl Step<'_> {
    /// Stores a change that this node has decided, and sends it to the other holders.
    pub(super) fn decide(&mut self, old: Option<&Row>, mut new: Row) -> Result<Row> {
        let status = &mut new.record.status;
        status.version = status.version.saturating_add(1);
        if new.is_owned && status.owner != self.me {
            status.owner = self.me.clone();
            status.term = status.term.saturating_add(1);
        }
        if new.is_owned && !status.holders.contains(&self.me) {
            self.add_holder(status, self.me.clone());
        }
        let old_status = old.map(|old| &old.record.status);
        if status.state.has_ended() && old_status.is_none_or(|old| old.state != status.state) {
            self.stats.ended.add(status.state, 1);
        }
        for holder in &new.record.status.holders {
            let is_new = old_status.is_none_or(|old| !old.holders.contains(holder));
            self.owe(holder, new.record.id, is_new)?;
        }
        self.save(old, new)
    }

    /// Stores a row, and tells no other holder.
    pub(super) fn save(&mut self, old: Option<&Row>, mut new: Row) -> Result<Row> {
        new.due_ms = self.due_ms(old, &new);
        self.write(old, Some(&new))?;
        Ok(new)
    }

    /// Replaces the row `old` of a job with `new`, as it is. Without `new` it forgets the job.
    pub(super) fn write(&mut self, old: Option<&Row>, new: Option<&Row>) -> Result<()> {
        self.must_commit = true;
        self.tables.write(old, new)?;
        if let Some(old) = old {
            let holders = new.map_or(&[][..], |new| &new.record.status.holders);
            let former = old.record.status.holders.iter();
            for holder in former.filter(|holder| !holders.contains(holder)) {
                self.tables.set_owed(holder.store, old.record.id, None)?;
            }
            self.leave_attempt(old, new);
            if old.is_queued() {
                self.leave_queue(old)?;
            }
        }
        if let Some(new) = new {
            self.follow(new);
            self.answer_waiters(new)?;
        }
        Ok(())
    }

    /// Rebuilds from the store what the scheduler has in memory.
    pub(super) fn load(&mut self) -> Result<()> {
        for (scope, topic, place) in self.tables.all_first_queued()? {
            self.scheduler
                .dispatcher
                .set_first(&scope, &topic, Some(place));
        }
        for id in self.tables.with_timer(Timer::Start, usize::MAX)? {
            self.follow(&self.tables.indexed_row(id)?);
        }
        Ok(())
    }

    /// Notes in memory what a job that this node owns is waiting for.
    fn follow(&mut self, row: &Row) {
        let (record, status) = (&row.record, &row.record.status);
        if row.is_queued() {
            let dispatcher = &mut self.scheduler.dispatcher;
            let first = dispatcher.first(&record.spec.scope, &record.spec.topic);
            if first.is_none_or(|first| record.place() < first) {
                dispatcher.set_first(&record.spec.scope, &record.spec.topic, Some(record.place()));
            }
        } else if row.is_owned && status.state == JobState::Running {
            self.follow_attempt(row);
        } else if row.is_owned && status.state == JobState::Waiting {
            // After a restart or a takeover, a part of the backoff has passed.
            let passed = self.unix_ms.saturating_sub(status.changed_ms);
            let left = status.delay_ms.saturating_sub(passed).min(BACKOFF_MS_MAX);
            let end = self.now + Duration::from_millis(left);
            let backoffs = &mut self.scheduler.backoffs;
            backoffs.insert((end, record.id, status.version));
        }
    }

    fn leave_queue(&mut self, row: &Row) -> Result<()> {
        let (scope, topic) = (&row.record.spec.scope, &row.record.spec.topic);
        let dispatcher = &mut self.scheduler.dispatcher;
        if dispatcher.first(scope, topic) == Some(row.record.place()) {
            dispatcher.set_first(scope, topic, self.tables.first_queued(scope, topic)?);
        }
        Ok(())
    }

    fn due_ms(&self, old: Option<&Row>, new: &Row) -> u64 {
        let status = &new.record.status;
        let config = &self.scheduler.config;
        let kept = match status.state {
            JobState::Failed | JobState::Expired => config.failed_kept.get(),
            _ => config.done_kept.get(),
        };
        match new.timer() {
            Timer::Start => 0,
            Timer::Expiry if new.is_owned => status.expires_ms,
            Timer::Expiry => {
                match old.filter(|old| !old.is_owned && old.timer() == Timer::Expiry) {
                    Some(old) => old.due_ms,
                    None => self.next_inquiry_ms(),
                }
            }
            Timer::Purge => match old.filter(|old| old.record.status.state == status.state) {
                Some(old) => old.due_ms,
                None => self.unix_ms + kept.as_millis() as u64,
            },
        }
    }

    /// Moves a job into this state now.
    pub(super) fn enter(&self, status: &mut Status, state: JobState) {
        status.state = state;
        status.changed_ms = self.unix_ms;
        status.delay_ms = 0;
    }

    /// Lets a job wait for a worker, after this backoff.
    pub(super) fn requeue(&self, row: &mut Row, delay_ms: u64) {
        let status = &mut row.record.status;
        self.enter(status, JobState::Waiting);
        status.delay_ms = delay_ms;
        let ready_ms = self.unix_ms.saturating_add(delay_ms);
        status.expires_ms = ready_ms.saturating_add(row.record.spec.ttl_ms);
    }
}

/// The longest backoff that the options allow. A peer could name a longer one.
const BACKOFF_MS_MAX: u64 = 64 * crate::features::jobs::config::DAY_MS;
