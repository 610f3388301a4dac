//! The feeds that readers on this node receive, and the task that sends their updates. Updates for
//! one peer share their questions, so a thousand idle readers cost a few questions a second.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tidings_identity::Incarnation;
use tidings_membership::{Scope, View};
use tidings_transport::{AskError, Peer, Transport, Violation};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::chunk_log::StreamSlice;
use super::inbound_feed::{InboundFeed, Stop};
use super::stream_id::StreamId;
use super::wire::{
    Action, FeedStatuses, FeedUpdate, FeedUpdates, FrameHeader, READERS_MAX, RENEWAL_INTERVAL, Run,
};
use crate::core::broker::Broker;
use crate::core::questions::Body;
use crate::core::questions::node_questions::ASK_AGAIN;

/// One feed for each reader that has a place.
#[derive(Debug)]
pub(crate) struct InboundFeeds {
    incarnation: Incarnation,
    pub(super) broker: Arc<Broker>,
    pub(super) hold: Duration,
    pub(super) started_at: Instant,
    state: Mutex<State>,
    has_updates: Notify,
}

#[derive(Debug)]
struct State {
    sources: BTreeMap<Run, Source>,
    last_feed: u64,
    /// The bytes by which windows may still grow.
    pool_bytes: u64,
}

/// The feeds from one peer.
#[derive(Debug, Default)]
struct Source {
    entries: BTreeMap<u64, Entry>,
    /// The feeds that have an update to send, each once.
    due: VecDeque<u64>,
    /// The last updates of closed feeds. They go before any that open feeds, which bounds them.
    closed: Vec<FeedUpdate>,
    open_questions: usize,
    last_frame_at: Option<Instant>,
    /// The peer's incarnation in the last view, and whether the peer was live.
    liveness: Option<(Incarnation, bool)>,
}

#[derive(Debug)]
struct Entry {
    feed: InboundFeed,
    is_due: bool,
    /// The reader waits for the reply to the update with this number.
    awaited_update: u64,
    changed: Arc<Notify>,
}

/// A reader's access to its feed. Dropping it closes the feed.
#[derive(Debug)]
pub(super) struct FeedHandle {
    feeds: Arc<InboundFeeds>,
    run: Run,
    number: u64,
    /// Notified when the feed or the liveness of its peer has changed.
    pub(super) changed: Arc<Notify>,
}

/// Updates, each with a sequence number that counts within its feed.
type Batch = Vec<(FeedUpdate, u64)>;

impl InboundFeeds {
    pub(crate) fn new(incarnation: Incarnation, broker: &Arc<Broker>, hold: Duration) -> Arc<Self> {
        Arc::new(Self {
            incarnation,
            broker: Arc::clone(broker),
            hold,
            started_at: Instant::now(),
            state: Mutex::new(State {
                sources: BTreeMap::new(),
                last_feed: 0,
                pool_bytes: POOL_BYTES,
            }),
            has_updates: Notify::new(),
        })
    }

    pub(super) fn open(
        self: &Arc<Self>,
        scope: &Scope,
        id: &StreamId,
        from: u64,
        confirmed: u64,
    ) -> FeedHandle {
        let mut state = self.state.lock();
        state.last_feed += 1;
        let number = state.last_feed;
        let run = (id.node.clone(), id.incarnation);
        let changed = Arc::default();
        let mut entry = Entry {
            feed: InboundFeed::new(number, scope.clone(), id.number, from),
            is_due: false,
            awaited_update: 0,
            changed: Arc::clone(&changed),
        };
        entry.feed.confirm(confirmed);
        let source = state.sources.entry(run.clone()).or_default();
        entry.schedule(number, &mut source.due);
        source.entries.insert(number, entry);
        self.has_updates.notify_one();
        FeedHandle {
            feeds: Arc::clone(self),
            run,
            number,
            changed,
        }
    }

    #[cold]
    pub(crate) fn receive(
        &self,
        from: &Peer,
        incarnation: Incarnation,
        frame: &[u8],
    ) -> Result<(), Violation> {
        self.broker.counters.traffic().received.add(1);
        let malformed = || Violation::new("malformed frame of a stream");
        let (header, records) = FrameHeader::decode(frame).ok_or_else(malformed)?;
        let mut state = self.state.lock();
        if header.reader == self.incarnation
            && let Some(source) = state.sources.get_mut(&(from.name().clone(), incarnation))
            && let Some(entry) = source.entries.get_mut(&header.feed)
        {
            entry.feed.receive_frame(header, records);
            source.last_frame_at = Some(Instant::now());
            entry.changed.notify_one();
        }
        Ok(())
    }

    /// Sends updates for as long as the node runs. It also watches the view for all readers, so that
    /// a change of memberships does not wake each of them.
    pub(crate) async fn run(
        self: Arc<Self>,
        transport: Transport,
        mut views: watch::Receiver<Arc<View>>,
    ) {
        let mut questions = FuturesUnordered::new();
        let mut renewal = interval(RENEWAL_INTERVAL);
        renewal.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let has_feeds = !self.state.lock().sources.is_empty();
            tokio::select! {
                () = self.has_updates.notified() => {}
                Some(()) = questions.next() => {}
                _ = renewal.tick(), if has_feeds => {
                    self.state.lock().sources.values_mut().for_each(Source::renew);
                }
                Ok(()) = views.changed(), if has_feeds => {}
            }
            let view = Arc::clone(&views.borrow_and_update());
            self.state.lock().sources.retain(|run, source| {
                source.set_liveness(view.run(&run.0));
                while let Some(batch) = source.next_batch() {
                    questions.push(self.ask(&transport, run.clone(), batch));
                }
                source.is_used()
            });
        }
    }

    async fn ask(&self, transport: &Transport, run: Run, batch: Batch) {
        let updates = FeedUpdates(batch.iter().map(|(update, _)| update.clone()).collect());
        let reply = transport.ask(&run.0, run.1, updates.encode()).await;
        // A node that is stopping leaves the question unanswered.
        let is_lost = matches!(reply, Err(AskError::NoLink | AskError::Unanswered));
        if is_lost {
            sleep(ASK_AGAIN).await;
        }
        let repeats_closes = is_lost && self.broker.is_live_or_held(&run.0, run.1);
        let statuses = FeedStatuses::decode(&reply.unwrap_or_default());
        let mut statuses = statuses.into_iter().flat_map(|statuses| statuses.0);
        let now = Instant::now();
        let mut state = self.state.lock();
        let Some(source) = state.sources.get_mut(&run) else {
            return;
        };
        source.open_questions -= 1;
        for (update, number) in batch {
            let status = statuses.next();
            let Some(entry) = source.entries.get_mut(&update.feed) else {
                // A feed's last update confirms the chunks that a waiting writer's node still keeps.
                if repeats_closes
                    && update.action == Action::Close
                    && source.closed.len() < READERS_MAX
                {
                    source.closed.push(update);
                }
                continue;
            };
            let is_awaited = entry.feed.idle_at_update < entry.awaited_update;
            match status {
                Some(status) => entry.feed.receive_status(number, status, now),
                None if is_lost => entry.schedule(update.feed, &mut source.due),
                None => entry.feed.stop = Some(Stop::NotUnderstood),
            }
            if is_awaited || entry.feed.stop.is_some() {
                entry.changed.notify_one();
            }
        }
    }
}

impl Source {
    fn is_used(&self) -> bool {
        !self.entries.is_empty() || !self.closed.is_empty() || self.open_questions > 0
    }

    fn renew(&mut self) {
        for (number, entry) in &mut self.entries {
            entry.schedule(*number, &mut self.due);
        }
    }

    fn set_liveness(&mut self, liveness: Option<(Incarnation, bool)>) {
        if std::mem::replace(&mut self.liveness, liveness) != liveness {
            for entry in self.entries.values() {
                entry.changed.notify_one();
            }
        }
    }

    fn next_batch(&mut self) -> Option<Batch> {
        if self.open_questions == QUESTIONS_MAX || (self.due.is_empty() && self.closed.is_empty()) {
            return None;
        }
        self.open_questions += 1;
        let closed = self.closed.drain(..self.closed.len().min(BATCH_MAX));
        let mut batch: Batch = closed.map(|update| (update, 0)).collect();
        while batch.len() < BATCH_MAX
            && let Some(number) = self.due.pop_front()
            && let Some(entry) = self.entries.get_mut(&number)
        {
            entry.is_due = false;
            batch.push((entry.feed.next_update(), entry.feed.updates));
        }
        Some(batch)
    }
}

impl Entry {
    fn schedule(&mut self, number: u64, due: &mut VecDeque<u64>) {
        if self.feed.stop.is_none() && !std::mem::replace(&mut self.is_due, true) {
            due.push_back(number);
        }
    }
}

impl FeedHandle {
    /// Returns what has arrived after the first `from` chunks, or else why nothing more will.
    pub(super) fn take(&self, from: u64) -> Result<StreamSlice, Stop> {
        self.change(|Entry { feed, .. }, pool_bytes| {
            let is_due = feed.give_credit(pool_bytes);
            let slice = feed.take();
            let stop = feed.stop.filter(|_| slice.is_empty(from));
            (stop.map_or(Ok(slice), Err), is_due)
        })
    }

    pub(super) fn confirm(&self, offset: u64) {
        self.change(|entry, _| ((), entry.feed.confirm(offset)));
    }

    /// Asks whether the stream's node has more. Returns the number of the update that asks.
    pub(super) fn ask_for_status(&self) -> u64 {
        self.change(|entry, _| {
            entry.awaited_update = entry.feed.updates + 1;
            (entry.awaited_update, true)
        })
    }

    /// Returns when the stream's node last sent a frame, or said that this feed lacks nothing. The
    /// frames of other feeds count, because a feed may wait long for its turn on a busy link.
    pub(super) fn heard_at(&self) -> Option<Instant> {
        let state = self.feeds.state.lock();
        let source = state.sources.get(&self.run)?;
        source
            .last_frame_at
            .max(source.entries.get(&self.number)?.feed.idle_at)
    }

    pub(super) fn inspect<T>(&self, inspect: impl FnOnce(&InboundFeed) -> T) -> T {
        self.change(|entry, _| (inspect(&entry.feed), false))
    }

    /// Applies a change, which gets the node's pool and also returns whether to send an update.
    fn change<T>(&self, change: impl FnOnce(&mut Entry, &mut u64) -> (T, bool)) -> T {
        let state = &mut *self.feeds.state.lock();
        let source = state.sources.get_mut(&self.run);
        let source = source.expect("a source stays while it has feeds");
        let entry = source.entries.get_mut(&self.number);
        let entry = entry.expect("only its handle removes a feed");
        let (result, is_due) = change(entry, &mut state.pool_bytes);
        if is_due {
            entry.schedule(self.number, &mut source.due);
            self.feeds.has_updates.notify_one();
        }
        result
    }
}

impl Drop for FeedHandle {
    fn drop(&mut self) {
        let state = &mut *self.feeds.state.lock();
        if let Some(source) = state.sources.get_mut(&self.run)
            && let Some(Entry { feed, is_due, .. }) = source.entries.remove(&self.number)
        {
            state.pool_bytes += feed.borrowed_bytes;
            if is_due {
                source.due.retain(|number| *number != self.number);
            }
            source.closed.extend(feed.close());
            if !source.is_used() {
                state.sources.remove(&self.run);
            }
            self.feeds.has_updates.notify_one();
        }
    }
}

/// The bytes by which all windows of a node together may exceed their minimum.
const POOL_BYTES: u64 = 32 << 20;
/// The open questions to one peer. The link allows 32, and other features need them too.
const QUESTIONS_MAX: usize = 8;
/// The updates in one question, which has up to 16 KiB. An update has up to 125 bytes.
const BATCH_MAX: usize = 128;
