//! Lets the jobs with one serial key run one at a time, in their order, whichever nodes own them.
//!
//! Serial jobs are stored and copied like any others, but stay out of the store's queue. Each store tells
//! all peers the [head](Head) of its unfinished jobs for each key. A job gets its *turn* once all peers have
//! confirmed a [round](round_trips) that covers it, and no store has an earlier job or a running one.
//!
//! Copies count too. So a job starts only after all connected holders have stored the end of the job before
//! it, and the jobs of a crashed owner keep their places until another holder takes over.
//!
//! A turn also needs the node's lease from a [majority]. The lease names the absent nodes that may still be working.
//! Their heads hold their keys, and a round brings those heads from the peers that have them.

mod line;
mod majority;
mod round_trips;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidings_bounds::accounts::{
    Account, Accounts, Capacity, Charge, ExplainedResource, Refusal, Resource,
};
use tidings_identity::NodeId;
use tokio::time::Instant;

use self::line::Line;
use self::majority::{Turns, may_have_forgotten};
use self::round_trips::RoundTrips;
use super::ledger::{Change, Ledger};
use super::step::{BATCH_MAX, Output};
use crate::core::access::user::owner_named;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::protocol::{Head, Replication, STRAY_ORDER};
use crate::features::jobs::record::{LineId, Record, Spec};
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::search::Sweep;
use crate::features::jobs::store::summary::Row;
use crate::features::jobs::store::tables::{Place, Queue};
use crate::features::quorum::lease::{FRESH, Obstacle};

#[derive(Default)]
pub(super) struct Serial {
    /// The keys with unfinished jobs in the cluster. Beyond [`KEYS_MAX`] and a reserve, jobs with further keys are refused.
    lines: HashMap<LineId, Box<Line>>,
    /// The number of lines with more than one job.
    backlogs: usize,
    pub(super) round_trips: RoundTrips,
    /// The lines that have changed in this step. Some may repeat.
    unannounced: Vec<LineId>,
    unreviewed: Vec<LineId>,
    /// The lines whose first jobs wait only for a round, with its number.
    awaiting_round: BTreeSet<(u64, LineId)>,
    /// The jobs whose turn it is. Each is placed by the start of its turn, so that a key with an old backlog
    /// does not go before all other keys.
    turns: BTreeSet<(Queue, Place)>,
    last_turn: u64,
    /// The queues whose turns have changed since the dispatch last looked.
    pub(super) changed_queues: Vec<Queue>,
    /// The peers whose last heads are from an earlier channel, or from a third node.
    outdated: BTreeSet<NodeId>,
    /// The absent nodes that may be running serial jobs, according to the last fresh lease.
    working: BTreeSet<NodeId>,
    /// Whether the lease has allowed turns at the last review.
    has_consent: bool,
    /// Since when jobs have waited for a majority.
    awaits_majority_since: Option<Instant>,
    /// Whether that wait is longer than the voters need to answer.
    pub(super) lacks_majority: bool,
    /// The number of this node's jobs that are running.
    running: usize,
    /// The attempts on this node that hold their keys, whatever their owners know.
    strays: BTreeSet<(LineId, JobId)>,
    /// The pairs of a peer and another one to which its current heads have been passed on.
    passed_on: BTreeSet<(NodeId, NodeId)>,
}

impl Serial {
    pub(super) fn load(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        let mut sweep = Sweep::open();
        while ledger.tables.summary.serial_jobs > 0 && !sweep.is_complete() {
            for row in sweep.next(&mut ledger.tables, BATCH_MAX)? {
                self.follow(
                    &ledger.moment.accounts,
                    &Change {
                        old: None,
                        new: Some(row),
                    },
                );
            }
        }
        Ok(())
    }

    pub(super) fn follow(&mut self, accounts: &Arc<Accounts>, change: &Change) {
        let Some(id) = change
            .new
            .as_ref()
            .or(change.old.as_ref())
            .and_then(|row| row.record.spec.line())
        else {
            return;
        };
        let [old, new] = [&change.old, &change.new].map(|row| {
            row.as_ref()
                .filter(|row| !row.record.status.state.has_ended())
        });
        let Some(job) = old.or(new).map(|row| row.record.id) else {
            return;
        };
        let count_running = |row: Option<&Row>| {
            usize::from(
                row.is_some_and(|row| row.is_owned && row.record.status.state == JobState::Running),
            )
        };
        self.running = self.running + count_running(new) - count_running(old);
        let line = self.lines.entry(id).or_default();
        line.change(old, new, || self.round_trips.request());
        // The key has no charge yet if its job has returned through a restart, a retry or a takeover.
        if line.charge.is_none()
            && let Some(identity) = new
                .filter(|row| row.is_owned)
                .and_then(|row| row.record.spec.identity())
        {
            line.charge = Some(
                accounts
                    .open(owner_named(identity))
                    .charge_unchecked(Resource::SerialKeys, 1),
            );
        }
        if line.turn.as_ref().is_some_and(|(_, place)| place.1 == job)
            && !new.is_some_and(Row::is_queued)
        {
            self.set_turn(id, None);
        }
        self.unannounced.push(id);
        self.unreviewed.push(id);
    }

    /// Lets an attempt hold its key although its job is no longer running in the store.
    pub(super) fn begin_stop(&mut self, id: LineId, place: Place) {
        self.changing_line(id).stopping.push(place);
    }

    pub(super) fn end_stop(&mut self, id: LineId, place: Place) {
        let stopping = &mut self.changing_line(id).stopping;
        if let Some(index) = stopping.iter().position(|other| *other == place) {
            stopping.swap_remove(index);
        }
    }

    fn changing_line(&mut self, id: LineId) -> &mut Line {
        self.unannounced.push(id);
        self.unreviewed.push(id);
        self.lines.entry(id).or_default()
    }

    /// Sends a peer all heads. They come before the greeting, which tells the peer that they are complete.
    pub(super) fn connect(&mut self, ledger: &mut Ledger<'_>, node: &NodeId) {
        self.disconnect(node);
        let heads = self
            .lines
            .iter()
            .filter_map(|(id, line)| Some((*id, Some(line.announced?))));
        send_heads(
            &mut ledger.effects.before_commit,
            node,
            &heads.collect::<Vec<_>>(),
        );
        self.round_trips.connect(ledger, node);
    }

    pub(super) fn disconnect(&mut self, node: &NodeId) {
        self.round_trips.disconnect(node);
        self.passed_on.retain(|(of, to)| of != node && to != node);
        self.end_turns();
        for (id, line) in &mut self.lines {
            if line.outdate(node) {
                self.outdated.insert(node.clone());
                self.unreviewed.push(*id);
            }
        }
    }

    /// Lets all jobs wait for a new round, because this node may have missed jobs or their moves between peers.
    pub(super) fn end_turns(&mut self) {
        self.round_trips.invalidate();
        let with_turn: Vec<_> = self
            .lines
            .iter()
            .filter_map(|(id, line)| line.turn.as_ref().map(|_| *id))
            .collect();
        for id in with_turn {
            self.set_turn(id, None);
            self.unreviewed.push(id);
        }
    }

    pub(super) fn receive(
        &mut self,
        ledger: &mut Ledger<'_>,
        node: &NodeId,
        message: &Replication,
    ) {
        match message {
            Replication::Heads(heads) => {
                self.passed_on.retain(|(of, _)| of != node);
                for (id, head) in heads {
                    if let Some(line) = self.line_to_change(*id) {
                        line.set_head(node, *head);
                    }
                }
            }
            Replication::Absent(other) => {
                if may_have_forgotten(ledger, other) {
                    let answer = Replication::HasNotMet(other.clone());
                    ledger.effects.before_commit.send(node, answer);
                }
                self.pass_on_heads(&mut ledger.effects.before_commit, other, node)
            }
            Replication::HasNotMet(other) => self.round_trips.set_unmet(node, other),
            // A node that has returned meanwhile has sent its own heads, and would never replace these.
            Replication::HeadsOfAbsent(other, heads)
                if ledger.peers.is_awaited(other, ledger.moment.now)
                    || self.working.contains(other) && ledger.peers.holder(other).is_none() =>
            {
                if self.outdated.insert(other.clone()) {
                    self.end_turns();
                }
                for (id, head) in heads {
                    if let Some(line) = self.line_to_change(*id) {
                        line.set_head_of_absent(other, *head);
                    }
                }
            }
            Replication::Hello(Some(_)) => self.forget_outdated(node),
            Replication::Hello(None) => self.disconnect(node),
            Replication::Round(number) => {
                let is_first = self.round_trips.receive_question(node, *number);
                if is_first {
                    self.name_absent_owners(ledger, node);
                }
            }
            Replication::RoundConfirmed(number) => self.round_trips.receive_answer(node, *number),
            _ => {}
        }
    }

    /// Returns the line for a peer's head. Only a faulty peer, or the healing of many partitions, exceeds the limit.
    fn line_to_change(&mut self, id: LineId) -> Option<&mut Line> {
        if self.lines.len() >= 4 * KEYS_MAX && !self.lines.contains_key(&id) {
            return None;
        }
        self.unreviewed.push(id);
        Some(self.lines.entry(id).or_default())
    }

    /// Names the absent owners of jobs to a peer, which may never have met them.
    fn name_absent_owners(&self, ledger: &mut Ledger<'_>, to: &NodeId) {
        let output = &mut ledger.effects.before_commit;
        let with_own_heads = self.outdated.iter().filter(|node| {
            self.lines
                .values()
                .any(|line| line.head_of_owner(node).is_some())
        });
        for other in with_own_heads {
            output.send(to, Replication::HeadsOfAbsent(other.clone(), Vec::new()));
        }
    }

    fn pass_on_heads(&mut self, output: &mut Output, of: &NodeId, to: &NodeId) {
        let may_have_heads =
            self.outdated.contains(of) || self.round_trips.peers().any(|peer| peer == of);
        if may_have_heads && self.passed_on.insert((of.clone(), to.clone())) {
            let lines = self.lines.iter();
            let heads: Vec<_> = lines
                .filter_map(|(id, line)| Some((*id, line.head_of_owner(of)?)))
                .collect();
            for some in heads.chunks(BATCH_MAX) {
                output.send(to, Replication::HeadsOfAbsent(of.clone(), some.to_vec()));
            }
        }
    }

    fn forget_outdated(&mut self, node: &NodeId) {
        self.passed_on.retain(|(of, _)| of != node);
        if self.outdated.remove(node) {
            self.end_turns();
            let lines = self.lines.iter_mut();
            self.unreviewed
                .extend(lines.filter_map(|(id, line)| line.forget_outdated(node).then_some(*id)));
        }
    }

    /// Begins and ends turns. Call it after the inputs of a step, and before its offers.
    pub(super) fn review(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        self.follow_strays(&ledger.moment.stray_attempts);
        if self.lines.is_empty() {
            self.unreviewed.clear();
            self.awaiting_round.clear();
            self.has_consent = false;
            self.awaits_majority_since = None;
            return Ok(());
        }
        self.follow_absent_nodes(ledger);
        let confirmed = match self.follow_lease(ledger) {
            true => self.round_trips.confirmed(),
            false => 0,
        };
        let awaiting = self
            .awaiting_round
            .extract_if(..=(confirmed, [u8::MAX; 16]), |_| true);
        self.unreviewed.extend(awaiting.map(|(_, id)| id));
        for id in std::mem::take(&mut self.unreviewed) {
            self.review_line(ledger, id, confirmed)?;
        }
        ledger.effects.wants_lease |=
            self.running > 0 || !self.turns.is_empty() || !self.awaiting_round.is_empty();
        Ok(())
    }

    fn follow_strays(&mut self, strays: &BTreeSet<(LineId, JobId)>) {
        let former = std::mem::replace(&mut self.strays, strays.clone());
        for (id, job) in former.difference(strays) {
            self.end_stop(*id, (STRAY_ORDER, *job));
        }
        for (id, job) in strays.difference(&former) {
            self.begin_stop(*id, (STRAY_ORDER, *job));
        }
    }

    /// Forgets the heads of the nodes that have been gone for the hold, once the voters say that they have stopped.
    fn follow_absent_nodes(&mut self, ledger: &mut Ledger<'_>) {
        let moment = ledger.moment;
        let is_gone = |node: &&NodeId| ledger.peers.has_lacked_store(node, moment.now);
        let gone: Vec<_> = self.outdated.iter().filter(is_gone).cloned().collect();
        ledger.effects.wants_lease |= !gone.is_empty();
        let turns = Turns {
            ledger,
            round_trips: &self.round_trips,
        };
        if moment.lease.may_take_over(&turns, moment.now).is_err() {
            return;
        }
        let working = moment.lease.absent(&turns);
        if working != self.working {
            self.working = working;
            self.end_turns();
            self.unreviewed.extend(self.lines.keys());
        }
        for node in gone {
            if !self.working.contains(&node) {
                self.forget_outdated(&node);
            }
        }
    }

    /// Returns whether turns may begin, and ends them otherwise.
    fn follow_lease(&mut self, ledger: &Ledger<'_>) -> bool {
        let turns = Turns {
            ledger,
            round_trips: &self.round_trips,
        };
        let consent = ledger.moment.lease.may_begin(&turns, ledger.moment.now);
        let now = ledger.moment.now;
        let waits = consent == Err(Obstacle::NoMajority) && !self.awaiting_round.is_empty();
        self.awaits_majority_since = waits.then(|| self.awaits_majority_since.unwrap_or(now));
        self.lacks_majority = self
            .awaits_majority_since
            .is_some_and(|since| now >= since + FRESH);
        let has_consent = consent.is_ok() && ledger.knows_peers();
        let had_consent = std::mem::replace(&mut self.has_consent, has_consent);
        // An absent node may have begun jobs after the last round, while it was this node's rival.
        if !has_consent && !self.turns.is_empty()
            || has_consent && !had_consent && !self.working.is_empty()
        {
            self.end_turns();
        }
        has_consent
    }

    fn review_line(&mut self, ledger: &Ledger<'_>, id: LineId, confirmed: u64) -> Result<()> {
        let Some(line) = self.lines.get_mut(&id) else {
            return Ok(());
        };
        self.backlogs -= usize::from(line.has_backlog);
        line.has_backlog = line.has_several_jobs();
        self.backlogs += usize::from(line.has_backlog);
        let next = line.next_job();
        let next = next.filter(|(job, _)| !line.may_run_on(&self.working, *job));
        let is_unused = line.is_unused();
        let current = line.turn.as_ref().map(|(_, place)| place.1);
        if current.is_some() {
            if current == next.map(|(job, _)| job) {
                return Ok(());
            }
            self.set_turn(id, None);
        }
        if is_unused {
            self.remove(id);
        }
        let Some((job, round)) = next else {
            return Ok(());
        };
        let round = self.round_trips.require(round);
        if round > confirmed {
            self.awaiting_round.insert((round, id));
        } else if let Some(row) = ledger.tables.row(job)?.filter(Row::is_queued) {
            self.last_turn = (self.last_turn + 1).max(ledger.moment.unix.as_micros() as u64);
            self.set_turn(
                id,
                Some((Queue::of(&row.record.spec), (self.last_turn, job))),
            );
        }
        Ok(())
    }

    fn set_turn(&mut self, id: LineId, turn: Option<(Queue, Place)>) {
        let Some(line) = self.lines.get_mut(&id) else {
            return;
        };
        if let Some(former) = std::mem::replace(&mut line.turn, turn.clone()) {
            self.turns.remove(&former);
            self.changed_queues.push(former.0);
        }
        if let Some(turn) = turn {
            self.changed_queues.push(turn.0.clone());
            self.turns.insert(turn);
        }
    }

    /// Sends the heads that have changed. Call it after the offers of a step, so that a peer hears of a
    /// running job before it gets the confirmation of its round.
    ///
    /// Only changes that free a key wait for the commit. So a round takes no longer than the copy of its job.
    pub(super) fn announce(&mut self, ledger: &mut Ledger<'_>) {
        let mut early = Vec::new();
        let mut late = Vec::new();
        for id in std::mem::take(&mut self.unannounced) {
            let Some(line) = self.lines.get_mut(&id) else {
                continue;
            };
            let head = line.head();
            let before = std::mem::replace(&mut line.announced, head);
            let both = head.into_iter().chain(before).reduce(line::combine);
            early.extend((both != before).then_some((id, both)));
            late.extend((head != both).then_some((id, head)));
            if line.is_unused() {
                self.remove(id);
            }
        }
        for node in self.round_trips.peers() {
            send_heads(&mut ledger.effects.before_commit, node, &early);
            send_heads(&mut ledger.effects.after_commit, node, &late);
        }
        self.round_trips.send(ledger, &self.outdated, &self.working);
    }

    fn remove(&mut self, id: LineId) {
        let line = self.lines.remove(&id);
        self.backlogs -= usize::from(line.is_some_and(|line| line.has_backlog));
    }

    pub(super) fn first_turn(&self, queue: &Queue) -> Option<Place> {
        self.turns.first()?;
        let (of, place) = self.turns.range((queue.clone(), (0, JobId(0)))..).next()?;
        (of == queue).then_some(*place)
    }

    pub(super) fn count_turns_in(&self, queue: &Queue) -> usize {
        let later = self.turns.range((queue.clone(), (0, JobId(0)))..);
        later.take_while(|(of, _)| of == queue).count()
    }

    pub(super) fn count_turns(&self) -> usize {
        self.turns.len()
    }

    /// Whether some job, on any node, waits for the end of another.
    pub(super) fn has_backlog(&self) -> bool {
        self.backlogs > 0
    }

    /// Charges an account for the key of a new job, unless that key has unfinished jobs already.
    pub(super) fn charge_key(
        &self,
        spec: &Spec,
        account: &Arc<Account>,
    ) -> std::result::Result<Option<(LineId, Charge)>, Refusal> {
        let Some(id) = spec.line().filter(|id| !self.lines.contains_key(id)) else {
            return Ok(None);
        };
        let capacity = Capacity::with_reserve(KEYS_MAX, KEYS_MAX / 8).with_used(self.lines.len());
        Ok(Some((id, account.charge(SERIAL_KEYS, 1, capacity)?)))
    }

    pub(super) fn add_key(&mut self, id: LineId, charge: Charge) {
        self.lines.entry(id).or_default().charge = Some(charge);
    }

    /// Returns the lowest order that puts a new job behind all known jobs with its key, even if the clocks of their
    /// nodes disagree.
    pub(super) fn least_order(&self, spec: &Spec) -> u64 {
        let line = spec.line().and_then(|id| self.lines.get(&id));
        line.map_or(0, |line| line.last_order().saturating_add(1))
    }

    /// Returns the running or earlier job that this job waits for.
    pub(super) fn blocker(&self, record: &Record) -> Option<JobId> {
        self.lines
            .get(&record.spec.line()?)?
            .blocker(record.place())
    }
}

fn send_heads(output: &mut Output, node: &NodeId, heads: &[(LineId, Option<Head>)]) {
    for some in heads.chunks(BATCH_MAX) {
        output.send(node, Replication::Heads(some.to_vec()));
    }
}

/// Each key takes about 1.5 KiB of memory on every node.
pub(super) const KEYS_MAX: usize = 250_000;

const SERIAL_KEYS: ExplainedResource = Resource::SerialKeys.explained(
    "further serial keys",
    "let workers finish serial jobs, or cancel some",
);
