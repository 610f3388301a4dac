//! The one way in which a job changes.

use std::collections::VecDeque;

use tidings_identity::NodeId;
use tokio::time::Instant;
use tracing::trace;

use super::clock::Time;
use super::peers::Peers;
use super::step::{Effects, Moment};
use crate::features::jobs::config::{DAY_MS, JobsConfig};
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::protocol::JobMessage;
use crate::features::jobs::record::{Commit, HOLDERS_MAX, Holder, Status, Tombstone};
use crate::features::jobs::seal::Sealer;
use crate::features::jobs::stats::JobStats;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::{Tables, Timer};

/// The store and the surroundings of one step. It writes each change, records which holders have to
/// hear of it, and lists it for the parts of the scheduler.
pub(crate) struct Ledger<'a> {
    pub(super) tables: Tables<'a>,
    /// This store.
    pub(super) me: Holder,
    pub(super) moment: &'a Moment,
    pub(super) time: Time,
    pub(super) config: &'a JobsConfig,
    pub(super) peers: &'a mut Peers,
    pub(super) sealer: &'a Sealer,
    pub(super) stats: &'a mut JobStats,
    pub(super) effects: &'a mut Effects,
    /// The changes and the debts that the parts have not seen yet.
    pub(super) changes: VecDeque<Change>,
    pub(super) debts: Vec<(Holder, Debt)>,
}

/// A job before and after a change. A new job has no `old` row, and a forgotten one no `new` row.
pub(super) struct Change {
    pub(super) old: Option<Row>,
    pub(super) new: Option<Row>,
}

/// Something that this store has to send to another holder.
#[derive(Clone, Copy)]
pub(super) enum Debt {
    Copy(JobId),
    Tombstone(Tombstone),
}

impl Ledger<'_> {
    /// Stores a change that this node has decided, and owes it to the other holders.
    pub(super) fn decide(&mut self, old: Option<Row>, mut new: Row) -> Result<()> {
        let status = &mut new.record.status;
        status.version = status.version.saturating_add(1);
        if new.is_owned && status.owner != self.me {
            status.owner = self.me.clone();
            status.term = status.term.saturating_add(1);
        }
        if new.is_owned && !status.holders.contains(&self.me) {
            self.add_holder(status, self.me.clone());
        }
        let old_status = old.as_ref().map(|old| &old.record.status);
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
    pub(super) fn save(&mut self, old: Option<Row>, mut new: Row) -> Result<()> {
        new.due_ms = self.timer_ms(old.as_ref(), &new);
        self.limit_error(&mut new.record.status);
        self.write(old, Some(new))
    }

    /// Unfinished jobs cannot be evicted, so their errors must not take the store far beyond its limits.
    fn limit_error(&self, status: &mut Status) {
        if let Some(error) = &mut status.error
            && !status.state.has_ended()
            && (self.stats.is_store_failing
                || self.tables.summary.open.bytes > self.bytes_max().1 as u64)
        {
            error.truncate(error.floor_char_boundary(SHORT_ERROR_BYTES));
        }
    }

    /// Returns the name and the value of the setting that limits the bytes of this store.
    pub(super) fn bytes_max(&self) -> (&'static str, usize) {
        match self.me.is_on_disk {
            true => ("bytes_max", self.config.bytes_max.get()),
            false => ("memory_bytes_max", self.config.memory_bytes_max.get()),
        }
    }

    /// Replaces the row `old` of a job with `new`, as it is.
    pub(super) fn write(&mut self, old: Option<Row>, new: Option<Row>) -> Result<()> {
        if let Some(row) = new.as_ref().or(old.as_ref()) {
            trace!(job = %row.record.id, is_kept = new.is_some(), status = ?row.record.status, "a job has changed");
        }
        self.effects.commits = true;
        self.tables.write(old.as_ref(), new.as_ref())?;
        if let Some(old) = &old {
            let holders = new
                .as_ref()
                .map_or(&[][..], |new| &new.record.status.holders);
            let former = old.record.status.holders.iter();
            for holder in former.filter(|holder| !holders.contains(holder)) {
                self.tables.set_owed(holder.store, old.record.id, None)?;
            }
        }
        self.changes.push_back(Change { old, new });
        Ok(())
    }

    /// Forgets a job that has ended. Each holder that has not heard of the end gets a tombstone.
    pub(super) fn forget(&mut self, row: Row) -> Result<()> {
        for holder in &row.record.status.holders {
            if self.tables.owed(holder.store, row.record.id)?.is_some() {
                self.owe_tombstone(holder, Tombstone::of(&row.record, false))?;
            }
        }
        self.write(Some(row), None)
    }

    /// Forgets a job, and passes its tombstone to all holders.
    ///
    /// This store keeps the tombstone of a deletion too if others may speak of the job again: a worker's node
    /// that has missed the order to stop, or a node to which an absent or leaving holder has given the job.
    pub(super) fn bury(&mut self, row: Row, tombstone: Tombstone) -> Result<()> {
        let status = &row.record.status;
        for holder in &status.holders {
            self.owe_tombstone(holder, tombstone)?;
        }
        let may_run = status.worker.is_some()
            && matches!(status.state, JobState::Running | JobState::Cancelled);
        let is_away = |holder: &Holder| *holder != self.me && !self.peers.is_staying(holder);
        let may_have_moved = is_away(&status.owner) || status.holders.iter().any(is_away);
        if tombstone.is_deletion && (may_run || may_have_moved) {
            let tombstones = &mut self.tables.tombstones;
            tombstones.add(self.me.store, tombstone, self.time.latest_ms)?;
        }
        self.write(Some(row), None)
    }

    /// Returns the tombstone that this store has [kept](Self::bury) of a job.
    pub(super) fn deletion(&self, id: JobId) -> Result<Option<Tombstone>> {
        self.tables.tombstones.get(self.me.store, id)
    }

    pub(super) fn owe_tombstone(&mut self, holder: &Holder, tombstone: Tombstone) -> Result<()> {
        if holder.node == self.me.node {
            return Ok(());
        }
        self.debts
            .push((holder.clone(), Debt::Tombstone(tombstone)));
        self.tables
            .tombstones
            .add(holder.store, tombstone, self.time.latest_ms)
    }

    /// Records that a holder has to hear of a job's present record.
    pub(super) fn owe(&mut self, holder: &Holder, id: JobId, lacks_content: bool) -> Result<()> {
        if holder.node == self.me.node {
            return Ok(());
        }
        if lacks_content || self.tables.owed(holder.store, id)?.is_none() {
            self.tables
                .set_owed(holder.store, id, Some(lacks_content))?;
        }
        self.debts.push((holder.clone(), Debt::Copy(id)));
        Ok(())
    }

    /// Whether a holder has yet to confirm its first copy of a job.
    pub(super) fn lacks(&self, holder: &Holder, id: JobId) -> Result<bool> {
        Ok(self.tables.owed(holder.store, id)? == Some(true))
    }

    fn timer_ms(&self, old: Option<&Row>, new: &Row) -> u64 {
        let status = &new.record.status;
        let kept = match status.state {
            JobState::Failed | JobState::Expired => self.config.failed_kept.get(),
            _ => self.config.done_kept.get(),
        };
        match new.timer() {
            Timer::Start | Timer::Due => 0,
            Timer::Expiry if new.is_owned => status.expires_ms,
            Timer::Expiry => self.next_inquiry_ms(status),
            Timer::Purge => match old.filter(|old| old.record.status.state == status.state) {
                Some(old) => old.due_ms,
                None => self.time.latest_ms + kept.as_millis() as u64,
            },
        }
    }

    /// Returns when to ask the owner about a copy that has not changed.
    pub(super) fn next_inquiry_ms(&self, status: &Status) -> u64 {
        let ready_ms = status.due_ms().unwrap_or(0).max(self.time.latest_ms);
        ready_ms.saturating_add(2 * DAY_MS)
    }

    /// Adds a holder. If the list is full, it replaces another, preferably an absent one.
    pub(super) fn add_holder(&self, status: &mut Status, holder: Holder) {
        if status.holders.len() >= HOLDERS_MAX {
            let is_spare = |holder: &Holder| *holder != self.me && *holder != status.owner;
            let mut holders = status.holders.iter();
            let absent =
                holders.position(|holder| is_spare(holder) && !self.peers.is_staying(holder));
            let last = || status.holders.iter().rposition(is_spare);
            status.holders.remove(absent.or_else(last).unwrap_or(0));
        }
        status.holders.push(holder);
    }

    pub(super) fn is_gone(&self, holder: &Holder) -> bool {
        match holder.node == self.me.node {
            true => holder.store != self.me.store,
            false => self.peers.is_holder_gone(holder, self.moment.now),
        }
    }

    /// Whether the holder's node has another store now, so that this one never comes back.
    pub(super) fn is_replaced(&self, holder: &Holder) -> bool {
        let store = match holder.node == self.me.node {
            true => Some(self.me.store),
            false => self.peers.store_of(&holder.node),
        };
        store.is_some_and(|store| store != holder.store)
    }

    /// Returns the commit that has, or will have, all changes so far.
    pub(super) fn commit(&self) -> Commit {
        self.tables.summary.commit(self.effects.commits)
    }

    pub(super) fn send(&mut self, to: &NodeId, message: impl Into<JobMessage>) {
        self.effects.after_commit.send(to, message);
    }

    /// Asks for another step at this time or before.
    pub(super) fn wake_at(&mut self, at: Instant) {
        let wake_at = self.effects.wake_at.get_or_insert(at);
        *wake_at = at.min(*wake_at);
    }

    /// Asks for another step at once, because work is left.
    pub(super) fn wake(&mut self) {
        self.wake_at(self.moment.now);
    }
}

const SHORT_ERROR_BYTES: usize = 64;
