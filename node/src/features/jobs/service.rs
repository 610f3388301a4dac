//! The task that runs the scheduler: it gathers inputs, makes a step on a thread that may block, and
//! performs the effects.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidings_bounds::accounts::Accounts;
use tokio::sync::{SetOnce, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;

use super::config::JobsConfig;
use super::engine::Engine;
use super::guard::{ScheduleGuard, ScheduledRun};
use super::router::{Inputs, Queued, Router};
use super::scheduler::{Input, Moment, Phase};
use super::stall::{Patience, StandIn};
use super::stats::JobHandOver;
use super::store::FILE;
use crate::core::broker::Broker;
use crate::core::clock::Clock;
use crate::core::disk::Disk;
use crate::features::quorum::lessees::Work;
use crate::features::quorum::service::Quorum;

/// Runs the scheduler of a node.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) router: Arc<Router>,
    /// None keeps the jobs in memory.
    disk: Option<Arc<dyn Disk>>,
    config: JobsConfig,
    hold: Duration,
    clock: Clock,
    guard: OnceLock<Arc<ScheduleGuard>>,
    /// The callers that wait for the hand-over, and that no step has seen yet. None while the node stays.
    hand_over: Mutex<Option<Vec<oneshot::Sender<()>>>>,
    /// The time by which the store is to be closed, once the node leaves.
    close_by: SetOnce<Instant>,
    closed: SetOnce<()>,
}

/// Ends all workers when it is dropped, so that none waits for ever on a node that has stopped.
struct EndsWorkers<'a>(&'a Router);

impl Drop for EndsWorkers<'_> {
    fn drop(&mut self) {
        self.0
            .workers(|workers, now| workers.end_session(None, now));
    }
}

impl Service {
    /// A peer counts as gone once it has been absent for `hold`. A hold of zero concerns only messages,
    /// because it would turn every broken link into a takeover.
    pub(crate) fn new(
        (broker, quorum): (&Arc<Broker>, &Arc<Quorum>),
        accounts: &Arc<Accounts>,
        is_guarded: bool,
        disk: Option<Arc<dyn Disk>>,
        config: &JobsConfig,
        hold: Duration,
        clock: &Clock,
    ) -> (Arc<Self>, Inputs) {
        let (router, inputs) =
            Router::new(Arc::clone(broker), Arc::clone(quorum), Arc::clone(accounts));
        if disk.as_ref().is_some_and(|disk| disk.has(FILE)) {
            router.stall.lock().is_opening = true;
            router.begin_use();
        }
        let service = Self {
            router,
            disk,
            config: config.clone(),
            hold: if hold.is_zero() {
                HOLD_FOR_ZERO
            } else {
                hold.max(HOLD_MIN)
            },
            guard: OnceLock::new(),
            hand_over: Mutex::default(),
            clock: clock.clone(),
            close_by: SetOnce::new(),
            closed: SetOnce::new(),
        };
        if is_guarded {
            service.require_guard();
        }
        (Arc::new(service), inputs)
    }

    /// Does nothing until jobs are used, and then runs until the node leaves.
    pub(crate) async fn run(self: Arc<Self>, Inputs(mut inputs): Inputs) {
        let _workers = EndsWorkers(&self.router);
        self.router.is_ready.wait().await;
        let mut engine = Engine::new(&self.router, self.disk.clone(), &self.config, self.hold);
        let mut batch = Vec::new();
        let mut pending = VecDeque::new();
        let mut room = Vec::new();
        let mut waiters = Vec::new();
        let mut patience = Patience::default();
        let mut last_began = (Instant::now(), self.clock.unix());
        loop {
            waiters.extend(self.hand_over.lock().iter_mut().flat_map(std::mem::take));
            waiters.retain(|waiter| !waiter.is_closed());
            let moment = self.moment();
            let is_closing = moment.phase == Phase::Closing;
            let asleep = self.elapsed_since(last_began);
            last_began = (moment.now, moment.unix);
            if asleep > PAUSE_MIN {
                pending.push_front(Input::Resumed(asleep));
            }
            for (input, permit) in batch.drain(..) {
                pending.push_back(input);
                room.push(permit);
            }
            let is_opening = !engine.is_open();
            let mut stepping = pin!(self.on_disk(move || {
                let effects = engine.step(&mut pending, &moment);
                (engine, pending, effects)
            }));
            let (stepped, later) = tokio::select! {
                biased;
                stepped = &mut stepping => (stepped, VecDeque::new()),
                () = patience.run_out() => {
                    waiters.clear();
                    let mut stand_in = StandIn::begin(&self.router, is_opening);
                    tokio::select! {
                        biased;
                        stepped = stepping => (stepped, stand_in.end(&mut inputs)),
                        () = self.answer_until_leaving(&mut stand_in, &mut inputs) => (None, VecDeque::new()),
                    }
                }
            };
            let Some(stepped) = stepped else {
                let _ = self.closed.set(());
                return;
            };
            let mut effects;
            (engine, pending, effects) = stepped;
            pending.extend(later);
            if effects.wants_lease {
                self.router.quorum.want(Work::SERIAL_JOBS, Instant::now());
            }
            match is_opening {
                true => self.router.stall.lock().is_opening = false,
                false => patience.record_step(last_began.0.elapsed(), Instant::now()),
            }
            if self.elapsed_since(last_began) > PAUSE_MIN {
                effects.after_commit.doubt_offers();
            }
            self.router.send(effects.after_commit, &engine.starts);
            if effects.restarts_channels {
                self.router.restart_channels();
            }
            if !pending.is_empty() {
                continue;
            }
            room.clear();
            let is_handed_over = effects.is_handed_over && inputs.is_empty();
            if is_handed_over {
                waiters.clear();
            }

            let now = Instant::now();
            let wake_at = effects.wake_at;
            let is_done =
                || is_handed_over && effects.is_replicated && !self.router.has_unsettled_outcomes();
            let tick = match self.close_by.get() {
                Some(by) if is_closing && (*by <= now || is_done()) => break,
                Some(_) => now + LEAVING_TICK,
                None => now + TICK,
            };
            let inputs_max = if self.disk.is_some() { 1_024 } else { 64 };
            if wake_at.is_some_and(|at| at <= now) && inputs.is_empty() {
                tokio::task::yield_now().await;
                continue;
            }
            tokio::select! {
                biased;
                _ = inputs.recv_many(&mut batch, inputs_max) => {}
                () = self.router.step_wanted.notified() => {}
                () = sleep_until(wake_at.map_or(tick, |at| at.min(tick))) => {}
            }
        }
        // A store that is closed in order needs no repair at the next start.
        self.on_disk(move || drop(engine)).await;
        let _ = self.closed.set(());
    }

    /// Lets the stand-in answer inputs until the node leaves. A stalled store cannot hand its jobs over,
    /// so callers that wait for a hand-over are released.
    async fn answer_until_leaving(
        &self,
        stand_in: &mut StandIn<'_>,
        inputs: &mut mpsc::UnboundedReceiver<Queued>,
    ) {
        while !self.close_by.initialized() {
            if let Some(waiters) = &mut *self.hand_over.lock() {
                waiters.clear();
            }
            tokio::select! {
                biased;
                Some(input) = inputs.recv() => stand_in.answer(input),
                () = self.router.step_wanted.notified() => {}
            }
        }
    }

    /// From now on, each run of a schedule waits for the guard's decision.
    pub(crate) fn require_guard(&self) -> &ScheduleGuard {
        self.guard.get_or_init(Arc::default)
    }

    pub(crate) async fn run_guard<F: Future<Output = bool>>(
        self: Arc<Self>,
        may_run: impl Fn(ScheduledRun) -> F,
    ) {
        self.require_guard()
            .answer(may_run, &self.router.step_wanted)
            .await;
    }

    /// Begins the hand-over, and waits for its end for at most `limit`.
    pub(crate) async fn hand_over(&self, limit: Duration) -> JobHandOver {
        let (waiter, dropped) = oneshot::channel();
        self.hand_over.lock().get_or_insert_default().push(waiter);
        if !self.is_used() {
            return JobHandOver::default();
        }
        if !self.closed.initialized() {
            self.router.step_wanted.notify_one();
            let _ = timeout(limit, dropped).await;
        }
        self.hand_over_progress()
    }

    /// Gives the jobs of this node's workers back, hands over, and closes the store. Waits for peers for
    /// at most `limit`.
    pub(crate) async fn leave(&self, limit: Duration) {
        let _ = self.close_by.set(Instant::now() + limit);
        if !self.is_used() {
            return;
        }
        drop(EndsWorkers(&self.router));
        self.router.step_wanted.notify_one();
        let _ = timeout(2 * limit, self.closed.wait()).await;
        let JobHandOver {
            remaining,
            remaining_finished,
            is_on_disk,
            ..
        } = self.hand_over_progress();
        if remaining > 0 {
            warn!(
                jobs = remaining,
                is_on_disk, "no other node has taken some unfinished jobs"
            );
        }
        if remaining_finished > 0 && !is_on_disk {
            warn!(
                jobs = remaining_finished,
                "no other node has taken some finished jobs, so their results are lost"
            );
        }
    }

    /// Asks both clocks, because the monotonic one stands still while the machine sleeps.
    fn elapsed_since(&self, (then, unix): (Instant, Duration)) -> Duration {
        then.elapsed().max(self.clock.unix().saturating_sub(unix))
    }

    fn is_used(&self) -> bool {
        self.router.is_used.initialized()
    }

    fn hand_over_progress(&self) -> JobHandOver {
        let mut stats = self.router.stats.lock();
        let nothing = stats.nothing_handed_over(self.disk.is_some());
        *stats.hand_over.get_or_insert(nothing)
    }

    fn moment(&self) -> Moment {
        Moment {
            now: Instant::now(),
            unix: self.clock.unix(),
            phase: match (self.close_by.initialized(), self.hand_over.lock().is_some()) {
                (true, _) => Phase::Closing,
                (false, true) => Phase::HandingOver,
                (false, false) => Phase::Staying,
            },
            awaits_links: self.router.awaits_links.load(Relaxed),
            peer_count: self.router.count_peers(),
            is_stranded: self.router.is_stranded.load(Relaxed),
            lease: self.router.quorum.lease(),
            without_jobs: Arc::clone(&self.router.without_jobs.lock()),
            stray_attempts: self.router.stray_attempts(),
            misses_node: self.router.misses_node.load(Relaxed),
            guard: self.guard.get().cloned(),
            congested: self.router.congested(),
            accounts: Arc::clone(&self.router.accounts),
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
}

/// The precision of deadlines, expiries and holds.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// After a longer time between two steps, peers may have stopped waiting for this node.
const PAUSE_MIN: Duration = Duration::from_millis(1_250);
/// How often a leaving node looks whether its peers have stored everything.
const LEAVING_TICK: Duration = Duration::from_millis(5);
/// It outlasts a broken link, and keeps takeovers quick for those who have set zero to get them.
const HOLD_FOR_ZERO: Duration = Duration::from_secs(10);
/// A node needs this time to appear and open its store.
const HOLD_MIN: Duration = Duration::from_secs(5);
