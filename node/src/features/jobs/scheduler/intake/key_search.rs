//! Looks for the key of a job on all connected nodes. If two nodes seek the same key at the same time,
//! the one with the smaller name goes first.
//!
//! While this node is paused, submitters give up and repeat their jobs on other nodes. So around a pause, a
//! search is *thorough*: it trusts neither earlier answers nor a key that was new, and it also waits for the
//! peers whose links the pause has broken.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobReceipt;
use crate::features::jobs::protocol::Replication;
use crate::features::jobs::record::Tombstone;
use crate::features::jobs::scheduler::ledger::Ledger;
use crate::features::jobs::scheduler::peers::GREETING_WAIT;
use crate::features::jobs::status::Holder;
use crate::features::jobs::store::error::Result;

#[derive(Default)]
pub(super) struct KeySearches {
    by_id: BTreeMap<JobId, Search>,
    /// Until when new searches are thorough, because their submissions may have waited through a pause.
    thorough_until: Option<Instant>,
    paused_at: Option<Instant>,
}

struct Search {
    /// Whether this node knows the answer without asking.
    is_settled: bool,
    /// The search is thorough if this is not zero.
    pauses: u8,
    awaited: BTreeSet<NodeId>,
    /// The awaited nodes whose next answers may be from before a pause.
    outdated: BTreeSet<NodeId>,
    until: Instant,
    /// The answer with the most copies. The holder of an early copy cannot vouch for the owner's.
    found: Option<JobReceipt>,
    /// The nodes that seek the same job, and get their answer when this search is over.
    rivals: BTreeSet<NodeId>,
    submissions: usize,
}

impl KeySearches {
    pub(super) fn begin(
        &mut self,
        ledger: &mut Ledger<'_>,
        id: JobId,
        is_key_new: bool,
    ) -> Result<()> {
        if let Some(search) = self.by_id.get_mut(&id) {
            search.submissions += 1;
            return Ok(());
        }
        let is_thorough = self
            .thorough_until
            .is_some_and(|until| ledger.moment.now < until);
        let is_settled = is_key_new && !is_thorough
            || match ledger.tables.row(id)? {
                Some(row) => !ledger.lacks(&row.record.status.owner, id)?,
                None => false,
            };
        let mut search = Search {
            is_settled,
            pauses: is_thorough.into(),
            awaited: BTreeSet::new(),
            outdated: BTreeSet::new(),
            until: ledger.moment.now + PEER_WAIT,
            found: None,
            rivals: BTreeSet::new(),
            submissions: 1,
        };
        if !is_settled {
            search.ask_all(ledger, id, self.paused_at);
        }
        self.by_id.insert(id, search);
        Ok(())
    }

    pub(super) fn is_over(&self, id: JobId, now: Instant) -> bool {
        self.by_id.get(&id).is_none_or(|search| {
            search.awaited.is_empty()
                || search.found.is_some_and(|found| found.copies > 1)
                || search.until <= now
        })
    }

    /// Returns the receipt of the job that a search has found, here or on another node.
    pub(super) fn found(&self, ledger: &Ledger<'_>, id: JobId) -> Result<Option<JobReceipt>> {
        match self.by_id.get(&id) {
            Some(search) => Ok(better(search.found, duplicate(ledger, id)?)),
            None => Ok(None),
        }
    }

    /// Ends the search for one submission.
    pub(super) fn end(&mut self, ledger: &mut Ledger<'_>, id: JobId) -> Result<()> {
        let ended = self.by_id.extract_if(id..=id, |_, search| {
            search.submissions -= 1;
            search.submissions == 0
        });
        for node in ended.flat_map(|(_, search)| search.rivals) {
            ledger.send(&node, Replication::Sought(id, duplicate(ledger, id)?));
        }
        Ok(())
    }

    /// Asks a node whose channel has started. It is new to the searches, or has lost their questions.
    pub(super) fn ask(&mut self, ledger: &mut Ledger<'_>, node: &NodeId) {
        for (id, search) in &mut self.by_id {
            if !search.is_settled && *node != ledger.me.node {
                search.outdated.remove(node);
                search.awaited.insert(node.clone());
                ledger.send(node, Replication::Seek(*id));
            }
        }
    }

    /// Repeats the searches after a pause.
    pub(super) fn resume(&mut self, ledger: &mut Ledger<'_>, pause: Duration) {
        let now = ledger.moment.now;
        // A second pause must not hide the peers whose links the first pause has broken.
        if self.thorough_until.is_none_or(|until| until + pause < now) {
            self.paused_at = now.checked_sub(pause);
        }
        self.thorough_until = Some(now + GREETING_WAIT);
        for (id, search) in self
            .by_id
            .iter_mut()
            .filter(|(_, search)| search.pauses < PAUSES_MAX)
        {
            search.pauses += 1;
            search.is_settled = false;
            search.outdated.clone_from(&search.awaited);
            search.ask_all(ledger, *id, self.paused_at);
        }
    }

    pub(super) fn disconnect(&mut self, node: &NodeId, has_left: bool) {
        for search in self
            .by_id
            .values_mut()
            .filter(|search| has_left || search.pauses == 0)
        {
            search.awaited.remove(node);
        }
    }

    pub(super) fn record_answer(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        id: JobId,
        found: Option<JobReceipt>,
    ) {
        if let Some(search) = self.by_id.get_mut(&id) {
            match search.outdated.remove(node) {
                true => ledger.send(node, Replication::Seek(id)),
                false => _ = search.awaited.remove(node),
            }
            search.found = better(search.found, found.map(|found| JobReceipt { id, ..found }));
        }
    }

    pub(super) fn answer(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        id: JobId,
    ) -> Result<()> {
        if let Some((deletion, seeker)) = ledger.deletion(id)?.zip(ledger.peers.holder(node)) {
            ledger.owe_tombstone(&seeker, deletion)?;
        }
        let found = duplicate(ledger, id)?;
        if let Some(search) = self.by_id.get_mut(&id).filter(|_| found.is_none()) {
            if ledger.me.node < *node {
                search.rivals.insert(node.clone());
                return Ok(());
            }
            // The other node goes first, so its earlier answer may no longer hold.
            if search.awaited.insert(node.clone()) {
                ledger.send(node, Replication::Seek(id));
            }
        }
        ledger.send(node, Replication::Sought(id, found));
        Ok(())
    }

    /// Keeps the tombstone of a deleted job if this node uses its key again. Otherwise a stale copy of that
    /// job could replace the new one, and take it along when the tombstone arrives.
    pub(super) fn record_deletion(
        &self,
        ledger: &mut Ledger<'_>,
        deletion: Tombstone,
    ) -> Result<()> {
        let is_reused = match ledger.tables.row(deletion.id)? {
            Some(row) => deletion.precedes(&row.record),
            None => self.by_id.contains_key(&deletion.id),
        };
        match is_reused {
            true => ledger.owe_tombstone(&ledger.me.clone(), deletion),
            false => Ok(()),
        }
    }
}

impl Search {
    fn ask_all(&mut self, ledger: &mut Ledger<'_>, id: JobId, paused_at: Option<Instant>) {
        let now = ledger.moment.now;
        let nodes: Vec<_> = match self.pauses {
            0 => ledger.peers.connected().cloned().collect(),
            _ => ledger.peers.connected_since(paused_at).cloned().collect(),
        };
        for node in nodes {
            if self.awaited.insert(node.clone()) {
                ledger.send(&node, Replication::Seek(id));
            }
        }
        self.until = now + PEER_WAIT;
    }
}

fn better(one: Option<JobReceipt>, other: Option<JobReceipt>) -> Option<JobReceipt> {
    one.into_iter()
        .chain(other)
        .max_by_key(|receipt| receipt.copies)
}

fn duplicate(ledger: &Ledger<'_>, id: JobId) -> Result<Option<JobReceipt>> {
    let Some(row) = ledger.tables.row(id)? else {
        return Ok(None);
    };
    let receipt = receipt(ledger, id, &row.record.status.holders)?;
    Ok(Some(JobReceipt {
        is_duplicate: true,
        ..receipt
    }))
}

/// Returns a receipt that counts this store, and the other holders that have confirmed their copies.
pub(super) fn receipt(ledger: &Ledger<'_>, id: JobId, holders: &[Holder]) -> Result<JobReceipt> {
    let mut receipt = JobReceipt {
        id,
        copies: 1,
        copies_on_disk: ledger.me.is_on_disk.into(),
        is_duplicate: false,
    };
    for holder in holders {
        if *holder != ledger.me
            && !ledger.presence(holder).is_gone()
            && !ledger.lacks(holder, id)?
        {
            receipt.copies += 1;
            receipt.copies_on_disk += usize::from(holder.is_on_disk);
        }
    }
    Ok(receipt)
}

/// A search must end even on a node that is paused all the time.
const PAUSES_MAX: u8 = 4;
/// How long a submission waits for a peer: for its answer about a key, and again for its copy.
pub(super) const PEER_WAIT: Duration = Duration::from_secs(4);
