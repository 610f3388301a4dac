//! Moves the jobs of a leaving node to nodes that stay.
//!
//! The node deletes nothing, so it can come back. It works in passes over its store. After each pass it
//! waits for a round trip to the staying peers. That confirms the copies, and shows that each peer has
//! heard of this node's leaving before it began to leave itself. So two nodes never rely on each other.

use std::collections::{BTreeMap, BTreeSet};

use super::dispatch::Dispatch;
use super::ledger::{Change, Ledger};
use super::replication::Replicator;
use super::retention::Retention;
use super::step::BATCH_MAX;
use crate::features::jobs::placement::Event;
use crate::features::jobs::placement::goals::{Goal, Placement, Stores};
use crate::features::jobs::record::Record;
use crate::features::jobs::stats::JobHandOver;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::search::Sweep;
use crate::features::jobs::store::summary::Row;

pub(super) struct HandOver {
    goals: &'static [Goal],
    stores: Stores,
    pass: Option<Pass>,
    last_goal: Option<Goal>,
    /// The goals for which a further pass is useless, because no job has come to miss them since the last began.
    exhausted: BTreeSet<Goal>,
    /// The number of submissions at the time when staying peers last had all jobs that they could take.
    secured_at: Option<u64>,
    /// The staying holders of the unfinished jobs at that time. Each job needs only one of them.
    secured_by: Vec<Vec<u64>>,
}

struct Pass {
    goal: Goal,
    sweep: Sweep,
}

impl HandOver {
    pub(super) fn new(ledger: &Ledger<'_>) -> Self {
        let open = ledger.tables.summary.open;
        let is_large = open.jobs > MOVED_JOBS_MAX || open.bytes > MOVED_BYTES_MAX;
        Self {
            goals: match ledger.me.is_on_disk && is_large {
                true => &[Goal::Verified, Goal::OneCopy],
                false => &Goal::ALL,
            },
            stores: Stores {
                mine: ledger.me.store,
                staying: BTreeMap::new(),
            },
            pass: None,
            last_goal: None,
            exhausted: BTreeSet::new(),
            secured_at: None,
            secured_by: Vec::new(),
        }
    }

    /// Notices a job that needs copying again, or that the scan would skip because its state has changed.
    pub(super) fn follow(&mut self, ledger: &mut Ledger<'_>, change: &Change) -> Result<()> {
        let Some(new) = &change.new else {
            return Ok(());
        };
        let status = &new.record.status;
        let old = change.old.as_ref().map(|old| &old.record.status);
        let has_moved = old.is_none_or(|old| {
            old.owner != status.owner
                || old.holders != status.holders
                || old.state.has_ended() && !status.state.has_ended()
        });
        let may_escape = self.pass.is_some() && old.is_some_and(|old| old.state != status.state);
        if !has_moved && !may_escape {
            return Ok(());
        }
        let placed = new.record.placement();
        for goal in self
            .goals
            .iter()
            .filter(|goal| self.stores.misses(**goal, &placed))
        {
            if *goal == Goal::Verified {
                let is_widened = |old: &Row| self.only_gains_holders(&old.record, &new.record);
                if !change.old.as_ref().is_some_and(is_widened) {
                    self.secured_at = None;
                }
                // A further pass would send all records again.
                if let Some(row) = ledger.tables.row(new.record.id)? {
                    ledger.reconcile(row, Event::HandOver(Goal::Verified))?;
                }
            } else {
                self.exhausted.remove(goal);
            }
        }
        Ok(())
    }

    /// Whether a job keeps its owner and the staying holders on which it has relied so far.
    fn only_gains_holders(&self, old: &Record, new: &Record) -> bool {
        let (old, new) = (old.placement(), new.placement());
        let mut staying = self.stores.holders(&old).peekable();
        (old.is_open, old.owner) == (new.is_open, new.owner)
            && staying.peek().is_some()
            && staying.all(|store| new.holders.contains(&store))
    }

    pub(super) fn advance(
        &mut self,
        ledger: &mut Ledger<'_>,
        replicator: &mut Replicator,
        dispatch: &mut Dispatch,
        retention: &Retention,
    ) -> Result<()> {
        let stores = Stores {
            mine: ledger.me.store,
            staying: ledger.peers.staying(ledger.moment.now),
        };
        if stores != self.stores {
            // A new peer does not invalidate the copies that other peers have confirmed.
            let is_unplaced = |placed: &Placement| self.stores.holders(placed).count() == 0;
            let stays_verified = self.secured_at.is_some()
                && self
                    .stores
                    .staying
                    .keys()
                    .all(|store| stores.staying.contains_key(store))
                && ledger.tables.summary.count_placed(is_unplaced) == 0;
            self.stores = stores;
            self.pass = None;
            self.last_goal = None;
            self.exhausted.clear();
            let has_holder = |holders: &Vec<u64>| {
                holders
                    .iter()
                    .any(|store| self.stores.staying.contains_key(store))
            };
            if stays_verified {
                self.exhausted.insert(Goal::Verified);
            } else if !self.secured_by.iter().all(has_holder)
                || self.count(ledger, Goal::Verified) > 0
            {
                self.secured_at = None;
            }
            replicator.ask_for_round_trips();
        }
        dispatch.set_paused(ledger, self.count(ledger, Goal::NewOwner) > 0);
        if self.pass.is_none() && replicator.has_round_trips(ledger) {
            let most_urgent = self.missed_goals(ledger).next();
            if most_urgent.is_some_and(|goal| goal <= Goal::OneCopy) {
                self.secured_at = None;
            } else if replicator.has_delivered(ledger) {
                self.secured_at = Some(ledger.stats.submitted);
                let open = ledger
                    .tables
                    .summary
                    .placements
                    .keys()
                    .filter(|placed| placed.is_open);
                self.secured_by = open
                    .map(|placed| self.stores.holders(placed).collect())
                    .collect();
            }
            // The goals take turns, because new submissions may keep missing an urgent one.
            let goal = self
                .missed_goals(ledger)
                .find(|goal| Some(*goal) > self.last_goal)
                .or(most_urgent);
            // The new owner's inquiry about an attempt must not overtake this node's offer.
            self.last_goal =
                goal.filter(|goal| *goal != Goal::NewOwner || !dispatch.awaits_inquiries(ledger));
            self.exhausted.extend(self.last_goal);
            self.pass = self.last_goal.map(|goal| Pass {
                goal,
                sweep: if goal > Goal::OneCopy {
                    Sweep::open()
                } else {
                    Sweep::all()
                },
            });
        }
        let Some(mut pass) = self.pass.take() else {
            return Ok(());
        };
        for row in pass.sweep.next(&mut ledger.tables, BATCH_MAX)? {
            if self.stores.misses(pass.goal, &row.record.placement()) {
                let row = retention.credit_outages(ledger, row)?;
                self.pursue(ledger, pass.goal, row)?;
            }
        }
        if pass.sweep.is_complete() {
            replicator.ask_for_round_trips();
        } else {
            self.pass = Some(pass);
        }
        ledger.wake();
        Ok(())
    }

    /// Brings a job closer to a goal. The heir of a schedule must hold its unfinished run, which a full holder
    /// may have refused. Otherwise the next run would overlap it.
    fn pursue(&self, ledger: &mut Ledger<'_>, goal: Goal, row: Row) -> Result<()> {
        let Record { id, status, .. } = &row.record;
        let run = match goal == Goal::NewOwner && id.is_schedule() {
            true => ledger.tables.last_run(*id)?,
            false => None,
        };
        let heir = run
            .iter()
            .filter(|run| !run.record.status.state.has_ended())
            .flat_map(|run| &run.record.status.holders)
            .filter_map(|holder| {
                let has_room = *self.stores.staying.get(&holder.store)?;
                Some((status.holders.contains(holder), has_room, holder))
            })
            .max();
        let event = match heir {
            Some((true, _, heir)) => Event::GiveTo(heir),
            Some((false, true, heir)) => Event::Share(heir),
            _ => Event::HandOver(goal),
        };
        ledger.reconcile(row, event)
    }

    /// Writes the progress into the statistics and the effects.
    pub(super) fn report(&self, ledger: &mut Ledger<'_>, replicator: &Replicator) {
        let summary = &ledger.tables.summary;
        let moves = |placed: &Placement| {
            self.goals[1..]
                .iter()
                .any(|goal| self.stores.misses(*goal, placed))
        };
        let is_unplaced = |placed: &Placement| self.stores.holders(placed).count() == 0;
        let unplaced = summary.count_placed(is_unplaced);
        let unplaced_open = summary.count_placed(|placed| placed.is_open && is_unplaced(placed));
        let under_way = replicator.count_under_way(ledger);
        let is_secured = self.secured_at == Some(ledger.stats.submitted);
        let unconfirmed = if is_secured { 0 } else { under_way.max(1) };
        let progress = JobHandOver {
            pending: (summary.count_placed(moves) + under_way).min(summary.all.jobs),
            remaining: (unplaced_open + unconfirmed).min(summary.open.jobs),
            remaining_finished: (unplaced - unplaced_open + unconfirmed)
                .min(summary.all.jobs - summary.open.jobs),
            is_on_disk: ledger.me.is_on_disk,
        };
        let is_idle = is_secured
            && self.pass.is_none()
            && self.missed_goals(ledger).next().is_none()
            && replicator.has_delivered(ledger);
        let expects_help = ledger.peers.awaits_greeting(ledger.moment.now)
            || unplaced > 0 && expects_taker(ledger);
        ledger.effects.is_handed_over =
            summary.all.jobs == 0 && ledger.effects.is_replicated || is_idle && !expects_help;
        ledger.stats.hand_over = Some(progress);
    }

    fn missed_goals(&self, ledger: &Ledger<'_>) -> impl Iterator<Item = Goal> {
        self.goals
            .iter()
            .copied()
            .filter(|goal| !self.exhausted.contains(goal) && self.count(ledger, *goal) > 0)
    }

    /// Counts the jobs that have not reached this goal yet, if the hand-over pursues it.
    fn count(&self, ledger: &Ledger<'_>, goal: Goal) -> u64 {
        let summary = &ledger.tables.summary;
        summary
            .count_placed(|placed| self.goals.contains(&goal) && self.stores.misses(goal, placed))
    }
}

/// Whether a store may soon appear. A peer that has left may just as well stay away, so only a node
/// whose jobs would end with it waits for such a peer.
fn expects_taker(ledger: &Ledger<'_>) -> bool {
    let now = ledger.moment.now;
    ledger.moment.awaits_links
        || ledger.peers.expects_store(now)
        || !ledger.me.is_on_disk && ledger.peers.awaits_restart(now)
}

/// A node cannot know whether it comes back. With a disk and more unfinished jobs than this, it only
/// makes sure that none is lost, so that a restart does not copy them all.
const MOVED_JOBS_MAX: u64 = 20_000;
const MOVED_BYTES_MAX: u64 = 128 << 20;
