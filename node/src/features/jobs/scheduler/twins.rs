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
use crate::features::jobs::record::{Holder, Record};
use crate::features::jobs::store::error::Result;

#[derive(Default)]
pub(super) struct Twins {
    /// The copies that have arrived while their owner was absent, each with that owner. Beyond
    /// [`SUSPECTS_MAX`], further copies rely on the owner's return.
    suspects: BTreeMap<JobId, Holder>,
}

impl Twins {
    pub(super) fn follow(&mut self, ledger: &mut Ledger<'_>, change: &Change) {
        match (&change.old, &change.new) {
            (None, Some(new)) if !new.is_owned && self.suspects.len() < SUSPECTS_MAX => {
                let owner = &new.record.status.owner;
                if !ledger.peers.is_present(owner) {
                    self.suspects.insert(new.record.id, owner.clone());
                    seek(ledger, &new.record);
                }
            }
            // The owner may have come back just long enough to choose another heir.
            (Some(old), Some(new))
                if new.is_owned && !old.is_owned && self.suspects.contains_key(&new.record.id) =>
            {
                seek(ledger, &new.record);
            }
            (Some(old), None) => _ = self.suspects.remove(&old.record.id),
            _ => {}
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
                for (id, _) in suspects.filter(|(_, owner)| owner.store != greeting.store) {
                    ledger.send(node, Replication::Seek(*id));
                }
            }
            // An owner that has heard of the copy, and is not leaving yet, tells its own heirs.
            Replication::Copied(id, Copied::Stored, _) => {
                if let Some(owner) = self.suspects.get(&id)
                    && owner.node == *node
                    && ledger.peers.is_staying(owner)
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

/// Returns the store of a peer that could hold the job, but is not known to.
fn other_store(ledger: &Ledger<'_>, record: &Record, node: &NodeId) -> Option<Holder> {
    let peers = &ledger.peers;
    peers.holder(node).filter(|store| {
        peers.is_staying(store) && !peers.is_old(node) && !record.status.holders.contains(store)
    })
}

/// Each store that connects is asked for all of them.
const SUSPECTS_MAX: usize = 20_000;
