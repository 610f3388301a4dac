//! History: the last messages of chosen topics, which every node stores for readers that were away.
//!
//! Each run of a node numbers the messages that are published on it in a *log*, and the [exchange] replicates every log
//! to every node. So there is no leader, the sides of a partition merge, and a [cursor] holds one position for each
//! log. The [rules] say how much to retain, and are replicated as last values, like kept messages. A message that
//! exceeds its retention leaves a gap in the [store], and each [reader] is told of that gap. This module never changes
//! how other subscribers get a message.

mod bell;
pub(crate) mod cursor;
mod entry;
pub(crate) mod error;
pub(crate) mod exchange;
pub(crate) mod file;
pub(crate) mod followers;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
pub(crate) mod notice;
mod page;
mod progress;
pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod recording;
pub(crate) mod requests;
pub(crate) mod rules;
mod seal;
mod shares;
mod store;
#[cfg(test)]
mod tests;
mod topic;
pub(crate) mod wire;

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tidings_identity::Incarnation;
use tidings_transport::{Peer, Violation};
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::bell::Bells;
use self::entry::TopicKey;
use self::page::Page;
use self::progress::{Backlog, Progress};
use self::record::{LogId, Origin};
use self::rules::{Applied, Rules, Setting};
use self::store::{Now, Store};
use self::wire::Arrivals;
use crate::core::clock::{Clock, DoubtingClock};
use crate::core::limits::Limits;
use crate::core::stats::Counters;
use crate::features::last_values::LastValues;
use crate::features::last_values::value::micros;
use crate::features::notary::Notary;

/// The histories of all topics on a node.
#[derive(Debug)]
pub(crate) struct Histories {
    origin: Origin,
    log: LogId,
    values: Arc<LastValues>,
    counters: Arc<Counters>,
    clock: Clock,
    pub(crate) notary: Notary,
    /// A snapshot of the store's rules, which publishers read without a lock.
    rules: ArcSwap<Rules>,
    has_rules: AtomicBool,
    /// Whether a message was published without being recorded. A rule that comes late may have covered it.
    has_unrecorded: AtomicBool,
    /// Whether the file still contains cleared messages, and so must be rewritten.
    has_cleared: AtomicBool,
    /// The last number of this node's log. Locked before `state`, from when a message gets its number until it is stored.
    last_number: Mutex<u64>,
    state: Mutex<State>,
    arrivals: Arrivals,
    backlog: Arc<Backlog>,
    progress: watch::Sender<Progress>,
    /// The number of the last assured message. A node that is alone syncs its file up to there at once.
    last_assured: AtomicU64,
    /// Wakes the exchange when this node's log has a new item.
    recorded: Notify,
    /// Wakes the writer of the history file when there is a change to write.
    unwritten: Notify,
    first_rule: CancellationToken,
    /// Cancelled once the node has fetched the history that was there when it got its first rule.
    caught_up: CancellationToken,
    /// Cancelled once the node knows the rules of its peers, or has found none.
    ready: CancellationToken,
}

#[derive(Debug)]
struct State {
    store: Store,
    bells: Bells,
    applied: Applied,
    clock: DoubtingClock,
}

/// Statistics of a node's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryStats {
    /// The number of messages that the node retains.
    pub messages: usize,
    /// The size of these messages, as counted against `history_bytes_max` of the [limits](crate::config::Limits).
    pub bytes: usize,
    /// The number of messages that were evicted early because of `history_bytes_max`.
    pub evicted: u64,
}

impl Histories {
    pub(crate) fn new(
        origin: Origin,
        values: &Arc<LastValues>,
        counters: &Arc<Counters>,
        limits: &Limits,
        clock: Clock,
    ) -> Self {
        let bytes_max = limits.history_bytes_max.get();
        Self {
            log: origin.log(),
            origin,
            values: Arc::clone(values),
            counters: Arc::clone(counters),
            notary: Notary::default(),
            rules: ArcSwap::default(),
            has_rules: AtomicBool::new(false),
            has_unrecorded: AtomicBool::new(false),
            has_cleared: AtomicBool::new(false),
            last_number: Mutex::new(micros(clock.unix())),
            state: Mutex::new(State {
                store: Store::new(bytes_max),
                bells: Bells::default(),
                applied: Applied::default(),
                clock: DoubtingClock::new("histories"),
            }),
            arrivals: Arrivals::default(),
            backlog: Arc::new(Backlog::new(bytes_max / 8)),
            progress: watch::Sender::default(),
            last_assured: AtomicU64::new(0),
            recorded: Notify::new(),
            unwritten: Notify::new(),
            first_rule: CancellationToken::new(),
            caught_up: CancellationToken::new(),
            ready: CancellationToken::new(),
            clock,
        }
    }

    pub(crate) fn stats(&self) -> HistoryStats {
        let store = &self.state.lock().store;
        let (messages, bytes) = store.fill();
        HistoryStats {
            messages,
            bytes,
            evicted: store.evicted,
        }
    }

    pub(crate) fn receive(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frame: &[u8],
    ) -> Result<(), Violation> {
        self.counters.traffic().received.add(1);
        self.arrivals.receive(from, incarnation, frame)
    }

    /// Applies the settings that were added to or removed from the last-value map since the previous call.
    pub(crate) fn apply_settings(&self) {
        let mut last_number = self.last_number.lock();
        let (mut guard, now) = self.lock();
        let state = &mut *guard;
        let before = Arc::clone(&state.store.rules);
        let new = Arc::make_mut(&mut state.store.rules)
            .update(&mut state.applied, &self.values.history.read());
        self.rules.store(Arc::clone(&state.store.rules));
        self.has_rules.store(state.store.rules.any(), SeqCst);
        let (mut has_new_rule, mut is_late) = (false, false);
        for (scope, setting) in &new {
            state.store.review(scope, setting.pattern(), now);
            match setting {
                Setting::Keep(rule) if before.get(scope, &rule.pattern).is_none() => {
                    has_new_rule = true;
                    match rule.informed.contains(&self.log) {
                        // This node learned of its first rule at once, so there is nothing to catch up on.
                        true if !before.any() => self.caught_up.cancel(),
                        true => {}
                        false => is_late = true,
                    }
                }
                Setting::Keep(_) => {}
                Setting::Drop(_) => self.has_cleared.store(true, SeqCst),
                Setting::Clear(clearing) => {
                    *last_number = clearing.time_us.max(*last_number);
                    self.has_cleared.store(true, SeqCst);
                }
            }
            self.first_rule.cancel();
            self.unwritten.notify_one();
        }
        if is_late && self.has_unrecorded.load(Relaxed) {
            self.append_gap(&mut last_number, state, now);
        }
        if has_new_rule {
            state.bells.ring_for_rules();
        }
    }

    /// Tells the readers of all topics that messages may be missing before the next one.
    pub(crate) fn note_loss(&self) {
        if self.has_rules() {
            let mut last_number = self.last_number.lock();
            let (mut state, now) = self.lock();
            self.append_gap(&mut last_number, &mut state, now);
            self.unwritten.notify_one();
        }
    }

    fn append_gap(&self, last_number: &mut u64, state: &mut State, now: Now) {
        *last_number = now.unix_us.max(*last_number + 1);
        state.store.open(self.log, &self.origin);
        let key = state
            .store
            .append_gap(self.log, (*last_number, now.unix_us), None, now);
        state.announce(key);
        self.recorded.notify_one();
    }

    /// Removes expired messages, for as long as the node runs.
    pub(crate) async fn sweep(self: Arc<Self>) {
        self.first_rule().await;
        loop {
            let mut after = Some(TopicKey::default());
            while let Some(key) = after {
                after = {
                    let (mut state, now) = self.lock();
                    let last = state.store.sweep(&key, now);
                    state.announce([]);
                    last
                };
                yield_now().await;
            }
            self.values.history.write().forget(self.values.now_us());
            self.apply_settings();
            sleep(SWEEP_PAUSE).await;
        }
    }

    /// Waits until this node has the history of its peers.
    pub(crate) async fn catch_up(&self) {
        if self.has_rules() {
            self.caught_up.cancelled().await;
        }
    }

    pub(crate) fn set_caught_up(&self) {
        if !self.caught_up.is_cancelled() {
            self.caught_up.cancel();
            self.state.lock().bells.ring_for_rules();
        }
    }

    pub(crate) fn set_ready(&self) {
        self.ready.cancel();
        self.state.lock().bells.ring_for_rules();
    }

    /// Records whether the node has no peers, not even one that it cannot reach.
    pub(crate) fn set_alone(&self, is_alone: bool) {
        self.note_progress(|progress| progress.is_alone = is_alone);
    }

    /// Waits until a peer has all messages that were published here so far, if any peer is live.
    pub(crate) async fn hand_over(&self) {
        let head = self.state.lock().store.head(self.log);
        let mut progress = self.progress.subscribe();
        let is_done = |progress: &Progress| progress.fetched >= head || !progress.has_live_peers;
        let _ = progress.wait_for(is_done).await;
    }

    /// Whether the node has all history that it can get for now.
    fn is_complete(&self) -> bool {
        self.ready.is_cancelled() && (!self.has_rules() || self.caught_up.is_cancelled())
    }

    fn has_rules(&self) -> bool {
        self.has_rules.load(SeqCst)
    }

    fn has_had_rules(&self) -> bool {
        self.first_rule.is_cancelled()
    }

    async fn first_rule(&self) {
        self.first_rule.cancelled().await;
    }

    /// Locks the state, and returns the time. A recent forward jump of the clock is ignored, so that it expires no
    /// messages.
    fn lock(&self) -> (MutexGuard<'_, State>, Now) {
        let mut state = self.state.lock();
        let at = Instant::now();
        let (earliest, _) = state.clock.read(at, self.clock.unix());
        let unix_us = micros(earliest);
        (state, Now { at, unix_us })
    }

    fn append(&self, page: Page) {
        let (mut state, now) = self.lock();
        let keys = page.append_to(&mut state.store, now);
        state.announce(keys);
        self.unwritten.notify_one();
    }

    /// Records that messages up to this time may be missing, although no gap marks them.
    fn doubt_until(&self, time_us: u64) {
        if time_us > 0 {
            let (mut state, now) = self.lock();
            // A cursor may come from a node whose clock is ahead. The time is rounded up, because each new value adds a
            // record to the file.
            let latest =
                (now.unix_us + micros(CLOCK_SKEW_MAX)).next_multiple_of(micros(SWEEP_PAUSE));
            let until_us = &mut state.store.uncertain_until_us;
            if time_us.min(latest) > *until_us {
                *until_us = time_us.min(latest);
                self.unwritten.notify_one();
            }
        }
    }

    fn note_progress(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_if_modified(|progress| {
            let before = *progress;
            change(progress);
            *progress != before
        });
    }
}

impl State {
    /// Tells the followers of these topics that there are new items.
    fn announce(&mut self, keys: impl IntoIterator<Item = TopicKey>) {
        for key in keys {
            if let Some(topic) = self.store.topic(&key) {
                self.bells.ring(&key, topic.name.as_ref());
            }
        }
        for name in self.store.widened.drain(..) {
            self.bells.ring(&TopicKey::default(), Some(&name));
        }
    }
}

const SWEEP_PAUSE: Duration = Duration::from_secs(10);
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
