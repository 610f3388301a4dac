//! The scheduler: decides what happens to the jobs that a node holds.
//!
//! It works in steps. A step applies the inputs that have gathered to the store's transaction, and
//! returns [effects](Effects), which the engine performs around the commit. The scheduler has no clock,
//! and no I/O besides the store. It can rebuild everything that it keeps in memory from the store and
//! from restarted channels.
//!
//! Each part owns its state. Parts change jobs only through the [ledger], and this file shows each
//! change to the parts that follow it.

mod answers;
mod backlog;
mod charges;
mod clock;
mod delays;
mod dispatch;
mod hand_over;
mod holders;
mod intake;
mod late_results;
mod ledger;
mod peers;
mod replication;
mod retention;
mod runs;
mod schedules;
mod serial;
mod step;
#[cfg(test)]
mod tests;
mod twins;
mod untried;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use self::answers::Answers;
use self::backlog::Backlog;
use self::charges::Charges;
use self::clock::Time;
use self::delays::Delays;
use self::dispatch::Dispatch;
use self::hand_over::HandOver;
use self::holders::Repair;
use self::intake::Intake;
use self::late_results::LateResults;
use self::ledger::Ledger;
use self::peers::Peers;
use self::replication::Replicator;
use self::retention::Retention;
use self::retention::limits::Limits;
pub(super) use self::step::{Effects, Input, Moment, Output, Phase, Reply, Submission};
use self::twins::Twins;
use super::config::JobsConfig;
use super::id::JobId;
use super::protocol::JobMessage;
use super::seal::Sealer;
use super::stats::JobStats;
use super::status::Holder;
use super::store::Store;
use super::store::error::Result;
use crate::core::clock::DoubtingClock;

/// The state that the scheduler keeps in memory.
pub(super) struct Scheduler {
    config: JobsConfig,
    clock: DoubtingClock,
    peers: Peers,
    charges: Charges,
    pub(super) limits: Limits,
    parts: Parts,
    is_loaded: bool,
}

struct Parts {
    intake: Intake,
    late_results: LateResults,
    delays: Delays,
    dispatch: Dispatch,
    replicator: Replicator,
    repair: Repair,
    twins: Twins,
    /// None while the node stays.
    hand_over: Option<HandOver>,
    retention: Retention,
    answers: Answers,
    backlog: Backlog,
}

impl Scheduler {
    /// A peer counts as gone once it has been absent for `hold`.
    pub(super) fn new(store: &Store, config: JobsConfig, hold: Duration, now: Instant) -> Self {
        Self {
            config,
            clock: DoubtingClock::new("jobs"),
            peers: Peers::new(store.summary.node.clone(), hold, now),
            charges: Charges::default(),
            limits: Limits::default(),
            parts: Parts {
                intake: Intake::default(),
                late_results: LateResults::default(),
                delays: Delays::default(),
                dispatch: Dispatch::default(),
                replicator: Replicator::new(now),
                repair: Repair::default(),
                twins: Twins::default(),
                hand_over: None,
                retention: Retention::new(now),
                answers: Answers::default(),
                backlog: Backlog::default(),
            },
            is_loaded: false,
        }
    }

    /// Names the jobs that an earlier scheduler has refused after their early copies had left.
    pub(super) fn refuse_copies_of(&mut self, jobs: BTreeSet<JobId>) {
        self.parts.replicator.refused = jobs;
    }

    /// Makes one step. After an error, the caller must drop the scheduler, the store and the messages.
    pub(super) fn step(
        &mut self,
        store: &mut Store,
        inputs: &mut dyn Iterator<Item = Input>,
        moment: &Moment,
        (sealer, stats, effects): (&Sealer, &mut JobStats, &mut Effects),
    ) -> Result<()> {
        let me = Holder {
            node: store.summary.node.clone(),
            store: store.summary.store,
            is_on_disk: store.is_on_disk,
        };
        self.peers.is_closing = moment.phase == Phase::Closing;
        let mut ledger = Ledger {
            tables: store.tables()?,
            me,
            moment,
            time: Time::between(self.clock.read(moment.now, moment.unix)),
            config: &self.config,
            peers: &mut self.peers,
            charges: &mut self.charges,
            sealer,
            stats,
            effects,
            changes: VecDeque::new(),
            created: Vec::new(),
            debts: Vec::new(),
            twin_sources: Vec::new(),
            orphans: Vec::new(),
        };
        if !std::mem::replace(&mut self.is_loaded, true) {
            self.parts.load(&mut ledger)?;
        }
        for input in inputs {
            self.parts.apply(&mut ledger, &mut self.limits, input)?;
        }
        self.parts.take_due_results(&mut ledger, &mut self.limits)?;
        self.parts.advance(&mut ledger, &self.limits)?;
        self.parts.count(&mut ledger, &self.limits)?;
        ledger.tables.close()
    }

    /// Returns the submitters that still wait, for a scheduler that cannot go on.
    pub(super) fn into_replies(self) -> Vec<Reply> {
        self.parts.intake.into_replies()
    }
}

impl Parts {
    fn load(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        self.replicator.catch_up(ledger);
        holders::load(ledger);
        ledger
            .charges
            .load(&ledger.moment.accounts, ledger.tables.loads()?);
        self.twins.load(ledger)?;
        self.retention.load(ledger)?;
        self.backlog.load(ledger)?;
        self.dispatch.load(ledger)?;
        self.delays.load(ledger)
    }

    fn apply(&mut self, ledger: &mut Ledger<'_>, limits: &mut Limits, input: Input) -> Result<()> {
        if !matches!(input, Input::Messages(..) | Input::Submit(_)) {
            self.take_results(ledger, limits)?;
        }
        match input {
            Input::Connected {
                node, incarnation, ..
            } => {
                ledger.effects.after_commit.messages.remove(&node);
                match node == ledger.me.node {
                    true => self.dispatch.serial.disconnect(&node),
                    false => self.dispatch.serial.connect(ledger, &node),
                }
                self.replicator.connect(ledger, limits, &node);
                ledger.peers.set_run(&node, incarnation);
                self.dispatch.connect(ledger, &node)?;
                self.intake.connect(ledger, &node);
            }
            Input::Disconnected { node, has_left } => {
                self.replicator.disconnect(ledger, &node, has_left);
                self.dispatch.disconnect(ledger, &node, has_left)?;
                self.intake.disconnect(&node, has_left);
            }
            Input::Messages(node, messages) => {
                for message in messages {
                    if !ledger.effects.commits && self.late_results.may_keep(&message) {
                        self.late_results.keep(&node, message, ledger.moment.now);
                        continue;
                    }
                    if !late_results::may_overtake(&message) {
                        self.take_results(ledger, limits)?;
                    }
                    self.receive(ledger, limits, &node, message)?;
                    self.spread(ledger)?;
                }
            }
            Input::Submit(submission) => self.intake.add(ledger, *submission),
            Input::Resumed(pause) => {
                self.intake.resume(ledger, pause);
                self.retention.resume();
                self.dispatch.resume_after(ledger, pause);
                // Others may have taken over this node's jobs.
                if pause > ledger.peers.hold {
                    self.replicator.resume(ledger);
                }
            }
        }
        self.spread(ledger)
    }

    /// Takes the late results, unless they would need a commit of their own that nobody waits for.
    fn take_due_results(&mut self, ledger: &mut Ledger<'_>, limits: &mut Limits) -> Result<()> {
        let Some(due) = self.late_results.due else {
            return Ok(());
        };
        let now = ledger.moment.now;
        let mut sessions = self.intake.sessions().into_iter();
        let commits =
            ledger.effects.commits || sessions.any(|session| self.intake.is_ready(session, ledger));
        let is_awaited = self.dispatch.has_queued_jobs()
            || self.answers.has_waiters()
            || ledger.moment.phase != Phase::Staying;
        if commits || is_awaited || due <= now {
            return self.take_results(ledger, limits);
        }
        ledger.wake_at(due);
        Ok(())
    }

    fn take_results(&mut self, ledger: &mut Ledger<'_>, limits: &mut Limits) -> Result<()> {
        for (node, message) in self.late_results.take() {
            self.receive(ledger, limits, &node, message)?;
            self.spread(ledger)?;
        }
        Ok(())
    }

    fn receive(
        &mut self,
        ledger: &mut Ledger<'_>,
        limits: &mut Limits,
        node: &NodeId,
        message: JobMessage,
    ) -> Result<()> {
        match message {
            JobMessage::Report(report) => self.dispatch.receive(ledger, node, report),
            JobMessage::Replication(message) => {
                self.intake.receive(ledger, node, &message)?;
                self.dispatch.serial.receive(ledger, node, &message);
                self.twins.receive(ledger, node, &message)?;
                self.repair.receive(ledger, node, &message);
                self.replicator.receive(ledger, limits, node, message)
            }
            JobMessage::Query(number, query) => self.answers.receive(
                ledger,
                limits,
                &self.dispatch,
                (node.clone(), number),
                query,
            ),
            // The router gives these to the local workers and to the askers.
            JobMessage::Order(_) | JobMessage::Answer(..) => Ok(()),
        }
    }

    /// Lets each part do what has become due.
    fn advance(&mut self, ledger: &mut Ledger<'_>, limits: &Limits) -> Result<()> {
        self.intake.follow_rounds(&self.dispatch);
        self.intake.confirm_committed(ledger)?;
        let mut admitted = BTreeSet::new();
        for session in self.intake.sessions() {
            while self.intake.is_ready(session, ledger) {
                admitted.extend(
                    self.intake
                        .admit(ledger, limits, &mut self.dispatch, session)?,
                );
                self.spread(ledger)?;
            }
        }
        self.intake.end_admissions(ledger)?;
        self.spread(ledger)?;
        self.dispatch.advance(ledger)?;
        if !self.replicator.is_rejoining(ledger) && !holders::awaits_heir(ledger) {
            self.repair.advance(ledger)?;
        }
        // Until this node has caught up, another may have finished the jobs that seem to be due.
        let is_current = !self.replicator.is_catching_up(ledger);
        if is_current {
            self.delays.advance(ledger, limits)?;
            self.answers.end_checks(ledger, limits, &self.dispatch)?;
        }
        self.retention.advance(ledger, limits, is_current)?;
        self.spread(ledger)?;
        if ledger.moment.phase == Phase::Closing {
            self.replicator.skip_silent_peers(ledger);
        }
        if ledger.moment.phase != Phase::Staying {
            let hand_over = self.hand_over.get_or_insert_with(|| HandOver::new(ledger));
            hand_over.advance(
                ledger,
                &mut self.replicator,
                &mut self.dispatch,
                &self.retention,
            )?;
            self.spread(ledger)?;
        }
        let mut offers = self.dispatch.begin_offers(ledger)?;
        while is_current
            && !limits.is_exhausted
            && self
                .dispatch
                .offer_next(ledger, &self.retention, &mut offers)?
        {
            self.spread(ledger)?;
        }
        self.dispatch.end_offers(ledger);
        self.intake.follow_rounds(&self.dispatch);
        self.intake.confirm(ledger)?;
        self.spread(ledger)?;
        self.dispatch.serial.announce(ledger);
        self.answers.advance(ledger, &self.dispatch)?;
        self.replicator.advance(ledger, limits, &admitted)
    }

    /// Shows the parts what has changed in the ledger since the last call.
    fn spread(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        while let Some(change) = &ledger.changes.pop_front() {
            self.dispatch.follow(ledger, change)?;
            self.backlog.follow(change);
            self.repair.follow(change);
            self.twins.follow(ledger, change);
            self.answers.follow(ledger, &self.dispatch, change)?;
            if let Some(hand_over) = &mut self.hand_over {
                hand_over.follow(ledger, change)?;
            }
            if let Some(row) = &change.new {
                self.delays.follow(ledger, row);
            }
            runs::follow(ledger, change)?;
        }
        for (id, origin) in ledger.created.drain(..) {
            self.dispatch.untried.add(id, origin);
        }
        if !ledger.orphans.is_empty() {
            self.replicator.look_for_heirs(ledger.moment.now);
            self.repair.add(ledger.orphans.drain(..));
        }
        self.replicator.follow(ledger);
        self.twins.add_suspects(ledger)
    }

    fn count(&mut self, ledger: &mut Ledger<'_>, limits: &Limits) -> Result<()> {
        let lacking = holders::count_single(ledger) + self.replicator.count_unsent(ledger);
        let summary = &*ledger.tables.summary;
        let stats = &mut *ledger.stats;
        stats.owned = summary.owned;
        stats.ready = ledger.tables.count_queued()? + self.dispatch.serial.count_turns() as u64;
        stats.copies = summary.all.jobs - summary.owned.total();
        stats.bytes = summary.all.bytes;
        stats.lacking_copies = lacking.min(summary.open.jobs);
        stats.is_store_failing = limits.full_disk_bytes.is_some();
        if let Some(hand_over) = &self.hand_over {
            hand_over.report(ledger, &self.replicator);
        }
        self.backlog.sample(ledger, &self.dispatch)
    }
}
