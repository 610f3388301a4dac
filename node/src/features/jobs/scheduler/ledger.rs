//! The one way in which a job changes.

use std::collections::VecDeque;

use tidings_identity::NodeId;
use tokio::time::Instant;
use tracing::trace;

use super::charges::Charges;
use super::clock::Time;
use super::peers::Peers;
use super::step::{Effects, Moment};
use crate::features::jobs::config::{DAY_MS, JobsConfig};
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::notes::Notes;
use crate::features::jobs::placement::{self, Event, Kept, Knowledge, Plan, Presence, invariants};
use crate::features::jobs::protocol::JobMessage;
use crate::features::jobs::record::{Commit, Content, Record, Tombstone};
use crate::features::jobs::seal::Sealer;
use crate::features::jobs::stats::JobStats;
use crate::features::jobs::status::{Holder, Status};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::{NEVER_MS, Tables, Timer};

/// The store and the surroundings of one step. It carries out the plans of the [reconciler](placement),
/// and lists each change for the parts of the scheduler.
pub(crate) struct Ledger<'a> {
    pub(super) tables: Tables<'a>,
    /// This store.
    pub(super) me: Holder,
    pub(super) moment: &'a Moment,
    pub(super) time: Time,
    pub(super) config: &'a JobsConfig,
    pub(super) peers: &'a mut Peers,
    pub(super) charges: &'a mut Charges,
    pub(super) sealer: &'a Sealer,
    pub(super) stats: &'a mut JobStats,
    pub(super) effects: &'a mut Effects,
    /// The changes, debts, possible twins and [orphans](Kept::is_orphan) that the parts have not seen yet.
    pub(super) changes: VecDeque<Change>,
    pub(super) debts: Vec<(Holder, Debt)>,
    pub(super) twin_sources: Vec<(JobId, Holder)>,
    pub(super) orphans: Vec<JobId>,
    /// The new jobs that certainly no other node has.
    pub(super) created: Vec<(JobId, Origin)>,
}

/// A job before and after a change. A new job has no `old` row, and a forgotten one no `new` row.
pub(super) struct Change {
    pub(super) old: Option<Row>,
    pub(super) new: Option<Row>,
}

/// Where the id of a job comes from.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    Unnamed,
    Keyed,
    /// It is the run of a schedule.
    Run,
}

/// Something that this store has to send to another holder.
#[derive(Clone, Copy)]
pub(super) enum Debt {
    Copy(JobId),
    Tombstone(Tombstone),
}

impl Ledger<'_> {
    /// Stores a change that this node has decided, and owes it to the other holders.
    pub(super) fn decide(&mut self, old: Option<Row>, new: Row) -> Result<()> {
        let plan = self.plan(
            old.as_ref(),
            &new.record,
            Event::Decided(&new.record.status),
        );
        self.carry_out(old, new, plan)
    }

    /// Does what an event requires for a stored job.
    pub(super) fn reconcile(&mut self, row: Row, event: Event<'_>) -> Result<()> {
        let plan = self.plan(Some(&row), &row.record, event);
        self.carry_out(Some(row.clone()), row, plan)
    }

    /// Merges another store's record with this store's. A job that is new here needs its content.
    pub(super) fn merge(
        &mut self,
        old: Option<Row>,
        from: &Holder,
        theirs: Record,
        content: Option<Content>,
    ) -> Result<()> {
        let plan = self.plan(old.as_ref(), &theirs, Event::Copy(from, &theirs.status));
        let spec = theirs.spec.clone();
        let id = theirs.id;
        let has_unheard_wake_up = match &old {
            Some(old) if old.record.notes.is_woken => {
                old.is_owned || self.tables.owed(from.store, id)?.is_some()
            }
            _ => false,
        };
        let brings_wake_up = theirs.notes.is_woken;
        let notes = theirs.notes.clone();
        let mut new = old.clone().unwrap_or_else(|| Row::new(theirs, false));
        if matches!(&plan, Plan::Keep(kept) if kept.is_from_copy) {
            // A record that release 0.5 has stored lacks its notes.
            new.record.notes = Notes {
                parent: notes.parent.or(new.record.notes.parent),
                ..notes
            };
        }
        if let (Plan::Keep(kept), Some(content)) = (&plan, content)
            && kept.is_from_copy
        {
            if content.task().is_some() {
                new.record.spec = spec;
            }
            self.tables.write_content(&mut new, content)?;
        }
        self.carry_out(old, new, plan)?;
        // A former owner may have confirmed a wake-up after another node took over. Keep the wake-up even though its
        // record has the lower rank.
        if (has_unheard_wake_up || brings_wake_up)
            && let Some(row) = self.tables.row(id)?
            && (row.is_owned || has_unheard_wake_up)
            && !row.record.notes.is_woken
            && !row.record.status.state.has_ended()
        {
            self.wake_up(row)?;
        }
        Ok(())
    }

    /// Ends the delay of a job, or the delay that follows its running attempt. If this node is not the owner, it asks
    /// the owner to do so.
    pub(super) fn wake_up(&mut self, old: Row) -> Result<()> {
        let mut new = old.clone();
        new.record.notes.is_woken = true;
        if !old.is_owned {
            self.owe(&old.record.status.owner, old.record.id, false)?;
            return self.save(Some(old), new);
        }
        if old.record.status.due_ms().is_some() {
            self.time.requeue(&mut new.record, None);
        }
        self.decide(Some(old), new)
    }

    /// Stores a job in place of an earlier one with the same key, whose holders then get it too.
    pub(super) fn succeed(
        &mut self,
        earlier: Row,
        from: &Holder,
        later: Record,
        content: Option<Content>,
    ) -> Result<()> {
        let id = later.id;
        let holders = earlier.record.status.holders.clone();
        self.write(Some(earlier), None)?;
        self.merge(None, from, later, content)?;
        for holder in &holders {
            if !matches!(self.presence(holder), Presence::Here | Presence::Replaced) {
                self.reconcile(self.tables.indexed_row(id)?, Event::Share(holder))?;
            }
        }
        Ok(())
    }

    /// Forgets a job that has ended. A schedule is configuration, so it stays until a user deletes it.
    pub(super) fn purge(&mut self, row: Row) -> Result<()> {
        if row.record.id.is_schedule() {
            return self.postpone(row, NEVER_MS);
        }
        let unaware = self.unaware_holders(&row.record)?;
        self.reconcile(row, Event::Purge(&unaware))
    }

    /// Forgets a job that a user has deleted or another holder has purged.
    pub(super) fn bury(&mut self, row: Row, tombstone: Tombstone) -> Result<()> {
        let event = match tombstone.is_deletion {
            true => Event::Deleted,
            false => Event::Purged,
        };
        match self.plan(Some(&row), &row.record, event) {
            Plan::Forget(stores) => self.forget(row, &stores, tombstone),
            Plan::Keep(kept) => self.keep(Some(row.clone()), row, kept),
        }
    }

    pub(super) fn presence(&self, holder: &Holder) -> Presence {
        match holder.node == self.me.node {
            true if holder.store == self.me.store => Presence::Here,
            true => Presence::Replaced,
            false => self.peers.presence(holder, self.moment.now),
        }
    }

    /// Whether the scheduler has heard of all peers that the node has found.
    pub(super) fn knows_peers(&self) -> bool {
        self.moment
            .peer_count
            .is_some_and(|count| count <= self.peers.connected().count())
    }

    fn plan(&self, old: Option<&Row>, record: &Record, event: Event<'_>) -> Plan {
        placement::reconcile(
            old.map(Row::held),
            record.spec.copies,
            event,
            &Stores { ledger: self },
        )
    }

    /// `new` has everything of the job that the plan does not decide.
    fn carry_out(&mut self, old: Option<Row>, new: Row, plan: Plan) -> Result<()> {
        match plan {
            Plan::Keep(kept) => self.keep(old, new, kept),
            Plan::Forget(stores) => {
                let tombstone = Tombstone::of(&new.record, false);
                self.forget(new, &stores, tombstone)
            }
        }
    }

    fn keep(&mut self, old: Option<Row>, mut new: Row, kept: Kept) -> Result<()> {
        let id = new.record.id;
        let state = kept.status.state;
        let has_new_state = old
            .as_ref()
            .is_some_and(|old| old.record.status.state != state);
        if kept.is_decision && has_new_state && state.has_ended() {
            self.stats.ended.add(state, 1);
        }
        self.stats.taken_over += u64::from(kept.is_takeover && !state.has_ended());
        self.tables.summary.lacks_copies |= kept.lacks_copy;
        self.twin_sources
            .extend(kept.twin_source.map(|source| (id, source)));
        self.orphans.extend(kept.is_orphan.then_some(id));
        for (holder, needs_content) in &kept.tell {
            self.owe(holder, id, *needs_content)?;
        }
        new.record.status = kept.status;
        new.is_owned = kept.is_owned;
        if old.as_ref() == Some(&new) {
            return Ok(());
        }
        self.save(old, new)
    }

    fn forget(&mut self, row: Row, stores: &[Holder], tombstone: Tombstone) -> Result<()> {
        for store in stores {
            self.owe_tombstone(store, tombstone)?;
        }
        self.write(Some(row), None)
    }

    /// Sets the time at which retention looks at a job again.
    pub(super) fn postpone(&mut self, old: Row, due_ms: u64) -> Result<()> {
        let mut new = old.clone();
        new.due_ms = due_ms;
        self.write(Some(old), Some(new))
    }

    /// Stores a row, and tells no other holder.
    pub(super) fn save(&mut self, old: Option<Row>, mut new: Row) -> Result<()> {
        new.due_ms = self.timer_ms(old.as_ref(), &new);
        self.limit_texts(&mut new.record);
        self.write(old, Some(new))
    }

    /// Unfinished jobs cannot be evicted, so their texts must not take the store far beyond its limits.
    fn limit_texts(&self, Record { status, notes, .. }: &mut Record) {
        let is_open = !status.state.has_ended();
        let is_over_limit = is_open && self.tables.summary.open.bytes > self.bytes_max().1 as u64;
        if self.stats.is_store_failing || is_over_limit {
            notes.drop_texts();
            if let Some(error) = status.error.as_mut().filter(|_| is_open) {
                error.truncate(error.floor_char_boundary(SHORT_ERROR_BYTES));
            }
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
    fn write(&mut self, old: Option<Row>, new: Option<Row>) -> Result<()> {
        if let Some(row) = new.as_ref().or(old.as_ref()) {
            trace!(job = %row.record.id, is_kept = new.is_some(), status = ?row.record.status, "a job has changed");
        }
        if cfg!(debug_assertions) {
            self.assert_invariants(old.as_ref(), new.as_ref())?;
        }
        self.effects.commits = true;
        self.tables.write(old.as_ref(), new.as_ref())?;
        self.charges
            .follow(&self.moment.accounts, old.as_ref(), new.as_ref());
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

    fn assert_invariants(&self, old: Option<&Row>, new: Option<&Row>) -> Result<()> {
        let Some(id) = new.or(old).map(|row| row.record.id) else {
            return Ok(());
        };
        assert_eq!(
            self.tables.row(id)?.as_ref(),
            old,
            "a change begins with the stored row"
        );
        if let Some(new) = new {
            let unaware = self.unaware_holders(&new.record)?;
            let is_owed = |holder: &Holder| unaware.contains(holder);
            let broken = invariants::broken_by(old.map(Row::held), new.held(), &self.me, is_owed);
            assert_eq!(broken, None, "{:?} writes {new:?} over {old:?}", self.me);
        }
        Ok(())
    }

    /// Returns the holders that have not confirmed the present record of a job.
    pub(super) fn unaware_holders(&self, record: &Record) -> Result<Vec<Holder>> {
        let mut unaware = Vec::new();
        for holder in &record.status.holders {
            let owed = self.tables.owed(holder.store, record.id)?;
            unaware.extend(owed.map(|_| holder.clone()));
        }
        Ok(unaware)
    }

    /// Returns the tombstone that this store has kept of a deleted job.
    pub(super) fn deletion(&self, id: JobId) -> Result<Option<Tombstone>> {
        self.tables.tombstones.get(self.me.store, id)
    }

    pub(super) fn owe_tombstone(&mut self, holder: &Holder, tombstone: Tombstone) -> Result<()> {
        self.effects.commits = true;
        self.debts
            .push((holder.clone(), Debt::Tombstone(tombstone)));
        self.tables
            .tombstones
            .add(holder.store, tombstone, self.time.latest_ms)
    }

    /// Records that a holder has to hear of a job's present record.
    pub(super) fn owe(&mut self, holder: &Holder, id: JobId, lacks_content: bool) -> Result<()> {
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

/// The stores of the cluster, as candidates for copies.
struct Stores<'a, 'b> {
    ledger: &'a Ledger<'b>,
}

impl Knowledge for Stores<'_, '_> {
    fn me(&self) -> &Holder {
        &self.ledger.me
    }

    fn presence(&self, holder: &Holder) -> Presence {
        self.ledger.presence(holder)
    }

    fn choose(&self, holders: &[Holder]) -> Option<Holder> {
        self.ledger.peers.choose(holders, self.ledger.moment.now)
    }
}

const SHORT_ERROR_BYTES: usize = 64;
