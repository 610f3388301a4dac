//! Decides whether the store has room for another job.

use std::time::Duration;

use tidings_bounds::accounts::{Account, Capacity, ExplainedResource, Resource};
use tokio::time::Instant;

use crate::features::jobs::config::DAY_MS;
use crate::features::jobs::error::JobError;
use crate::features::jobs::record::Record;
use crate::features::jobs::scheduler::ledger::Ledger;
use crate::features::jobs::scheduler::step::{BATCH_MAX, Phase};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Load;

#[derive(Default)]
pub(crate) struct Limits {
    /// While the disk is full, the bytes up to which the store can reuse the room that it has.
    pub(crate) full_disk_bytes: Option<u64>,
    /// Whether the disk lacks the space for further attempts, so that workers get no jobs.
    pub(crate) is_exhausted: bool,
    /// When this node last had no room for a copy.
    refused_copy: Option<Instant>,
}

impl Limits {
    /// Returns the number of jobs that each kind of timer may change in one step.
    pub(crate) fn batch_max(&self) -> usize {
        self.full_disk_bytes
            .map_or(BATCH_MAX, |_| FULL_DISK_BATCH_MAX)
    }

    /// Forgets ended jobs until one of so many bytes fits. Returns the refusal if it cannot fit.
    pub(crate) fn make_room(
        &self,
        ledger: &mut Ledger<'_>,
        bytes: u64,
    ) -> Result<Option<JobError>> {
        if let Some(max) = self.full_disk_bytes {
            let max = max.min(ledger.tables.summary.all.bytes);
            if ledger.tables.summary.open.bytes + bytes > max {
                return Ok(Some(JobError::DiskFull));
            }
            while ledger.tables.summary.all.bytes + bytes > max {
                if !evict(ledger)? {
                    return Ok(Some(JobError::DiskFull));
                }
            }
        }
        if let Some(refusal) = exceeded(ledger, ledger.tables.summary.open, 1, bytes) {
            return Ok(Some(refusal));
        }
        while exceeded(ledger, ledger.tables.summary.all, 1, bytes).is_some() && evict(ledger)? {}
        // Paused schedules have ended, but are not evicted.
        Ok(exceeded(ledger, ledger.tables.summary.all, 1, bytes))
    }

    /// Forgets ended jobs and tombstones while there are too many. A result is never refused, so it
    /// can take the store beyond a limit.
    pub(super) fn enforce(&self, ledger: &mut Ledger<'_>) -> Result<()> {
        // A tombstone takes about a tenth of this.
        let tombstones_max = ledger.bytes_max().1 as u64 / 1_024;
        let kept_since_ms = ledger.time.earliest_ms.saturating_sub(TOMBSTONES_KEPT_MS);
        for _ in 0..self.batch_max() {
            let all = ledger.tables.summary.all;
            let is_over = exceeded(ledger, all, 0, 0).is_some()
                || self.full_disk_bytes.is_some_and(|max| all.bytes > max);
            let has_evicted = is_over && evict(ledger)?;
            if !ledger
                .tables
                .tombstones
                .trim(tombstones_max, kept_since_ms)?
                && !has_evicted
            {
                return Ok(());
            }
            ledger.effects.commits = true;
        }
        ledger.wake();
        Ok(())
    }

    pub(crate) fn has_room_for_copy(
        &mut self,
        ledger: &mut Ledger<'_>,
        record: &Record,
        bytes: u64,
    ) -> Result<bool> {
        let has_room = self.make_room(ledger, bytes)?.is_none()
            || self.makes_exception(ledger, record, bytes)?;
        if !has_room {
            self.refused_copy = Some(ledger.moment.now);
        }
        Ok(has_room)
    }

    /// A store that takes a schedule over must know its run, or the next run would overlap it. So the runs of
    /// its schedules may take it to twice its limits.
    fn makes_exception(&self, ledger: &Ledger<'_>, record: &Record, bytes: u64) -> Result<bool> {
        let schedule = record
            .run_of()
            .map(|id| ledger.tables.row(id))
            .transpose()?;
        let open = ledger.tables.summary.open;
        let half = Load {
            jobs: (open.jobs + 1).div_ceil(2),
            bytes: (open.bytes + bytes).div_ceil(2),
        };
        Ok(schedule.flatten().is_some()
            && self.full_disk_bytes.is_none()
            && exceeded(ledger, half, 0, 0).is_none())
    }

    /// Whether peers should choose this node for new copies. A tenth of the room stays for its own
    /// jobs.
    pub(crate) fn takes_copies(&self, ledger: &Ledger<'_>) -> bool {
        let open = ledger.tables.summary.open;
        ledger.config.takes_copies
            && ledger.moment.phase == Phase::Staying
            && self.full_disk_bytes.is_none()
            && self
                .refused_copy
                .is_none_or(|at| at + REFUSAL_PAUSE <= ledger.moment.now)
            && exceeded(ledger, open, open.jobs / 9 + 1, open.bytes / 9).is_none()
    }
}

/// Returns the refusal if the account may not add a job of so many bytes. `topics` is the number of
/// topics with queued jobs, unless the job's topic is among them.
pub(crate) fn check_account(
    ledger: &Ledger<'_>,
    account: &Account,
    bytes: u64,
    topics: Option<usize>,
) -> Option<JobError> {
    let open = ledger.tables.summary.open;
    let check = |resource, (setting, max), amount, capacity| {
        let refusal = account.check(resource, amount, capacity).err();
        refusal.map(|_| JobError::Full { setting, max })
    };
    let topics_max = ("topics_max", ledger.config.topics_max.get());
    let count_max = ("count_max", ledger.config.count_max.get());
    let bytes_max = ledger.bytes_max();
    // Each job of an account counts as a topic that it holds, and users may have far more jobs than there are topics.
    topics
        .and_then(|used| {
            check(
                JOBS,
                topics_max,
                1,
                Capacity::of(topics_max.1)
                    .with_used(used)
                    .for_users(usize::MAX),
            )
        })
        .or_else(|| {
            check(
                JOBS,
                count_max,
                1,
                Capacity::of(count_max.1).with_used(open.jobs as usize),
            )
        })
        .or_else(|| {
            check(
                JOB_BYTES,
                bytes_max,
                bytes as usize,
                Capacity::of(bytes_max.1).with_used(open.bytes as usize),
            )
        })
}

/// Forgets an ended job of an identity that has among the most of them, beginning with the jobs that are closest
/// to being forgotten anyway. Returns whether there is one.
fn evict(ledger: &mut Ledger<'_>) -> Result<bool> {
    let job_bytes = (ledger.bytes_max().1 / ledger.config.count_max.get()) as u64;
    for _ in 0..2 {
        while let Some(timer @ (_, id)) = ledger.tables.next_ended(ledger.charges.spared)? {
            let row = ledger.tables.indexed_row(id)?;
            if ledger.charges.is_among_largest(&row, job_bytes) {
                ledger.stats.evicted += u64::from(!id.is_schedule());
                return ledger.purge(row).map(|()| true);
            }
            ledger.charges.spared = Some(timer);
        }
        ledger.charges.spare_none();
    }
    Ok(false)
}

fn exceeded(ledger: &Ledger<'_>, load: Load, more_jobs: u64, more_bytes: u64) -> Option<JobError> {
    let limits = [
        (
            ("count_max", ledger.config.count_max.get()),
            load.jobs + more_jobs,
        ),
        (ledger.bytes_max(), load.bytes + more_bytes),
    ];
    let exceeded = limits
        .into_iter()
        .find(|((_, max), sum)| *sum > *max as u64);
    exceeded.map(|((setting, max), _)| JobError::Full { setting, max })
}

/// Each job that a timer changes may cost a few pages of the disk's reserve.
const FULL_DISK_BATCH_MAX: usize = 32;
/// How long a node asks for no more copies after it has refused one.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);
const TOMBSTONES_KEPT_MS: u64 = 365 * DAY_MS;

const JOBS: ExplainedResource = Resource::Jobs.explained(
    "further jobs",
    "raise jobs.count_max or jobs.topics_max, or let workers finish some",
);

const JOB_BYTES: ExplainedResource = Resource::JobBytes.explained("the bytes of further jobs", "raise jobs.bytes_max (jobs.memory_bytes_max without a data directory), or let workers finish some");
