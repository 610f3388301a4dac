//! Notices that holders have come or gone, and then shows every job to the reconciler.

use std::collections::{BTreeMap, BTreeSet};

use tidings_identity::NodeId;
use tracing::info;

use super::ledger::{Change, Ledger};
use super::step::BATCH_MAX;
use crate::features::jobs::id::JobId;
use crate::features::jobs::placement::{Event, Presence};
use crate::features::jobs::protocol::Replication;
use crate::features::jobs::record::{Commit, Record};
use crate::features::jobs::status::Holder;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::search::Sweep;

/// Reviews all jobs when a holder has gone, or a missing copy has become possible.
#[derive(Default)]
pub(super) struct Repair {
    /// The holders that were gone at the last step.
    gone: BTreeSet<Holder>,
    /// The staying stores at the last step in which copies were missing.
    staying: BTreeMap<u64, bool>,
    is_due: bool,
    sweep: Option<Sweep>,
    /// The jobs that could escape a sweep: orphans, and those that have changed their state during one.
    strays: BTreeSet<JobId>,
    /// The owners that know of no copies here. Their copies may be from a backup.
    unaware_owners: BTreeSet<u64>,
}

impl Repair {
    pub(super) fn follow(&mut self, change: &Change) {
        if let (Some(_), Some(old), Some(new)) = (&self.sweep, &change.old, &change.new)
            && old.record.status.state != new.record.status.state
        {
            self.strays.insert(new.record.id);
        }
    }

    pub(super) fn add(&mut self, orphans: impl Iterator<Item = JobId>) {
        self.strays.extend(orphans);
    }

    pub(super) fn receive(&mut self, ledger: &Ledger<'_>, node: &NodeId, message: &Replication) {
        if let Replication::Knows(Commit::NONE) = message
            && let Some(Holder { store, .. }) = ledger.peers.holder(node)
            && ledger
                .tables
                .summary
                .count_placed(|placed| placed.is_open && placed.owner == store)
                > 0
        {
            self.unaware_owners.insert(store);
            self.is_due = true;
        }
    }

    pub(super) fn advance(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        let holders = ledger.tables.summary.holders.keys();
        let gone: BTreeSet<_> = holders
            .filter(|holder| ledger.presence(holder).is_gone())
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
        for id in std::iter::from_fn(|| self.strays.pop_first()).take(BATCH_MAX) {
            if let Some(row) = ledger.tables.row(id)? {
                ledger.reconcile(row, Event::PeersChanged)?;
            }
            ledger.wake();
        }
        if let Some(sweep) = &mut self.sweep {
            for row in sweep.next(&mut ledger.tables, BATCH_MAX)? {
                let Record { id, ref status, .. } = row.record;
                let is_stale =
                    !status.state.has_ended() && self.unaware_owners.contains(&status.owner.store);
                ledger.reconcile(row, Event::PeersChanged)?;
                if is_stale {
                    ledger.reconcile(ledger.tables.indexed_row(id)?, Event::Stale)?;
                }
            }
            if self.sweep.take_if(|sweep| sweep.is_complete()).is_some() && !self.is_due {
                self.unaware_owners.clear();
            }
            ledger.wake();
        }
        Ok(())
    }
}

/// Whether a store was replaced, and a node that may have inherited its jobs is absent or may be restarting.
/// A takeover could then run finished jobs again.
pub(super) fn awaits_heir(ledger: &Ledger<'_>) -> bool {
    let holders = || ledger.tables.summary.holders.keys();
    let mut nodes = holders()
        .map(|holder| &holder.node)
        .chain(ledger.peers.known());
    holders().any(|holder| {
        holder.node != ledger.me.node && ledger.presence(holder) == Presence::Replaced
    }) && (nodes.any(|node| ledger.peers.is_awaited(node, ledger.moment.now))
        || ledger.moment.misses_node && ledger.peers.is_within_first_hold(ledger.moment.now)
        || ledger.peers.awaits_restart(ledger.moment.now))
}

/// Notices the missing copies of a sweep that a restart has interrupted.
pub(super) fn load(ledger: &mut Ledger<'_>) {
    let summary = &mut *ledger.tables.summary;
    summary.lacks_copies |=
        summary.count_placed(|placed| placed.copies > 1 && placed.holders.len() < 2) > 0;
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
