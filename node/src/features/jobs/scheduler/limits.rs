//! Decides whether the store has room for another job.

use std::time::Duration;

use tidings_membership::{Scope, Topic};

use super::Step;
use crate::features::jobs::error::JobError;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Load;
use crate::features::jobs::store::tables::Timer;

impl Step<'_> {
    /// Forgets ended jobs until one of so many bytes fits. Returns the refusal if it cannot fit.
    pub(super) fn make_room(&mut self, bytes: u64) -> Result<Option<JobError>> {
        let summary = &self.tables.summary;
        let is_over = |max| summary.all.bytes + bytes > max;
        if self.scheduler.full_disk_bytes.is_some_and(is_over) {
            return Ok(Some(JobError::DiskFull));
        }
        if let Some(refusal) = self.exceeded_limit(summary.open, 1, bytes) {
            return Ok(Some(refusal));
        }
        while self
            .exceeded_limit(self.tables.summary.all, 1, bytes)
            .is_some()
            && let [id] = self.tables.with_timer(Timer::Purge, 1)?[..]
        {
            self.write(Some(&self.tables.indexed_row(id)?), None)?;
            self.stats.evicted += 1;
        }
        Ok(None)
    }

    /// Returns the refusal of a job on this topic, if too many topics have jobs.
    pub(super) fn check_topics(&self, scope: &Scope, topic: &Topic) -> Option<JobError> {
        let dispatcher = &self.scheduler.dispatcher;
        let max = self.scheduler.config.topics_max.get();
        let is_over = dispatcher.topics() >= max && dispatcher.first(scope, topic).is_none();
        is_over.then_some(JobError::Full {
            setting: "topics_max",
            max,
        })
    }

    pub(super) fn has_room_for_copy(&mut self, bytes: u64) -> Result<bool> {
        let has_room = self.make_room(bytes)?.is_none();
        if !has_room {
            self.scheduler.refused_copy = Some(self.now);
        }
        Ok(has_room)
    }

    /// Whether peers should choose this node for new copies. A tenth of the room stays for its own
    /// jobs.
    pub(super) fn takes_copies(&self) -> bool {
        let scheduler = &*self.scheduler;
        let open = self.tables.summary.open;
        scheduler.config.takes_copies
            && !scheduler.is_leaving
            && scheduler.full_disk_bytes.is_none()
            && scheduler
                .refused_copy
                .is_none_or(|at| at + REFUSAL_PAUSE <= self.now)
            && self
                .exceeded_limit(open, open.jobs / 9 + 1, open.bytes / 9)
                .is_none()
    }

    fn exceeded_limit(&self, load: Load, more_jobs: u64, more_bytes: u64) -> Option<JobError> {
        let config = &self.scheduler.config;
        let bytes = match self.me.is_on_disk {
            true => ("bytes_max", config.bytes_max.get()),
            false => ("memory_bytes_max", config.memory_bytes_max.get()),
        };
        let limits = [
            (("count_max", config.count_max.get()), load.jobs + more_jobs),
            (bytes, load.bytes + more_bytes),
        ];
        let exceeded = limits
            .into_iter()
            .find(|((_, max), sum)| *sum > *max as u64);
        exceeded.map(|((setting, max), _)| JobError::Full { setting, max })
    }
}

/// How long a node asks for no more copies after it has refused one.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);
