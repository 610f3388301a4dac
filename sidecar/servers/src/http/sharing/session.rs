//! The task that runs the caller of one session.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use tidings::gateway::BudgetShare;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::link::NodeLink;
use super::switchboard::{Input, Switchboard};
use crate::sharing::caller::Caller;
use crate::sharing::lines::LINE_BYTES_MAX;

pub(super) struct Session {
    /// Since when the host has had no open request.
    pub(super) idle_since: Arc<Mutex<Option<Instant>>>,
    caller: Caller<NodeLink>,
    switchboard: Switchboard,
    /// While the node's memory budget is used up, a large session takes no more data.
    held: BudgetShare,
    had_memory_at: Instant,
    /// Since when the server has left a new host unanswered.
    blocked_since: Option<Instant>,
    ticked_at: Instant,
}

impl Session {
    pub(super) fn new(link: NodeLink, name: &str, is_stateless: bool) -> Self {
        let now = Instant::now();
        let held = link.session.hold();
        let mut caller = Caller::new(link, name.to_owned(), false, now);
        // Only a host with a session id notices that the node has forgotten it.
        if is_stateless {
            caller.assume_predecessor();
        }
        Self {
            idle_since: Arc::default(),
            held,
            caller,
            blocked_since: None,
            switchboard: Switchboard::new(is_stateless),
            had_memory_at: now,
            ticked_at: now,
        }
    }

    pub(super) async fn run(
        mut self,
        mut inputs: mpsc::Receiver<Input>,
        closing: CancellationToken,
    ) {
        let reason = loop {
            match closing.run_until_cancelled(self.step(&mut inputs)).await {
                Some(Ok(())) => {}
                Some(Err(error)) => break error.to_string(),
                None => break "the node is leaving the cluster".to_owned(),
            }
        };
        inputs.close();
        while let Ok(input) = inputs.try_recv() {
            self.switchboard.on_host(input);
        }
        self.exchange(Instant::now());
        self.caller.close(&reason, Instant::now());
        self.exchange(Instant::now());
        self.switchboard.end_listens();
    }

    /// Handles one event. An error ends the session.
    async fn step(&mut self, inputs: &mut mpsc::Receiver<Input>) -> anyhow::Result<()> {
        let may_read = self.has_memory() && self.caller.backlog() < LINE_BYTES_MAX;
        let is_busy = self.caller.awaits_answers() || self.switchboard.unread_bytes() > 0;
        let tick_at = self.ticked_at + if is_busy { TICK } else { IDLE_TICK };
        tokio::select! {
            input = inputs.recv(), if may_read || inputs.is_closed() => {
                self.switchboard.on_host(input.context("the session has ended")?);
            }
            frame = self.caller.link.next() => if let Some((sharer, frame)) = frame? {
                self.caller.on_frame(sharer, frame, Instant::now());
            },
            () = sleep_until(tick_at) => self.on_tick(tick_at, Instant::now())?,
        }
        let now = Instant::now();
        self.exchange(now);
        let has_capacity = self.has_memory() && self.switchboard.unread_bytes() < UNREAD_BYTES_MAX;
        self.caller.advance(has_capacity, now);
        self.exchange(now);
        // Most hosts fall back to a handshake now, which must not find the sharer's process taken.
        if self.switchboard.was_refused() {
            self.caller.close("the server has refused the host", now);
        }
        self.held
            .set(self.caller.held_bytes() + self.switchboard.held_bytes());
        Ok(())
    }

    fn on_tick(&mut self, scheduled_at: Instant, now: Instant) -> anyhow::Result<()> {
        self.ticked_at = now;
        self.switchboard.cancel_disconnected();
        let ended = self.caller.link.roster.take_ended(scheduled_at);
        self.caller.on_tick(&ended, now);
        // A stateless host that restarts comes back to the same session, and could never leave a hanging server.
        let is_blocked = self.switchboard.awaits_only_discovery() && self.caller.is_served(now);
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or(now));
        ensure!(
            self.blocked_since
                .is_none_or(|since| now - since < DISCOVERY_MAX),
            "the server hangs; connect again for a new one"
        );
        let idle = self.caller.host_left_at.map(|at| now - at);
        ensure!(idle < Some(IDLE_MAX), "the session has expired");
        if self.has_memory() {
            self.had_memory_at = now;
        }
        ensure!(
            now - self.had_memory_at < MEMORY_WAIT_MAX,
            "too much data is waiting on this node (limits.waiting_bytes_max)"
        );
        Ok(())
    }

    fn has_memory(&self) -> bool {
        self.held.bytes() < UNCOUNTED_BYTES_MAX || self.held.admits(UNCOUNTED_BYTES_MAX)
    }

    fn exchange(&mut self, now: Instant) {
        for message in self.caller.to_host() {
            self.switchboard.on_server(message);
        }
        for message in self.switchboard.to_server.drain(..) {
            self.caller.on_host(message, now);
        }
        for line in self.caller.log.drain(..) {
            debug!("{line}");
        }
        let mut idle_since = self.idle_since.lock();
        *idle_since = self
            .switchboard
            .is_idle()
            .then(|| idle_since.unwrap_or(now));
        self.caller.host_left_at = *idle_since;
    }
}

const TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_millis(500);
/// Shorter than the 10 s after which some hosts give up.
const DISCOVERY_MAX: Duration = Duration::from_secs(8);
/// A host that returns within this time is told that its server is new.
const IDLE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// Beyond this, the server waits for the host.
const UNREAD_BYTES_MAX: usize = 1 << 20;
/// A session up to this size goes on even if the memory budget is used up.
const UNCOUNTED_BYTES_MAX: usize = 64 << 10;
/// Sessions that each hold part of a large result would otherwise wait for each other forever.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(30);
