//! The task that runs the scheduler: it gathers inputs, makes a step on a thread that may block, and
//! performs the effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::sync::{SetOnce, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::config::JobsConfig;
use super::engine::Engine;
use super::router::{Inputs, Queued, Router};
use super::scheduler::{Effects, Input, Moment};
use super::store::FILE;
use super::store::disk::Disk;
use crate::core::broker::Broker;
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

/// Ends all workers when it is dropped, so that none waits for ever on a node that has stopped.
struct EndsWorkers<'a>(&'a Router);

impl Drop for EndsWorkers<'_> {
    fn drop(&mut self) {
        self.0
            .workers(|workers, now| workers.end_session(None, now));
    }
}

impl Service {
    /// A peer counts as gone once it has been absent for `hold`.
    pub(crate) fn new(
        broker: &Arc<Broker>,
        disk: Option<Arc<dyn Disk>>,
        config: &JobsConfig,
        hold: Duration,
        clock: &Clock,
    ) -> (Arc<Self>, Inputs) {
        let (router, inputs) = Router::new(Arc::clone(broker));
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
        let _workers = EndsWorkers(&self.router);
        self.router.is_ready.wait().await;
        let mut engine = Engine::new(&self.router, self.disk.clone(), &self.config, self.hold);
        let mut batch: Vec<Queued> = Vec::new();
        let mut last_began = (Instant::now(), self.clock.unix());
        loop {
            let moment = self.moment();
            let asleep = (moment.now - last_began.0).max(moment.unix.saturating_sub(last_began.1));
            last_began = (moment.now, moment.unix);
            let resumed = (asleep > self.hold.max(8 * TICK)).then_some(Input::Resumed);
            let mut room = Vec::new();
            let mut step_inputs = Vec::from_iter(resumed);
            for (input, start, permit) in batch.drain(..) {
                match &input {
                    Input::Connected(node) => drop(engine.starts.insert(node.clone(), start)),
                    Input::Disconnected { node, .. } => drop(engine.starts.remove(node)),
                    _ => {}
                }
                step_inputs.push(input);
                room.extend(permit);
            }
            let step = move || {
                let effects = engine.step(step_inputs, &moment);
                (engine, effects)
            };
            let Some((stepped, effects)) = self.on_disk(step).await else {
                return;
            };
            drop(room);
            engine = stepped;
            let now = Instant::now();
            let (wake_at, is_replicated) = (effects.wake_at, effects.is_replicated);
            self.perform(effects, &engine.starts);

            let is_done =
                || is_replicated && inputs.is_empty() && !self.router.has_unsettled_outcomes();
            let tick = match self.close_by.get() {
                Some(by) if *by <= now || is_done() => break,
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
        drop(EndsWorkers(&self.router));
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

/// The precision of deadlines, expiries and holds.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// How often a leaving node looks whether its peers have stored everything.
const LEAVING_TICK: Duration = Duration::from_millis(5);
