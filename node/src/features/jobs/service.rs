//! The two tasks behind the jobs of a node: one runs the scheduler on its store, and the other keeps
//! the channels in line with the membership.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tidings_membership::{Event, Membership, WatchFilter};
use tidings_transport::{JOBS_VERSION, Transport};
use tokio::sync::{SetOnce, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{error, info};

use super::config::JobsConfig;
use super::error::JobError;
use super::protocol::{Answer, JobMessage, Replication};
use super::router::{Inputs, Queued, Router};
use super::scheduler::{Effects, Input, Moment, Scheduler};
use super::store::disk::{Disk, free_reserve, make_reserve};
use super::store::{FILE, Store, StoreError};
use crate::core::clock::Clock;

/// Runs the scheduler of a node.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) router: Arc<Router>,
    /// None keeps the jobs in memory.
    disk: Option<Arc<dyn Disk>>,
    config: JobsConfig,
    hold: Duration,
    clock: Clock,
    /// The time by which the store is to be closed, once the node leaves.
    close_by: SetOnce<Instant>,
    closed: SetOnce<()>,
}

/// The scheduler and its store. It moves to the thread of each step, and back.
#[derive(Default)]
struct Engine {
    running: Option<(Scheduler, Store)>,
    /// The error with which requests are refused while the store is not open.
    failure: Option<JobError>,
    /// Whether the reserve on the disk is missing, because the disk has been full.
    is_disk_full: bool,
    /// When to try again to open the store, or to make the reserve.
    retry_at: Option<Instant>,
}

impl Service {
    /// A peer counts as gone once it has been absent for `hold`.
    pub(crate) fn new(
        node: &NodeId,
        disk: Option<Arc<dyn Disk>>,
        config: &JobsConfig,
        hold: Duration,
        clock: &Clock,
    ) -> (Arc<Self>, Inputs) {
        let (router, inputs) = Router::new(node.clone());
        let service = Self {
            router,
            disk,
            config: config.clone(),
            hold,
            clock: clock.clone(),
            close_by: SetOnce::new(),
            closed: SetOnce::new(),
        };
        (Arc::new(service), inputs)
    }

    /// Does nothing until jobs are used, and then runs until the node leaves.
    pub(crate) async fn run(self: Arc<Self>, Inputs(mut inputs): Inputs) {
        if self.disk.as_ref().is_some_and(|disk| disk.has(FILE)) {
            self.router.begin_use();
        }
        self.router.is_ready.wait().await;
        let mut engine = Engine::default();
        let mut starts = BTreeMap::new();
        let mut batch: Vec<Queued> = Vec::new();
        let mut last_step = (Instant::now(), self.clock.unix());
        loop {
            let moment = self.moment();
            let asleep = (moment.now - last_step.0).max(moment.unix.saturating_sub(last_step.1));
            let resumed = (asleep > self.hold.max(8 * TICK)).then_some(Input::Resumed);
            let mut room = Vec::new();
            let mut step_inputs = Vec::from_iter(resumed);
            for (input, start, permit) in batch.drain(..) {
                match &input {
                    Input::Connected(node) => drop(starts.insert(node.clone(), start)),
                    Input::Disconnected { node, .. } => drop(starts.remove(node)),
                    _ => {}
                }
                step_inputs.push(input);
                room.extend(permit);
            }
            let service = Arc::clone(&self);
            let step = move || {
                let effects = engine.step(&service, step_inputs, &moment);
                (engine, effects)
            };
            let Some((stepped, effects)) = self.on_disk(step).await else {
                return;
            };
            drop(room);
            engine = stepped;
            last_step = (Instant::now(), self.clock.unix());
            let (wake_at, is_replicated) = (effects.wake_at, effects.is_replicated);
            self.perform(effects, &starts);

            let is_done =
                || is_replicated && inputs.is_empty() && !self.router.has_unsettled_outcomes();
            let tick = match self.close_by.get() {
                Some(by) if *by <= last_step.0 || is_done() => break,
                Some(_) => last_step.0 + RETRY_SEND,
                None => last_step.0 + TICK,
            };
            let inputs_max = if self.disk.is_some() { 1_024 } else { 64 };
            if wake_at.is_some_and(|at| at <= last_step.0) && inputs.is_empty() {
                tokio::task::yield_now().await;
                continue;
            }
            tokio::select! {
                biased;
                _ = inputs.recv_many(&mut batch, inputs_max) => {}
                () = self.router.has_room.notified() => {}
                () = sleep_until(wake_at.map_or(tick, |at| at.min(tick))) => {}
            }
        }
        // A store that is closed in order needs no repair at the next start.
        self.on_disk(move || drop(engine)).await;
        let _ = self.closed.set(());
    }

    /// Gives the jobs of this node's workers back, lets peers store what they have not yet, and
    /// closes the store. Waits for peers for at most `limit`.
    pub(crate) async fn leave(&self, limit: Duration) {
        if !self.router.is_used.initialized() {
            return;
        }
        self.router
            .workers(|workers, now| workers.end_session(None, now));
        self.router.tell_scheduler(Input::Leaving);
        let _ = self.close_by.set(Instant::now() + limit);
        let _ = timeout(2 * limit, self.closed.wait()).await;
    }

    fn moment(&self) -> Moment {
        Moment {
            now: Instant::now(),
            unix: self.clock.unix(),
            congested: self.router.congested(),
        }
    }

    /// Runs work that may block on the disk. Returns none if the runtime is shutting down.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let Some(disk) = &self.disk else {
            return Some(work());
        };
        let (sender, result) = oneshot::channel();
        disk.run(Box::new(move || drop(sender.send(work())))).await;
        result.await.ok()
    }

    fn perform(&self, effects: Effects, starts: &BTreeMap<NodeId, u64>) {
        self.router.send(effects.messages, starts);
        for (reply, receipt) in effects.receipts {
            // The submitter may have stopped waiting.
            let _ = reply.sender.send(receipt);
        }
        if effects.restarts_channels {
            self.router.restart_channels();
        }
    }
}

impl Engine {
    /// Makes a step of the scheduler, or refuses the inputs if the store fails.
    fn step(&mut self, service: &Service, inputs: Vec<Input>, moment: &Moment) -> Effects {
        let mut effects = Effects::default();
        let mut stats = service.router.stats.lock().clone();
        let mut inputs = inputs.into_iter();
        // redb may panic on a file that is damaged while it is open.
        let stepped = catch_unwind(AssertUnwindSafe(|| {
            effects.restarts_channels = self.recover(service, moment.now)?;
            let Some((scheduler, store)) = &mut self.running else {
                return Ok(());
            };
            let outputs = (&service.router.sealer, &mut stats, &mut effects);
            scheduler.step(store, &mut inputs, moment, outputs)
        }));
        if let Err(error) = stepped.unwrap_or(Err(StoreError::Damaged)) {
            stats = service.router.stats.lock().clone();
            effects = self.fail(service, &error, effects, moment.now);
        }
        if let Some(failure) = self.failure.as_ref().filter(|_| self.running.is_none()) {
            inputs.for_each(|input| refuse(input, failure, &mut effects));
            stats.refused += effects.receipts.len() as u64;
            stats.is_store_failing = true;
            effects.is_replicated = true;
        }
        *service.router.stats.lock() = stats;
        effects
    }

    /// Opens the store and makes the reserve, if one of them is missing. Returns whether the store
    /// has come back after a failure.
    fn recover(&mut self, service: &Service, now: Instant) -> Result<bool, StoreError> {
        let is_whole = self.running.is_some() && !self.is_disk_full;
        if is_whole || self.retry_at.is_some_and(|at| now < at) {
            return Ok(false);
        }
        self.retry_at = Some(now + RETRY_STORE);
        let disk = service.disk.as_deref();
        let was_closed = self.running.is_none();
        if was_closed {
            let store = open(disk, &service.router.node)?;
            let scheduler = Scheduler::new(&store, service.config.clone(), service.hold, now);
            self.running = Some((scheduler, store));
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

    /// Drops the store and the effects of a step that has failed. Returns the effects in their place.
    fn fail(
        &mut self,
        service: &Service,
        error: &StoreError,
        lost: Effects,
        now: Instant,
    ) -> Effects {
        let failure = error.for_users();
        if self.failure.as_ref() != Some(&failure) {
            error!(%error, file = FILE, "cannot use the store of jobs; trying again");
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
        if let Some(disk) = service.disk.as_ref().filter(|_| error.is_disk_full()) {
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

/// Once jobs are used, keeps a channel to every live peer that has a link and knows jobs. `joined`
/// resolves when the node knows the peers that were there at its start.
pub(crate) async fn follow_peers(
    router: Arc<Router>,
    membership: Membership,
    transport: Option<Transport>,
    joined: impl Future<Output = ()>,
) {
    router.is_used.wait().await;
    joined.await;
    let (_, mut watch) = membership.watch_only(WatchFilter::Nodes);
    let mut next_tick = Instant::now();
    loop {
        let nodes = membership.view().nodes();
        let live = nodes.iter().filter(|node| node.live && !node.is_self);
        let reachable = live.filter_map(|node| {
            let peer = transport.as_ref()?.peer(&node.run.node);
            let is_reachable = peer.is_linked() && peer.version() >= JOBS_VERSION;
            is_reachable.then(|| (node.run.node.clone(), (peer, node.run.incarnation)))
        });
        let has_left = |name: &NodeId| nodes.iter().any(|node| node.left && node.run.node == *name);
        router.follow_peers(reachable.collect(), has_left);
        let _ = router.is_ready.set(());
        if next_tick <= Instant::now() {
            router.workers(|workers, now| workers.tick(now));
            next_tick = Instant::now() + TICK;
        }
        tokio::select! {
            Some(events) = watch.next() => for event in events {
                if let Event::Gap { from, to, .. } = event {
                    router.probe(if from == router.node { &to } else { &from });
                }
            },
            () = router.peers_changed.notified() => {}
            () = sleep(RETRY_SEND), if !router.congested().is_empty() => {}
            () = sleep_until(next_tick) => {}
        }
    }
}

/// The precision of deadlines, expiries and holds.
const TICK: Duration = Duration::from_millis(250);
/// How often to look whether a full lane has room again.
const RETRY_SEND: Duration = Duration::from_millis(5);
const RETRY_STORE: Duration = Duration::from_secs(2);
