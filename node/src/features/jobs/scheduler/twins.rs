//! Merges two records of one job that have no holder in common, and so would never hear of each other.
//!
//! Such *twins* arise in a partition: when a schedule is created on both sides, or when the holders of a
//! job leave on different sides and pass it to different nodes. A store that may have a twin asks the
//! other stores for its id, and makes each store that has it a holder.

use std::collections::BTreeMap;

use tidings_identity::NodeId;

use super::holders;
use super::ledger::{Change, Ledger};
use crate::features::jobs::id::JobId;
use crate::features::jobs::protocol::{Copied, Replication};
use crate::features::jobs::record::{Holder, Record, Status};
use crate::features::jobs::store::error::Result;

#[derive(Default)]
pub(super) struct Twins {
    /// The copies that have arrived while their owner was absent, and the jobs that were inherited while a
    /// holder was, each with the absent store. Beyond [`SUSPECTS_MAX`], further ones rely on its return.
    suspects: BTreeMap<JobId, Holder>,
}

impl Twins {
    /// Finds the suspects again after a restart. Their absent stores are still owed a copy.
    pub(super) fn load(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        let holders: Vec<_> = ledger.tables.summary.holders.keys().cloned().collect();
        let mut reads = 0;
        for holder in holders {
            let mut next = Some(0);
            while let Some(from) = next.filter(|_| reads < SUSPECTS_MAX)
                && let Some(id) = ledger.tables.next_owed(holder.store, from)?
            {
                next = id.0.checked_add(1);
                reads += 1;
                let Some(row) = ledger.tables.row(id)? else {
                    continue;
                };
                let status = &row.record.status;
                let is_inherited = status.term > 0 && !status.state.has_ended();
                if is_inherited || status.owner == holder {
                    self.suspects.insert(id, holder.clone());
                }
            }
        }
        Ok(())
    }

    pub(super) fn follow(&mut self, ledger: &mut Ledger<'_>, change: &Change) {
        match (&change.old, &change.new) {
            (None, Some(new)) if !new.is_owned => {
                let owner = &new.record.status.owner;
                if !ledger.peers.is_present(owner) {
                    self.suspect(ledger, &new.record, owner);
                }
            }
            (old, Some(new)) if new.is_owned && old.as_ref().is_none_or(|old| !old.is_owned) => {
                let inherited = &old.as_ref().unwrap_or(new).record.status;
                if self.suspects.contains_key(&new.record.id) {
                    // The owner may have come back just long enough to choose another heir.
                    seek(ledger, &new.record);
                } else if let Some(holder) = cut_off_holder(ledger, inherited) {
                    self.suspect(ledger, &new.record, holder);
                }
            }
            (Some(old), None) => _ = self.suspects.remove(&old.record.id),
            _ => {}
        }
    }

    fn suspect(&mut self, ledger: &mut Ledger<'_>, record: &Record, absent: &Holder) {
        if self.suspects.len() < SUSPECTS_MAX {
            self.suspects.insert(record.id, absent.clone());
            seek(ledger, record);
        }
    }

    pub(super) fn receive(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        message: &Replication,
    ) -> Result<()> {
        match *message {
            Replication::Hello(Some(greeting)) => {
                let suspects = self.suspects.iter();
                for (id, _) in suspects.filter(|(_, absent)| absent.store != greeting.store) {
                    ledger.send(node, Replication::Seek(*id));
                }
            }
            // A holder that has heard of the copy, and is not leaving yet, tells its own heirs.
            Replication::Copied(id, Copied::Stored, _) => {
                if let Some(absent) = self.suspects.get(&id)
                    && absent.node == *node
                    && ledger.peers.is_staying(absent)
                {
                    self.suspects.remove(&id);
                }
            }
            Replication::Sought(id, Some(_))
                if id.is_schedule() || self.suspects.contains_key(&id) =>
            {
                if let Some(row) = ledger.tables.row(id)?
                    && let Some(store) = other_store(ledger, &row.record, node)
                {
                    holders::copy_to(ledger, row, &store)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Asks the connected stores that are not holders of a job whether they have it.
pub(super) fn seek(ledger: &mut Ledger<'_>, record: &Record) {
    let nodes = ledger.peers.connected();
    let stores: Vec<_> = nodes
        .filter_map(|node| other_store(ledger, record, node))
        .collect();
    for store in stores {
        ledger.send(&store.node, Replication::Seek(record.id));
    }
}

/// Returns a holder of an unfinished job that may have passed the job on, unknown to its owner.
fn cut_off_holder<'a>(ledger: &Ledger<'_>, status: &'a Status) -> Option<&'a Holder> {
    let is_cut_off = |holder: &&Holder| {
        ![&ledger.me, &status.owner].contains(holder)
            && !ledger.peers.is_present(holder)
            && !ledger.peers.has_just_left(&holder.node, ledger.moment.now)
    };
    let holder = status.holders.iter().find(is_cut_off);
    holder.filter(|_| !status.state.has_ended())
}

/// Returns the store of a peer that could hold the job, but is not known to.
fn other_store(ledger: &Ledger<'_>, record: &Record, node: &NodeId) -> Option<Holder> {
    let peers = &ledger.peers;
    peers
        .holder(node)
        .filter(|store| peers.is_staying(store) && !record.status.holders.contains(store))
}

/// Each store that connects is asked for all of them.
const SUSPECTS_MAX: usize = 20_000;
