//! Keeps enough copies of every job, and takes over the jobs whose owner is gone.

use std::collections::BTreeSet;

use tracing::info;

use super::{BATCH_MAX, Step};
use crate::features::jobs::id::JobId;
use crate::features::jobs::record::{HOLDERS_MAX, Holder, Status};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

impl Step<'_> {
    /// Reviews the next jobs, if a holder has gone or a missing copy has become possible.
    pub(super) fn repair_holders(&mut self) -> Result<()> {
        let holders = self.tables.summary.holders.keys();
        let gone: BTreeSet<_> = holders
            .filter(|holder| self.is_gone(holder))
            .cloned()
            .collect();
        let can_add_copies = self.tables.summary.lacks_copies
            && self.scheduler.peers.choose(&[], self.now).is_some();
        let repair = &mut self.scheduler.repair;
        for holder in gone.difference(&repair.gone) {
            info!(node = %holder.node, "a holder of jobs is gone; taking over or copying its jobs");
            repair.is_due = true;
        }
        repair.gone = gone;
        if repair.reviewed.is_none() {
            if !(std::mem::take(&mut repair.is_due) || can_add_copies) {
                return Ok(());
            }
            self.tables.summary.lacks_copies = false;
        }
        let rows = self.tables.rows_after(repair.reviewed, BATCH_MAX)?;
        repair.reviewed = rows.get(BATCH_MAX - 1).map(|row| row.record.id);
        for row in &rows {
            self.review(row)?;
        }
        self.wake_at(self.now);
        Ok(())
    }

    /// Takes a job over if its owner is gone, and adds a holder if it has too few.
    pub(super) fn review(&mut self, old: &Row) -> Result<()> {
        let status = &old.record.status;
        if !old.is_owned && !self.is_gone(&status.owner) {
            return Ok(());
        }
        let mut new = old.clone();
        new.is_owned = true;
        let holders = &mut new.record.status.holders;
        holders.retain(|holder| !self.is_replaced(holder));
        self.add_missing_holder(&mut new);
        if new != *old || status.owner != self.me {
            self.stats.taken_over += u64::from(!old.is_owned && !status.state.has_ended());
            self.decide(Some(old), new)?;
        }
        Ok(())
    }

    /// Adds a holder to a job that this node owns, if it needs one.
    pub(super) fn add_missing_holder(&mut self, row: &mut Row) {
        let status = &mut row.record.status;
        let is_other = |holder: &Holder| *holder != self.me && !self.is_gone(holder);
        if row.record.spec.copies < 2 || status.holders.iter().any(is_other) {
            return;
        }
        match self.scheduler.peers.choose(&status.holders, self.now) {
            Some(holder) => self.add_holder(status, holder),
            None => self.tables.summary.lacks_copies = true,
        }
    }

    pub(super) fn add_holder(&self, status: &mut Status, holder: Holder) {
        if status.holders.len() >= HOLDERS_MAX {
            let mut holders = status.holders.iter();
            let gone = holders.position(|holder| self.is_gone(holder));
            let last_other = || status.holders.iter().rposition(|holder| *holder != self.me);
            status.holders.remove(gone.or_else(last_other).unwrap_or(0));
        }
        status.holders.push(holder);
    }

    /// Finds another holder for a job that this one has no room for.
    pub(super) fn replace_holder(&mut self, holder: &Holder, id: JobId) -> Result<()> {
        if let Some(peer) = self.scheduler.peers.get_mut(&holder.node) {
            peer.refuse_copies();
        }
        self.tables.set_owed(holder.store, id, None)?;
        let Some(old) = self.tables.row(id)?.filter(|row| row.is_owned) else {
            return Ok(());
        };
        let mut new = old.clone();
        new.record.status.holders.retain(|other| other != holder);
        self.add_missing_holder(&mut new);
        self.decide(Some(&old), new).map(drop)
    }

    pub(super) fn is_gone(&self, holder: &Holder) -> bool {
        match holder.node == self.me.node {
            true => holder.store != self.me.store,
            false => self.scheduler.peers.is_holder_gone(holder, self.now),
        }
    }

    /// Whether the holder's node has another store now, so that this one never comes back.
    pub(super) fn is_replaced(&self, holder: &Holder) -> bool {
        let store = match holder.node == self.me.node {
            true => Some(self.me.store),
            false => self.scheduler.peers.store_of(&holder.node),
        };
        store.is_some_and(|store| store != holder.store)
    }
}
