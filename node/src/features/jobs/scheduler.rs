//! The scheduler: decides what happens to the jobs that a node holds.
//!
//! It works in steps. A step applies the inputs that have gathered to the store's transaction,
//! commits it, and only then returns its effects. So concurrent jobs share a sync, and nobody hears
//! of a change that a crash could undo, except through [early copies](early_copies). The scheduler has no
//! clock, and no I/O of its own besides the store. It can rebuild everything that it keeps in memory
//! from the store and from restarted channels.

mod answers;
mod attempts;
mod catching_up;
mod changes;
mod copies;
mod early_copies;
mod holders;
mod intake;
mod late_results;
mod limits;
mod outbox;
pub(super) mod state;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use self::state::catching_up::CatchingUp;
use self::state::dispatcher::Dispatcher;
use self::state::intake::{Intake, Reply, Submission};
use self::state::pace::Pace;
use self::state::peers::Peers;
use self::state::{Attempt, Repair, Waiters};
use super::config::JobsConfig;
use super::error::JobError;
use super::id::JobId;
use super::info::JobReceipt;
use super::protocol::JobMessage;
use super::record::Holder;
use super::seal::Sealer;
use super::stats::JobStats;
use super::store::Store;
use super::store::error::Result;
use super::store::tables::Tables;

/// The state that the scheduler keeps in memory.
pub(super) struct Scheduler {
    node: NodeId,
    config: JobsConfig,
    is_on_disk: bool,
    peers: Peers,
    dispatcher: Dispatcher,
    intake: Intake,
    pace: Pace,
    waiters: Waiters,
    repair: Repair,
    catching_up: CatchingUp,
    /// The running attempts of the jobs that this node owns, by the node of their worker.
    running: BTreeMap<NodeId, BTreeMap<JobId, Attempt>>,
    /// The running attempts whose claims are not answered yet. Their nodes get no jobs meanwhile,
    /// because those would overtake an attempt that turns out to be lost.
    claimed: BTreeSet<(NodeId, JobId)>,
    /// The ends of backoffs. An entry may be outdated, so it names the version of the job.
    backoffs: BTreeSet<(Instant, JobId, u64)>,
    /// The results that wait for another commit, and the time until which they may.
    late_results: Vec<(NodeId, JobMessage)>,
    late_results_due: Option<Instant>,
    /// While the disk is full, the bytes up to which the store can reuse the room that it has.
    pub(super) full_disk_bytes: Option<u64>,
    /// The jobs of a step whose commit has failed, after their early copies had left.
    pub(super) refused: BTreeSet<JobId>,
    /// When this node last had no room for a copy.
    refused_copy: Option<Instant>,
    is_loaded: bool,
    is_leaving: bool,
    /// When to commit changes that nobody waits for.
    commit_by: Option<Instant>,
    /// When to look for jobs that have become quiet.
    settle_at: Instant,
}

/// Something that has happened since the last step.
#[derive(Debug)]
pub(super) enum Input {
    /// The channel to this node has started or restarted. The node has a channel to itself too.
    Connected(NodeId),
    /// There is no channel to this node any more.
    Disconnected {
        node: NodeId,
        has_left: bool,
    },
    Messages(NodeId, Vec<JobMessage>),
    Submit(Box<Submission>),
    /// This node has been suspended for so long that others may have taken over its jobs.
    Resumed,
    /// This node is leaving, so no more jobs go to workers.
    Leaving,
}

/// The circumstances of a step.
pub(super) struct Moment {
    pub(super) now: Instant,
    pub(super) unix: Duration,
    /// The nodes whose channels have a backlog, so that they get no more jobs for now.
    pub(super) congested: BTreeSet<NodeId>,
}

/// The results of a step.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) messages: BTreeMap<NodeId, Vec<JobMessage>>,
    pub(super) receipts: Vec<(Reply, std::result::Result<JobReceipt, JobError>)>,
    /// The new jobs of this step that have no key.
    pub(super) admitted: BTreeSet<JobId>,
    /// When the next step is due at the latest, if that is before the next tick.
    pub(super) wake_at: Option<Instant>,
    /// Whether all connected holders have confirmed all changes.
    pub(super) is_replicated: bool,
    /// Whether all channels must restart, because the store has become another holder.
    pub(super) restarts_channels: bool,
}

/// Sends messages to a node without waiting for the end of the step.
pub(super) type SendNow<'a> = &'a dyn Fn(&NodeId, Vec<JobMessage>);

/// One step in progress. The modules of the scheduler each add their part to it.
struct Step<'a> {
    scheduler: &'a mut Scheduler,
    tables: Tables<'a>,
    /// This store.
    me: Holder,
    now: Instant,
    unix_ms: u64,
    sealer: &'a Sealer,
    stats: &'a mut JobStats,
    effects: &'a mut Effects,
    send_now: SendNow<'a>,
    /// Whether the copies of the changes that are being made may wait.
    defers_copies: bool,
    must_commit: bool,
}

impl Scheduler {
    /// A peer counts as gone once it has been absent for `hold`.
    pub(super) fn new(store: &Store, config: JobsConfig, hold: Duration, now: Instant) -> Self {
        Self {
            node: store.summary.node.clone(),
            config,
            is_on_disk: store.is_on_disk,
            peers: Peers::new(hold, now),
            dispatcher: Dispatcher::default(),
            intake: Intake::default(),
            pace: Pace::default(),
            waiters: Waiters::default(),
            repair: Repair::default(),
            catching_up: CatchingUp::new(now),
            running: BTreeMap::new(),
            claimed: BTreeSet::new(),
            backoffs: BTreeSet::new(),
            late_results: Vec::new(),
            late_results_due: None,
            full_disk_bytes: None,
            refused: BTreeSet::new(),
            refused_copy: None,
            is_loaded: false,
            is_leaving: false,
            commit_by: None,
            settle_at: now,
        }
    }

    /// Makes one step. After an error, the caller must drop the scheduler, the store and the
    /// effects.
    pub(super) fn step(
        &mut self,
        store: &mut Store,
        inputs: &mut dyn Iterator<Item = Input>,
        moment: &Moment,
        (sealer, stats, effects): (&Sealer, &mut JobStats, &mut Effects),
        send_now: SendNow<'_>,
    ) -> Result<()> {
        let me = Holder {
            node: self.node.clone(),
            store: store.summary.store,
            is_on_disk: self.is_on_disk,
        };
        let step = Step {
            scheduler: self,
            tables: store.tables()?,
            me,
            now: moment.now,
            unix_ms: moment.unix.as_millis() as u64,
            sealer,
            stats,
            effects,
            send_now,
            defers_copies: false,
            must_commit: false,
        };
        let must_commit = step.run(inputs, moment)?;
        if must_commit || self.commit_by.is_some_and(|by| by <= moment.now) {
            self.commit_by = None;
            store.commit()?;
        }
        let summary = &store.summary;
        stats.owned = summary.owned;
        stats.copies = summary.all.jobs - summary.owned.total();
        stats.bytes = summary.all.bytes;
        stats.is_store_failing = self.full_disk_bytes.is_some();
        Ok(())
    }

    /// Returns the submitters that still wait, for a scheduler that cannot go on.
    pub(super) fn into_replies(self) -> Vec<Reply> {
        self.intake.into_replies()
    }
}

impl Step<'_> {
    /// Returns whether the effects must wait for a commit.
    fn run(mut self, inputs: &mut dyn Iterator<Item = Input>, moment: &Moment) -> Result<bool> {
        if !std::mem::replace(&mut self.scheduler.is_loaded, true) {
            self.load()?;
            self.catch_up();
        }
        for input in inputs {
            self.apply(input)?;
        }
        self.confirm_earlier_jobs()?;
        self.take_due_results()?;
        self.admit_submissions(moment.unix)?;
        self.give_up_absent_workers()?;
        self.repair_holders()?;
        self.fire_timers()?;
        self.dispatch(&moment.congested)?;
        self.answer_submitters()?;
        self.send_copies()?;
        self.follow_catching_up();
        self.greet_peers();
        self.tables.close().map(|()| self.must_commit)
    }

    fn apply(&mut self, input: Input) -> Result<()> {
        if !matches!(input, Input::Messages(..)) {
            self.take_results()?;
        }
        match input {
            Input::Connected(node) => {
                self.effects.messages.remove(&node);
                self.scheduler.dispatcher.remove_node(&node);
                self.connect_peer(&node);
                self.claim_attempts(&node);
                self.seek_again(&node);
            }
            Input::Disconnected { node, has_left } => {
                self.scheduler.dispatcher.remove_node(&node);
                self.scheduler.peers.disconnect(&node, self.now);
                self.scheduler.intake.stop_waiting_for(&node);
                if has_left {
                    self.give_up_workers_on(&node)?;
                }
            }
            Input::Messages(node, messages) => {
                for message in messages {
                    if let Some(message) = self.keep_result(&node, message)? {
                        self.receive(&node, message)?;
                    }
                }
            }
            Input::Submit(submission) => self.scheduler.intake.add(*submission),
            Input::Resumed => {
                self.scheduler.catching_up.rejoin(self.now);
                self.catch_up();
            }
            Input::Leaving => self.scheduler.is_leaving = true,
        }
        Ok(())
    }

    fn receive(&mut self, node: &NodeId, message: JobMessage) -> Result<()> {
        match message {
            JobMessage::Report(report) => self.receive_report(node, report),
            JobMessage::Replication(message) => self.replicate(node, message),
            JobMessage::Query(number, query) => self.answer(node, number, query),
            // The router gives these to the local workers and to the askers.
            JobMessage::Order(_) | JobMessage::Answer(..) => Ok(()),
        }
    }

    fn send(&mut self, to: &NodeId, message: impl Into<JobMessage>) {
        let messages = self.effects.messages.entry(to.clone()).or_default();
        messages.push(message.into());
    }

    /// Asks for another step at this time or before.
    fn wake_at(&mut self, at: Instant) {
        let wake_at = self.effects.wake_at.get_or_insert(at);
        *wake_at = at.min(*wake_at);
    }
}

/// The most jobs that one part of a step takes on of its own accord, so that a step stays short.
const BATCH_MAX: usize = 512;
