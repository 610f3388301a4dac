//! Lets jobs expire, forgets those that have ended long enough ago, and keeps the store within its
//! [limits].

pub(super) mod limits;
mod outages;

use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use self::limits::Limits;
use self::outages::Outages;
use super::ledger::Ledger;
use crate::features::jobs::config::DAY_MS;
use crate::features::jobs::info::JobState;
use crate::features::jobs::placement::Event;
use crate::features::jobs::record::Record;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::Timer;

pub(super) struct Retention {
    /// When to look for jobs that have become quiet.
    settle_at: Instant,
    /// The number of expiries that the log has reported, and when it may report more.
    logged: Option<(u64, Instant)>,
    outages: Outages,
}

impl Retention {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            settle_at: now,
            logged: None,
            outages: Outages::default(),
        }
    }

    pub(super) fn load(&mut self, ledger: &Ledger<'_>) -> Result<()> {
        self.outages.load(ledger)
    }

    pub(super) fn resume(&mut self) {
        self.outages.resume();
    }

    pub(super) fn advance(
        &mut self,
        ledger: &mut Ledger<'_>,
        limits: &Limits,
        may_expire: bool,
    ) -> Result<()> {
        self.outages.advance(ledger)?;
        self.log_expiries(ledger);
        // If possible, jobs settle in a step whose commit nobody is waiting for.
        let patience = if ledger.effects.commits {
            QUIET
        } else {
            Duration::ZERO
        };
        if self.settle_at + patience <= ledger.moment.now {
            self.settle_at = ledger.moment.now + QUIET;
            // Committing now keeps these pages out of the next job's sync.
            ledger.effects.commits |= ledger.tables.settle_quiet()?;
        }
        for timer in may_expire
            .then_some(Timer::Expiry)
            .into_iter()
            .chain([Timer::Purge])
        {
            let due = ledger
                .tables
                .due(timer, ledger.time.earliest_ms, limits.batch_max())?;
            if due.len() == limits.batch_max() {
                ledger.wake();
            }
            for id in due {
                let row = ledger.tables.indexed_row(id)?;
                match timer {
                    Timer::Purge => purge(ledger, row)?,
                    _ if row.is_owned => self.expire(ledger, row)?,
                    _ => inquire(ledger, row)?,
                }
            }
        }
        limits.enforce(ledger)
    }

    /// Adds the outages of this node to the TTL of a job, and ends the job unless it has time left.
    pub(super) fn expire(&self, ledger: &mut Ledger<'_>, old: Row) -> Result<()> {
        let mut new = old.clone();
        let status = &mut new.record.status;
        status.expires_ms = self.expires_ms(&old.record);
        let state = match status.expires_ms > ledger.time.earliest_ms {
            true => JobState::Waiting,
            false => JobState::Expired,
        };
        ledger.time.enter(status, state);
        ledger.decide(Some(old), new)
    }

    /// Returns when a waiting job expires, given the outages since its state last changed.
    pub(super) fn expires_ms(&self, record: &Record) -> u64 {
        let since_ms = record.ready_ms().max(record.status.changed_ms);
        record
            .status
            .expires_ms
            .saturating_add(self.outages.total_ms_since(since_ms))
    }

    /// Writes the outages into a job that is about to get another owner, which does not know them.
    pub(super) fn credit_outages(&self, ledger: &mut Ledger<'_>, row: Row) -> Result<Row> {
        if !row.is_queued() || self.expires_ms(&row.record) == row.record.status.expires_ms {
            return Ok(row);
        }
        let id = row.record.id;
        self.expire(ledger, row)?;
        ledger.tables.indexed_row(id)
    }

    fn log_expiries(&mut self, ledger: &Ledger<'_>) {
        let now = ledger.moment.now;
        let expired = ledger.stats.ended.of(JobState::Expired);
        let (logged, next) = *self.logged.get_or_insert((expired, now));
        if expired > logged && next <= now {
            warn!(
                jobs = expired - logged,
                "jobs have expired, because no worker took them within their TTL"
            );
            self.logged = Some((expired, now + LOG_INTERVAL));
        }
    }
}

/// Forgets a job. For a holder that has not heard of its end, the record stays until the TTL has passed,
/// or for a day without a TTL, because the submitter may be waiting there for the result.
fn purge(ledger: &mut Ledger<'_>, old: Row) -> Result<()> {
    let status = &old.record.status;
    let now_ms = ledger.time.earliest_ms;
    let ttl_ms = old.record.spec.ttl_ms().unwrap_or(DAY_MS);
    let until_ms = status
        .expires_ms
        .min(status.changed_ms.saturating_add(ttl_ms));
    let unaware = ledger.unaware_holders(&old.record)?;
    let wait_ms = match unaware.first().filter(|_| until_ms > now_ms) {
        Some(holder) if ledger.peers.is_present(holder) => 1_000,
        Some(_) => 600_000,
        None => return ledger.purge(old),
    };
    ledger.postpone(old, until_ms.min(now_ms + wait_ms))
}

/// Asks the owner of an old copy whether it still knows the job.
fn inquire(ledger: &mut Ledger<'_>, old: Row) -> Result<()> {
    let id = old.record.id;
    let due_ms = ledger.next_inquiry_ms(&old.record.status);
    ledger.postpone(old, due_ms)?;
    ledger.reconcile(ledger.tables.indexed_row(id)?, Event::Stale)
}

/// A job that has not changed for this long enters the indexes of the store, and so its timer can fire.
const QUIET: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
