//! Keeps the scheduler's store open, and stands in for the scheduler while the store fails.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;
use tracing::{error, info};

use super::config::JobsConfig;
use super::error::JobError;
use super::id::JobId;
use super::protocol::{Answer, JobMessage, Replication};
use super::router::Router;
use super::scheduler::{Effects, Input, Moment, Scheduler};
use super::store::disk::{Disk, free_reserve, make_reserve};
use super::store::error::StoreError;
use super::store::{FILE, Store};

/// The scheduler and its store. It moves to the thread of each step, and back.
pub(super) struct Engine {
    router: Arc<Router>,
    disk: Option<Arc<dyn Disk>>,
    config: JobsConfig,
    hold: Duration,
    running: Option<(Scheduler, Store)>,
    /// The start of each channel that the scheduler knows of.
    pub(super) starts: BTreeMap<NodeId, u64>,
    /// The error with which requests are refused while the store is not open.
    failure: Option<JobError>,
    /// The new jobs of the last step that has failed with any. Other nodes may have copies of them.
    refused: BTreeSet<JobId>,
    /// Whether the reserve on the disk is missing, because the disk has been full.
    is_disk_full: bool,
    /// Whether the store has been compacted since it was opened.
    has_shrunk: bool,
    /// When to try again to open the store, or to make the reserve.
    retry_at: Option<Instant>,
}

impl Engine {
    pub(super) fn new(
        router: &Arc<Router>,
        disk: Option<Arc<dyn Disk>>,
        config: &JobsConfig,
        hold: Duration,
    ) -> Self {
        Self {
            router: Arc::clone(router),
            disk,
            config: config.clone(),
            hold,
            running: None,
            starts: BTreeMap::new(),
            failure: None,
            refused: BTreeSet::new(),
            is_disk_full: false,
            has_shrunk: false,
            retry_at: None,
        }
    }

    /// Makes a step of the scheduler, or refuses the inputs if the store fails.
    pub(super) fn step(&mut self, inputs: Vec<Input>, moment: &Moment) -> Effects {
        let mut effects = Effects::default();
        let mut stats = self.router.stats.lock().clone();
        let mut inputs = inputs.into_iter();
        // redb may panic on a file that is damaged while it is open.
        let stepped = catch_unwind(AssertUnwindSafe(|| {
            effects.restarts_channels = self.recover(moment.now)?;
            let Some((scheduler, store)) = &mut self.running else {
                return Ok(());
            };
            let outputs = (&self.router.sealer, &mut stats, &mut effects);
            let send_now = |node: &NodeId, messages| {
                self.router.send([(node.clone(), messages)], &self.starts);
            };
            scheduler.step(store, &mut inputs, moment, outputs, &send_now)
        }));
        if let Err(error) = stepped.unwrap_or(Err(StoreError::Damaged)) {
            stats = self.router.stats.lock().clone();
            effects = self.fail(&error, effects, moment.now);
        }
        if let Some(failure) = self.failure.as_ref().filter(|_| self.running.is_none()) {
            inputs.for_each(|input| refuse(input, failure, &mut effects));
            stats.refused += effects.receipts.len() as u64;
            stats.is_store_failing = true;
            effects.is_replicated = true;
        }
        *self.router.stats.lock() = stats;
        effects
    }

    /// Opens the store and makes the reserve, if one of them is missing. Returns whether the store
    /// has come back after a failure.
    fn recover(&mut self, now: Instant) -> Result<bool, StoreError> {
        let is_whole = self.running.is_some() && !self.is_disk_full;
        if is_whole || self.retry_at.is_some_and(|at| now < at) {
            return Ok(false);
        }
        self.retry_at = Some(now + RETRY_STORE);
        self.shrink_store()?;
        let disk = self.disk.as_deref();
        let was_closed = self.running.is_none();
        if was_closed {
            let store = open(disk, &self.router.node)?;
            let mut scheduler = Scheduler::new(&store, self.config.clone(), self.hold, now);
            scheduler.refused.clone_from(&self.refused);
            self.running = Some((scheduler, store));
            self.has_shrunk = false;
        }
        // Right after the disk has run full, the store needs the room of the reserve.
        if !(was_closed && self.is_disk_full) {
            let was_full = self.is_disk_full;
            self.is_disk_full = disk.is_some_and(|disk| make_reserve(disk).is_err());
            if was_full && !self.is_disk_full {
                info!("the disk has room for jobs again");
            }
        }
        if let Some((scheduler, store)) = &mut self.running {
            let reusable = scheduler
                .full_disk_bytes
                .unwrap_or(store.summary.all.bytes / 4 * 3);
            scheduler.full_disk_bytes = self.is_disk_full.then_some(reusable);
        }
        Ok(was_closed && self.failure.take().is_some())
    }

    /// Gives room back to a full disk, once most of the jobs that were stored then have ended.
    fn shrink_store(&mut self) -> Result<(), StoreError> {
        if let Some((scheduler, store)) = &mut self.running
            && let Some(reusable) = scheduler.full_disk_bytes
            && store.summary.all.bytes < reusable / 3
            && !std::mem::replace(&mut self.has_shrunk, true)
        {
            store.compact()?;
        }
        Ok(())
    }

    /// Drops the store and the effects of a step that has failed. Returns the effects in their place.
    fn fail(&mut self, error: &StoreError, lost: Effects, now: Instant) -> Effects {
        let failure = error.for_users();
        if self.failure.as_ref() != Some(&failure) {
            error!(%error, file = FILE, "cannot use the store of jobs; trying again");
        }
        if !lost.admitted.is_empty() {
            self.refused = lost.admitted;
        }
        let mut replies: Vec<_> = lost.receipts.into_iter().map(|(reply, _)| reply).collect();
        let was_open = self.running.is_some();
        replies.extend(
            self.running
                .take()
                .into_iter()
                .flat_map(|(scheduler, _)| scheduler.into_replies()),
        );
        let has_reserve = !self.is_disk_full;
        if let Some(disk) = self.disk.as_ref().filter(|_| error.is_disk_full()) {
            let _ = free_reserve(&**disk);
            self.is_disk_full = true;
        }
        let has_gained_room = has_reserve && self.is_disk_full;
        self.retry_at = Some(if has_gained_room {
            now
        } else {
            now + RETRY_STORE
        });
        let refused = replies
            .into_iter()
            .map(|reply| (reply, Err(failure.clone())));
        Effects {
            receipts: refused.collect(),
            wake_at: self.retry_at,
            restarts_channels: self.failure.replace(failure).is_none() || was_open,
            ..Effects::default()
        }
    }
}

/// Opens the store. An earlier run of the node in this process may need a moment to close it.
fn open(disk: Option<&dyn Disk>, node: &NodeId) -> Result<Store, StoreError> {
    for _ in 0..100 {
        match Store::open(disk, node) {
            Err(error) if error.is_locked() => std::thread::sleep(Duration::from_millis(20)),
            opened => return opened,
        }
    }
    Store::open(disk, node)
}

/// Answers an input in place of the scheduler.
fn refuse(input: Input, failure: &JobError, effects: &mut Effects) {
    let (node, answers) = match input {
        Input::Submit(submission) => {
            return effects
                .receipts
                .push((submission.reply, Err(failure.clone())));
        }
        Input::Connected(node) => (node, vec![Replication::Hello(None).into()]),
        Input::Messages(node, messages) => {
            let answers = messages.into_iter().filter_map(|message| match message {
                JobMessage::Query(number, _) => Some(JobMessage::Answer(number, Answer::Failing)),
                JobMessage::Replication(Replication::Seek(id)) => {
                    Some(Replication::Sought(id, None).into())
                }
                _ => None,
            });
            (node, answers.collect())
        }
        Input::Disconnected { .. } | Input::Resumed | Input::Leaving => return,
    };
    effects.messages.entry(node).or_default().extend(answers);
}

const RETRY_STORE: Duration = Duration::from_secs(2);
