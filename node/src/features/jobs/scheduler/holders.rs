//! Keeps enough copies of every job, and takes over the jobs whose owner is gone.

use std::collections::{BTreeMap, BTreeSet};

use tracing::info;

use super::ledger::{Change, Ledger};
use super::step::BATCH_MAX;
use crate::features::jobs::id::JobId;
use crate::features::jobs::record::{Holder, Record, Status};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::search::Sweep;
use crate::features::jobs::store::summary::Row;

/// Reviews all jobs when a holder has gone, or a missing copy has become possible.
#[derive(Default)]
pub(super) struct Repair {
    /// The holders that were gone at the last step.
    gone: BTreeSet<Holder>,
    /// The staying stores at the last step in which copies were missing.
    staying: BTreeMap<u64, bool>,
    is_due: bool,
    sweep: Option<Sweep>,
    /// The jobs that have changed their state in this step, and so could escape the sweep.
    moved: Vec<JobId>,
}

impl Repair {
    pub(super) fn follow(&mut self, change: &Change) {
        if let (Some(_), Some(old), Some(new)) = (&self.sweep, &change.old, &change.new)
            && old.record.status.state != new.record.status.state
        {
            self.moved.push(new.record.id);
        }
    }

    pub(super) fn advance(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        let holders = ledger.tables.summary.holders.keys();
        let gone: BTreeSet<_> = holders
            .filter(|holder| ledger.is_gone(holder))
            .cloned()
            .collect();
        for holder in gone.difference(&self.gone) {
            info!(node = %holder.node, "a holder of jobs is gone; taking over or copying its jobs");
            self.is_due = true;
        }
        self.gone = gone;
        if ledger.tables.summary.lacks_copies {
            let staying = ledger.peers.staying(ledger.moment.now);
            self.is_due |= staying
                .iter()
                .any(|(store, takes)| *takes && self.staying.get(store) != Some(&true));
            self.staying = staying;
        } else if self.sweep.is_none() {
            self.staying.clear();
        }
        if self.sweep.is_none() && std::mem::take(&mut self.is_due) {
            ledger.tables.summary.lacks_copies = false;
            self.sweep = Some(Sweep::all());
        }
        for id in std::mem::take(&mut self.moved) {
            if let Some(row) = ledger.tables.row(id)? {
                review(ledger, row)?;
            }
        }
        if let Some(sweep) = &mut self.sweep {
            for row in sweep.next(&mut ledger.tables, BATCH_MAX)? {
                review(ledger, row)?;
            }
            self.sweep.take_if(|sweep| sweep.is_complete());
            ledger.wake();
        }
        Ok(())
    }
}

/// Whether a store was replaced, and a node that may have inherited its jobs is absent, but not gone.
/// A takeover could then run finished jobs again.
pub(super) fn awaits_heir(ledger: &Ledger<'_>) -> bool {
    let holders = || ledger.tables.summary.holders.keys();
    let mut nodes = holders()
        .map(|holder| &holder.node)
        .chain(ledger.peers.known());
    holders().any(|holder| holder.node != ledger.me.node && ledger.is_replaced(holder))
        && nodes.any(|node| ledger.peers.is_awaited(node, ledger.moment.now))
}

/// Notices the missing copies of a sweep that a restart has interrupted.
pub(super) fn load(ledger: &mut Ledger<'_>) {
    let summary = &mut *ledger.tables.summary;
    summary.lacks_copies |=
        summary.count_placed(|placed| placed.copies > 1 && placed.holders.len() < 2) > 0;
}

/// Takes a job over if its owner is gone, and adds a holder if it has too few.
pub(super) fn review(ledger: &mut Ledger<'_>, old: Row) -> Result<()> {
    let status = &old.record.status;
    if !old.is_owned {
        if is_restored(ledger, status) {
            return announce_copy(ledger, old);
        }
        if !is_orphan(ledger, status) {
            return Ok(());
        }
        if let Some(successor) = successor(ledger, status) {
            // The owner may have gone before the successor had its copy.
            return ledger.owe(successor, old.record.id, false);
        }
    }
    let mut new = old.clone();
    new.is_owned = true;
    new.record
        .status
        .holders
        .retain(|holder| !ledger.is_replaced(holder));
    add_missing(ledger, &mut new.record);
    if new != old || status.owner != ledger.me {
        ledger.stats.taken_over += u64::from(!old.is_owned && !status.state.has_ended());
        ledger.decide(Some(old), new)?;
    }
    Ok(())
}

/// Whether an unfinished job knows this store only by the id that it had before a restore or a repair.
fn is_restored(ledger: &Ledger<'_>, status: &Status) -> bool {
    let mut holders = status.holders.iter();
    !status.state.has_ended()
        && !status.holders.contains(&ledger.me)
        && holders.any(|holder| holder.node == ledger.me.node)
}

/// Makes this store a holder again. Otherwise it would never hear of the job's end.
fn announce_copy(ledger: &mut Ledger<'_>, old: Row) -> Result<()> {
    let id = old.record.id;
    let mut new = old.clone();
    ledger.add_holder(&mut new.record.status, ledger.me.clone());
    for holder in &new.record.status.holders {
        ledger.owe(holder, id, false)?;
    }
    ledger.save(Some(old), new)?;
    review(ledger, ledger.tables.indexed_row(id)?)
}

/// Whether the owner of a job is gone, or has lost the job and has no room to take it back.
pub(super) fn is_orphan(ledger: &Ledger<'_>, status: &Status) -> bool {
    ledger.is_gone(&status.owner) || !status.holders.contains(&status.owner)
}

/// Returns the holder that takes over, unless that is this store. All holders choose the greatest one.
fn successor<'a>(ledger: &Ledger<'_>, status: &'a Status) -> Option<&'a Holder> {
    let holders = status
        .holders
        .iter()
        .filter(|holder| !ledger.is_gone(holder));
    holders.max().filter(|best| **best > ledger.me)
}

/// Adds a holder to a job that this node owns, if it needs one.
pub(super) fn add_missing(ledger: &mut Ledger<'_>, record: &mut Record) {
    let is_other = |holder: &Holder| *holder != ledger.me && !ledger.is_gone(holder);
    if record.spec.copies < 2 || record.status.holders.iter().any(is_other) {
        return;
    }
    match ledger.peers.choose(record, ledger.moment.now) {
        Some(holder) => ledger.add_holder(&mut record.status, holder),
        None => ledger.tables.summary.lacks_copies = true,
    }
}

/// Adds a holder to a job, whether or not this node owns the job.
pub(super) fn copy_to(ledger: &mut Ledger<'_>, old: Row, holder: &Holder) -> Result<()> {
    let mut new = old.clone();
    ledger.add_holder(&mut new.record.status, holder.clone());
    if new.is_owned {
        return ledger.decide(Some(old), new);
    }
    // Only the owner may raise the version. It adds the holders that others tell it of.
    for other in &new.record.status.holders {
        ledger.owe(other, new.record.id, other == holder)?;
    }
    ledger.save(Some(old), new)
}

/// Drops a holder that has no room for a job, and finds another.
pub(super) fn replace(ledger: &mut Ledger<'_>, holder: &Holder, id: JobId) -> Result<()> {
    ledger.peers.set_full(&holder.node);
    ledger.tables.set_owed(holder.store, id, None)?;
    let Some(old) = ledger.tables.row(id)? else {
        return Ok(());
    };
    let mut new = old.clone();
    new.record.status.holders.retain(|other| other != holder);
    if new.is_owned {
        add_missing(ledger, &mut new.record);
        return ledger.decide(Some(old), new);
    }
    ledger.save(Some(old), new)?;
    review(ledger, ledger.tables.indexed_row(id)?)
}

/// Counts the unfinished jobs that should have two copies, and have no holder among the connected peers.
pub(super) fn count_single(ledger: &Ledger<'_>) -> u64 {
    let summary = &ledger.tables.summary;
    let present = summary
        .holders
        .keys()
        .filter(|holder| ledger.peers.is_present(holder));
    let present: Vec<_> = present.map(|holder| holder.store).collect();
    summary.count_placed(|placed| {
        placed.is_open
            && placed.copies > 1
            && !placed.holders.iter().any(|store| present.contains(store))
    })
}
