//! The task that serves this node's streams to other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_transport::{Answering, Peer, Transport};
use tokio::sync::mpsc;
use tokio::task::{consume_budget, yield_now};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::local_streams::{EXPIRY_PACE, LocalStreams};
use super::outbound_feeds::{Lanes, OutboundFeeds};
use super::wire::{FeedStatuses, FeedUpdates, Run};
use crate::core::broker::Broker;
use crate::core::questions::Body;
use crate::core::stats::Counters;

/// A question of another node, and the handle to answer it.
pub(crate) struct StreamQuestion(pub(crate) Run, pub(crate) FeedUpdates, pub(crate) Answering);

#[derive(Clone)]
struct PeerLanes<'a> {
    peer: Arc<Peer>,
    /// The frames count as messages, because the transport counts them among its losses.
    counters: &'a Counters,
}

pub(crate) async fn serve(
    mut questions: mpsc::UnboundedReceiver<StreamQuestion>,
    streams: Arc<LocalStreams>,
    transport: Transport,
    broker: Arc<Broker>,
) {
    let store = &streams.store;
    let has_changes = Arc::clone(&store.lock().has_changes);
    let is_cut_off = |(node, incarnation): &Run| {
        let is_reachable = || broker.remote(node).is_some() && transport.peer(node).is_linked();
        broker.is_live_or_held(node, *incarnation) && !is_reachable()
    };
    let mut feeds = OutboundFeeds::new();
    let [mut expiry, mut retry] = [EXPIRY_PACE, RETRY_PACE].map(interval);
    expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            question = questions.recv() => match question {
                Some(StreamQuestion(run, FeedUpdates(updates), answering)) => {
                    let lanes = PeerLanes { peer: transport.peer(&run.0), counters: &broker.counters };
                    let now = Instant::now();
                    let statuses = updates.iter().map(|update| {
                        feeds.update((&run, lanes.clone()), update, &mut store.lock(), now)
                    });
                    answering.answer(FeedStatuses(statuses.collect()).encode());
                }
                None => return,
            },
            () = has_changes.notified() => {
                let changed = store.lock().take_changes();
                changed.into_iter().for_each(|stream| feeds.stream_changed(stream));
            }
            () = yield_now(), if feeds.has_due() => {}
            _ = retry.tick(), if feeds.has_blocked() => feeds.retry_blocked(),
            _ = expiry.tick() => feeds.expire(Instant::now(), is_cut_off),
        }
        for feed in feeds.take_due() {
            feeds.take_turn(feed, &store.lock());
            consume_budget().await;
        }
    }
}

impl Lanes for PeerLanes<'_> {
    /// Chunks can wait in their stream, while a message that finds its lane full is lost. So a frame
    /// leaves room in a busy lane. A large one leaves more, which lets tokens pass many files.
    fn has_room(&self, feed: u64, bytes: usize) -> bool {
        let peer = &self.peer;
        let queued = peer.queued_bytes(publisher(feed));
        let needed = size_of::<u32>() + bytes + queued.min(RESERVED_FRAMES * bytes);
        peer.is_linked() && !peer.is_forgotten() && peer.free_bytes(publisher(feed)) >= needed
    }

    fn send(&self, feed: u64, header: &[u8], records: Bytes) {
        self.counters.traffic().sent_remote.add(1);
        // The reader notices a dropped frame, and opens another feed.
        let _ = self.peer.send(publisher(feed), header, &records);
    }
}

/// Each feed takes its own turns in a lane, under a number that no session has.
fn publisher(feed: u64) -> u64 {
    feed | (1 << 63)
}

/// A frame leaves room for this many of its size, or for as much as is queued if that is less.
const RESERVED_FRAMES: usize = 1_024;
/// How often to check whether a full lane has room again.
const RETRY_PACE: Duration = Duration::from_millis(10);
