//! Looks for the key of a job on all connected nodes. If two nodes seek the same key at the same time,
//! the one with the smaller name goes first.
//!
//! A store may still have a job that is deleted elsewhere. So a search hears from all nodes, and ignores a job of
//! which any of them has a tombstone. The submissions of one key share a search. It is repeated for those that have
//! arrived after its questions left, because the job may have been deleted in between.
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
use crate::features::jobs::protocol::{Generations, Replication};
use crate::features::jobs::record::Tombstone;
use crate::features::jobs::scheduler::ledger::Ledger;
use crate::features::jobs::scheduler::peers::GREETING_WAIT;
use crate::features::jobs::status::Holder;
use crate::features::jobs::store::error::Result;

#[derive(Default)]
pub(super) struct KeySearches {
    by_id: BTreeMap<JobId, Search>,
    /// The searches that a submission has joined too late.
    to_repeat: BTreeSet<JobId>,
    step: Step,
    /// Until when new searches are thorough, because their submissions may have waited through a pause.
    thorough_until: Option<Instant>,
    paused_at: Option<Instant>,
}

/// The number of a step of the scheduler. Questions leave at the end of their step.
#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
pub(super) struct Step(u64);

struct Search {
    began: Step,
    /// Whether this node knows the answer without asking.
    is_settled: bool,
    /// The search is thorough if this is not zero.
    pauses: u8,
    awaited: BTreeSet<NodeId>,
    /// The awaited nodes whose next answers may be from before a pause.
    outdated: BTreeSet<NodeId>,
    until: Instant,
    findings: Findings,
    /// The nodes that seek the same job, and get their answer when this search is over.
    rivals: BTreeSet<NodeId>,
    submissions: usize,
}

/// The combined answers of the stores that were asked for the job with a key.
#[derive(Clone, Copy, Default)]
pub(super) struct Findings {
    /// The order of the latest job, and its receipt with the most copies. Receipts differ, because the
    /// holder of an early copy does not know whether the owner has stored the job.
    stored: Option<(u64, JobReceipt)>,
    /// The latest job that is forgotten.
    pub(super) forgotten: Option<Tombstone>,
    /// Whether a node has not answered.
    pub(super) is_incomplete: bool,
}

impl KeySearches {
    pub(super) fn step(&self) -> Step {
        self.step
    }

    /// Begins the search for a submission, or lets it join the present one.
    pub(super) fn join(&mut self, ledger: &mut Ledger<'_>, id: JobId, is_key_new: bool) {
        let Some(search) = self.by_id.get_mut(&id) else {
            return self.begin(ledger, id, is_key_new, 1);
        };
        search.submissions += 1;
        self.to_repeat
            .extend((search.began < self.step).then_some(id));
    }

    fn begin(&mut self, ledger: &mut Ledger<'_>, id: JobId, is_key_new: bool, submissions: usize) {
        let is_thorough = self
            .thorough_until
            .is_some_and(|until| ledger.moment.now < until);
        let is_settled = is_key_new && !is_thorough;
        let mut search = Search {
            began: self.step,
            is_settled,
            pauses: is_thorough.into(),
            awaited: BTreeSet::new(),
            outdated: BTreeSet::new(),
            until: ledger.moment.now + PEER_WAIT,
            findings: Findings::default(),
            rivals: BTreeSet::new(),
            submissions,
        };
        if !is_settled {
            search.ask_all(ledger, id, self.paused_at);
        }
        self.by_id.insert(id, search);
    }

    /// Whether a submission that has arrived in the given step need not wait any longer.
    pub(super) fn is_over(&self, id: JobId, arrived: Step, now: Instant) -> bool {
        self.by_id.get(&id).is_none_or(|search| {
            search.awaited.is_empty() && arrived <= search.began || search.until <= now
        })
    }

    /// Repeats the answered searches that later submissions wait for. Call it after the admissions of a step.
    pub(super) fn end_step(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        let is_answered = |id: &JobId| self.by_id[id].awaited.is_empty();
        let answered: Vec<_> = self.to_repeat.extract_if(.., is_answered).collect();
        for id in answered {
            let submissions = self.by_id[&id].submissions;
            self.remove(ledger, id)?;
            self.begin(ledger, id, false, submissions);
            // A node without peers gets no answer that would cause another step.
            ledger.wake();
        }
        self.step.0 += 1;
        Ok(())
    }

    /// Returns what a search has found, here and on other nodes.
    pub(super) fn findings(&self, ledger: &Ledger<'_>, id: JobId) -> Result<Findings> {
        let Some(search) = self.by_id.get(&id) else {
            return Ok(Findings::default());
        };
        let mut findings = search.findings;
        let (receipt, generations) = look_up(ledger, id)?;
        findings.add(receipt, generations);
        findings.is_incomplete = !search.awaited.is_empty();
        Ok(findings)
    }

    /// Ends the search for one submission.
    pub(super) fn end(&mut self, ledger: &mut Ledger<'_>, id: JobId) -> Result<()> {
        let Some(search) = self.by_id.get_mut(&id) else {
            return Ok(());
        };
        search.submissions -= 1;
        match search.submissions {
            0 => self.remove(ledger, id),
            _ => Ok(()),
        }
    }

    /// Removes a search, and answers the nodes that have waited for it.
    fn remove(&mut self, ledger: &mut Ledger<'_>, id: JobId) -> Result<()> {
        self.to_repeat.remove(&id);
        let removed = self.by_id.remove(&id);
        for node in removed.into_iter().flat_map(|search| search.rivals) {
            let (receipt, generations) = look_up(ledger, id)?;
            ledger.send(&node, Replication::Sought(id, receipt, generations));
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
        generations: Generations,
    ) {
        if let Some(search) = self.by_id.get_mut(&id) {
            match search.outdated.remove(node) {
                true => ledger.send(node, Replication::Seek(id)),
                false => _ = search.awaited.remove(node),
            }
            search
                .findings
                .add(found.map(|found| JobReceipt { id, ..found }), generations);
        }
    }

    pub(super) fn answer(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        id: JobId,
    ) -> Result<()> {
        let (found, generations) = look_up(ledger, id)?;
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
        ledger.send(node, Replication::Sought(id, found, generations));
        Ok(())
    }
}

impl Findings {
    fn add(&mut self, receipt: Option<JobReceipt>, generations: Generations) {
        let stored = generations.stored.zip(receipt);
        self.stored = self
            .stored
            .into_iter()
            .chain(stored)
            .max_by_key(|(order, receipt)| (*order, receipt.copies));
        self.forgotten = self
            .forgotten
            .into_iter()
            .chain(generations.forgotten)
            .max_by_key(|tombstone| tombstone.order);
    }

    /// Returns the receipt of the job that has the key, if there is one.
    pub(super) fn duplicate(&self) -> Option<JobReceipt> {
        let (order, receipt) = self.stored?;
        let is_deleted = self
            .forgotten
            .is_some_and(|tombstone| tombstone.is_deletion && tombstone.order >= order);
        (!is_deleted).then_some(receipt)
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

/// Returns what this store knows of a key.
fn look_up(ledger: &Ledger<'_>, id: JobId) -> Result<(Option<JobReceipt>, Generations)> {
    let status = ledger.tables.row(id)?.map(|row| row.record.status);
    let receipt = status
        .as_ref()
        .map(|status| receipt(ledger, id, &status.holders))
        .transpose()?;
    let generations = Generations {
        stored: status.map(|status| status.order),
        forgotten: ledger.tables.tombstones.latest(id)?,
    };
    Ok((
        receipt.map(|receipt| JobReceipt {
            is_duplicate: true,
            ..receipt
        }),
        generations,
    ))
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
