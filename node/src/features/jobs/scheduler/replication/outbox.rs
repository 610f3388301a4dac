//! Sends each change of a job to its other holders, until they have confirmed it.
//!
//! The store records which jobs are *owed* to which holder, so nothing is forgotten in a restart or
//! an outage. Only the newest record of a job is sent, however often it has changed meanwhile.
//!
//! The copy of a new job leaves *early*, before its owner commits, so both nodes sync at the same time.
//! A crash may then leave the holder with a job that its owner does not know. The holder therefore
//! owes the job to the owner until the owner names a later commit, and sends it back if the channel
//! restarts first.

use std::collections::{BTreeMap, BTreeSet};

use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::placement::Event;
use crate::features::jobs::protocol::{Copied, JobCopy, JobMessage, Replication};
use crate::features::jobs::record::{Commit, Content, Tombstone};
use crate::features::jobs::scheduler::ledger::{Debt, Ledger};
use crate::features::jobs::scheduler::step::{BATCH_MAX, Phase};
use crate::features::jobs::status::Holder;
use crate::features::jobs::store::error::Result;

/// The progress of sending to one connected holder.
pub(super) struct Outbox {
    pub(super) holder: Holder,
    /// Jobs that have changed since the channel started. They go before the backlog, so that a
    /// submitter does not wait for it. Beyond [`FRESH_MAX`], jobs join the backlog.
    fresh: BTreeSet<JobId>,
    /// The id at which the search for other owed jobs goes on; none once it is complete.
    backlog: Option<u128>,
    /// The number of jobs that have joined the backlog since the channel started.
    overflow: usize,
    /// The unconfirmed copies, up to [`WINDOW_BYTES`].
    sent: BTreeMap<JobId, Sent>,
    sent_bytes: usize,
    /// Early copies that their owner may not have committed, up to [`FRESH_MAX`]. Further ones stay
    /// owed, and are sent when the channel restarts.
    doubtful: BTreeSet<JobId>,
    /// The owner's last commit before it admitted them.
    doubtful_after: u64,
    /// The number of unconfirmed tombstones. Beyond [`FRESH_MAX`], further ones wait in the store.
    sent_tombstones: usize,
    has_unsent_tombstones: bool,
    is_entrusted: bool,
}

struct Sent {
    bytes: usize,
    has_content: bool,
    /// Whether the job has changed since.
    is_outdated: bool,
}

impl Outbox {
    pub(super) fn new(holder: Holder) -> Self {
        Self {
            holder,
            fresh: BTreeSet::new(),
            backlog: Some(0),
            overflow: 0,
            sent: BTreeMap::new(),
            sent_bytes: 0,
            doubtful: BTreeSet::new(),
            doubtful_after: 0,
            sent_tombstones: 0,
            has_unsent_tombstones: true,
            is_entrusted: false,
        }
    }

    /// Whether every change is on its way, or will follow a copy that is.
    pub(super) fn has_sent_all(&self) -> bool {
        self.fresh.is_empty() && self.backlog.is_none() && !self.has_unsent_tombstones
    }

    pub(super) fn is_empty(&self) -> bool {
        self.has_sent_all() && self.sent.is_empty() && self.sent_tombstones == 0
    }

    pub(super) fn unsent(&self) -> usize {
        self.fresh.len() + self.backlog.map_or(0, |_| self.overflow.max(1))
    }

    pub(super) fn unconfirmed(&self) -> usize {
        self.unsent() + self.sent.len()
    }

    pub(super) fn add(&mut self, ledger: &mut Ledger<'_>, debt: Debt) {
        match debt {
            Debt::Copy(id) => {
                self.doubtful.remove(&id);
                if let Some(sent) = self.sent.get_mut(&id) {
                    sent.is_outdated = true;
                } else if self.fresh.len() < FRESH_MAX {
                    self.fresh.insert(id);
                } else {
                    self.overflow = self.backlog.map_or(1, |_| self.overflow + 1);
                    self.backlog = Some(self.backlog.map_or(id.0, |next| next.min(id.0)));
                }
            }
            Debt::Tombstone(tombstone) if self.sent_tombstones < FRESH_MAX => {
                self.send_tombstone(ledger, tombstone)
            }
            Debt::Tombstone(_) => self.has_unsent_tombstones = true,
        }
    }

    /// Sends as much as the window allows.
    pub(super) fn send(
        &mut self,
        ledger: &mut Ledger<'_>,
        is_early: impl Fn(JobId) -> bool,
    ) -> Result<()> {
        if self.has_unsent_tombstones && self.sent_tombstones == 0 {
            let tombstones = ledger
                .tables
                .tombstones
                .owed(self.holder.store, BATCH_MAX)?;
            self.has_unsent_tombstones = tombstones.len() == BATCH_MAX;
            for tombstone in tombstones {
                self.send_tombstone(ledger, tombstone);
            }
        }
        // A job with an outdated copy under way is sent again later. Other jobs must not reach their new owner before it.
        if ledger.moment.phase != Phase::Staying && self.sent.values().any(|sent| sent.is_outdated)
        {
            return Ok(());
        }
        let mut copies = Vec::new();
        while let Some(id) = self.next_to_send(ledger)? {
            copies.extend(self.make_copy(ledger, id)?);
        }
        seal(ledger, &mut copies);
        let node = &self.holder.node;
        let mut waiting = ledger
            .effects
            .after_commit
            .messages
            .get(node)
            .into_iter()
            .flatten();
        let may_overtake = !waiting.any(|message| {
            matches!(
                message,
                JobMessage::Replication(Replication::Hello(_) | Replication::Forget(_))
            )
        });
        for mut copy in copies.into_iter().map(Box::new) {
            if may_overtake && is_early(copy.record.id) {
                copy.commit = ledger.tables.summary.commit(false);
                ledger
                    .effects
                    .before_commit
                    .send(node, Replication::EarlyCopy(copy));
            } else {
                ledger.send(node, Replication::Copy(copy));
            }
        }
        Ok(())
    }

    fn next_to_send(&mut self, ledger: &mut Ledger<'_>) -> Result<Option<JobId>> {
        if self.sent_bytes < WINDOW_BYTES
            && let Some(id) = self.fresh.pop_first()
        {
            return Ok(Some(id));
        }
        // The backlog leaves most of the window to new jobs.
        while let Some(from) = self.backlog.filter(|_| self.sent_bytes < WINDOW_BYTES / 4) {
            let next = ledger.tables.next_owed(self.holder.store, from)?;
            self.backlog = next.and_then(|id| id.0.checked_add(1));
            if next.is_some_and(|id| !self.sent.contains_key(&id)) {
                self.overflow = self.overflow.saturating_sub(1);
                return Ok(next);
            }
        }
        Ok(None)
    }

    fn make_copy(&mut self, ledger: &mut Ledger<'_>, id: JobId) -> Result<Option<JobCopy>> {
        let Some(lacks_content) = ledger.tables.owed(self.holder.store, id)? else {
            return Ok(None);
        };
        // The tombstone of an earlier job with the same key goes first, so that the holder never has to choose between the two.
        if self.has_unsent_tombstones
            && let Some(tombstone) = ledger.tables.tombstones.get(self.holder.store, id)?
        {
            self.send_tombstone(ledger, tombstone);
        }
        let record = ledger.tables.indexed_row(id)?.record;
        let has_content =
            lacks_content || record.status.state == JobState::Done || id.is_schedule();
        let content = has_content.then(|| ledger.tables.content(id)).transpose()?;
        let bytes = content.as_ref().map_or(0, Content::bytes) + COPY_BYTES;
        self.sent_bytes += bytes;
        self.sent.insert(
            id,
            Sent {
                bytes,
                has_content,
                is_outdated: false,
            },
        );
        Ok(Some(JobCopy {
            record,
            content,
            commit: ledger.commit(),
        }))
    }

    fn send_tombstone(&mut self, ledger: &mut Ledger<'_>, tombstone: Tombstone) {
        self.sent_tombstones += 1;
        ledger.send(&self.holder.node, Replication::Forget(tombstone));
    }

    /// Gives the holder the tombstones for other stores, once, because this node may not come back.
    pub(super) fn entrust(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        if self.has_unsent_tombstones || std::mem::replace(&mut self.is_entrusted, true) {
            return Ok(());
        }
        for owed in ledger.tables.tombstones.newest(ENTRUSTED_MAX)? {
            if owed.store != self.holder.store {
                self.sent_tombstones += 1;
                ledger.send(&self.holder.node, Replication::Entrust(owed));
            }
        }
        Ok(())
    }

    pub(super) fn confirm_tombstone(
        &mut self,
        ledger: &mut Ledger<'_>,
        tombstone: Tombstone,
    ) -> Result<()> {
        self.sent_tombstones = self.sent_tombstones.saturating_sub(1);
        let tombstones = &mut ledger.tables.tombstones;
        if tombstones.get(self.holder.store, tombstone.id)? == Some(tombstone) {
            tombstones.remove(self.holder.store, tombstone.id)?;
        }
        Ok(())
    }

    pub(super) fn confirm_copy(
        &mut self,
        ledger: &mut Ledger<'_>,
        id: JobId,
        copied: Copied,
    ) -> Result<()> {
        let holder = &self.holder;
        let Some(sent) = self.sent.remove(&id) else {
            return Ok(());
        };
        self.sent_bytes -= sent.bytes;
        // This counts even if the job has dropped the holder meanwhile, or it would be chosen again.
        let is_full = match copied {
            Copied::Stored => false,
            Copied::LacksContent => sent.has_content,
            Copied::NoRoom => true,
            Copied::Refused => ledger
                .tables
                .row(id)?
                .is_some_and(|row| row.record.status.owner != *holder),
        };
        if is_full {
            ledger.peers.set_full(&holder.node);
        }
        let Some(lacks_content) = ledger.tables.owed(holder.store, id)? else {
            return Ok(());
        };
        match copied {
            Copied::Stored => {
                ledger.tables.set_owed(holder.store, id, None)?;
                match sent.is_outdated {
                    true => ledger.owe(holder, id, lacks_content && !sent.has_content),
                    false => Ok(()),
                }
            }
            Copied::LacksContent if !is_full => ledger.owe(holder, id, true),
            Copied::Refused => {
                ledger.reconcile(ledger.tables.indexed_row(id)?, Event::Withdrawn(holder))
            }
            Copied::LacksContent | Copied::NoRoom => {
                ledger.reconcile(ledger.tables.indexed_row(id)?, Event::NoRoom(holder))
            }
        }
    }

    /// Records that the owner of a job may have lost it, unless it makes a commit after this one.
    pub(super) fn doubt(
        &mut self,
        ledger: &mut Ledger<'_>,
        id: JobId,
        commit: Commit,
    ) -> Result<()> {
        let row = ledger.tables.row(id)?;
        if !row.is_some_and(|row| row.record.status.holders.contains(&self.holder)) {
            return Ok(());
        }
        if self.doubtful.len() < FRESH_MAX && ledger.tables.owed(self.holder.store, id)?.is_none() {
            self.doubtful.insert(id);
            self.doubtful_after = commit.number;
        }
        ledger.tables.set_owed(self.holder.store, id, Some(true))
    }

    /// Ends the doubts about the jobs that the holder had admitted before it made this commit.
    pub(super) fn end_doubts(&mut self, ledger: &mut Ledger<'_>, commit: Commit) -> Result<()> {
        while commit.number > self.doubtful_after
            && let Some(id) = self.doubtful.pop_first()
        {
            ledger.tables.set_owed(self.holder.store, id, None)?;
        }
        Ok(())
    }
}

/// Signs the tasks that were submitted on this node.
fn seal(ledger: &Ledger<'_>, copies: &mut [JobCopy]) {
    let tasks = copies.iter_mut().filter_map(
        |JobCopy {
             record, content, ..
         }| match content {
            Some(Content::Task(task)) if record.spec.is_from(&ledger.me.node) => {
                Some((record.id, &*record.spec, task))
            }
            _ => None,
        },
    );
    ledger.sealer.sign(&mut tasks.collect::<Vec<_>>());
}

const FRESH_MAX: usize = 65_536;
const WINDOW_BYTES: usize = 4 << 20;
/// The bytes that a copy counts for in the window, besides its content.
const COPY_BYTES: usize = 1_024;
/// More would delay the hand-over of jobs, which matter more.
const ENTRUSTED_MAX: usize = 10_000;
