use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId};
use tidings_transport::{Answering, Transport};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use super::chunk_log::{StreamQuery, StreamSlice};
use super::store::{Bounds, Store};
use crate::limits::Limits;
use crate::questions::long_polls::{self, LongPoll, LongPolls};
use crate::questions::question::{Reply, encode};

/// The streams of this run of this node.
#[derive(Debug)]
pub(crate) struct LocalStreams {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(super) store: Mutex<Store>,
}

/// A query of another node, and the way to answer it.
pub(crate) type StreamQuestion = (StreamQuery, Answering);

impl LocalStreams {
    /// Returns what follows in a stream as soon as there is something, or an empty slice when the
    /// time of the query is over. Returns none if there is no such stream.
    pub(crate) async fn read(&self, query: &StreamQuery) -> Option<StreamSlice> {
        let (scope, number, from) = (&query.scope, query.number, query.from);
        let until = Instant::now() + Duration::from_millis(query.wait_ms.into());
        loop {
            let changed = self.store.lock().changed(scope, number)?;
            let mut changed = pin!(changed.notified());
            // No change after this line is missed.
            changed.as_mut().enable();
            let slice = self.store.lock().read(scope, number, from)?;
            if !slice.is_empty(from) || timeout_at(until, changed).await.is_err() {
                return Some(slice);
            }
        }
    }
}

/// Answers each request as soon as there is something to return, or when its time is
/// over. Also removes expired streams.
pub(crate) async fn serve(
    mut questions: mpsc::UnboundedReceiver<StreamQuestion>,
    streams: Arc<LocalStreams>,
) {
    let mut open = FuturesUnordered::new();
    let mut expiry = interval(EXPIRY_PACE);
    expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            question = questions.recv() => match question {
                Some(question) => {
                    let is_crowded = open.len() >= WAITING_MAX;
                    open.push(answer(&streams, question, is_crowded));
                }
                None => return,
            },
            Some(()) = open.next(), if !open.is_empty() => {}
            _ = expiry.tick() => streams.store.lock().expire(Instant::now()),
        }
    }
}

async fn answer(streams: &LocalStreams, (mut query, answering): StreamQuestion, is_crowded: bool) {
    let wait_ms_max = if is_crowded { 0 } else { WAIT_MS_MAX };
    query.wait_ms = query.wait_ms.min(wait_ms_max);
    let slice = streams.read(&query).await;
    let reply = slice.map_or(Reply::NoStream, Reply::Stream);
    answering.answer(encode(&reply));
}

/// The number of requests that may wait for something; more are answered at once. Each
/// peer may have 32 open, so the bound matters only if links come and go.
const WAITING_MAX: usize = 4_096;
/// The longest time that a request may wait, whatever it asks for.
const WAIT_MS_MAX: u16 = 10_000;
/// The interval between two searches for expired streams.
const EXPIRY_PACE: Duration = Duration::from_secs(5);

/// The parts of streams that all sessions of a node share.
#[derive(Debug)]
pub(crate) struct SharedStreams {
    /// The streams of this node.
    pub(crate) local: Arc<LocalStreams>,
    /// Requests for streams of other nodes, and for whatever else waits there.
    pub(crate) polls: LongPolls,
}

/// The work that a task of the node does for streams.
#[derive(Debug)]
pub(crate) struct StreamTasks {
    local: Arc<LocalStreams>,
    polls: mpsc::UnboundedReceiver<LongPoll>,
}

impl SharedStreams {
    pub(crate) fn new(node: NodeId, run: Incarnation, limits: &Limits) -> (Self, StreamTasks) {
        let bounds = Bounds {
            streams_max: limits.streams_max.get(),
            stream_bytes_max: limits.stream_bytes_max.get(),
            bytes_max: limits.streams_bytes_max.get(),
            kept: limits.stream_kept.get(),
        };
        let local = Arc::new(LocalStreams {
            node,
            incarnation: run,
            store: Mutex::new(Store::new(bounds)),
        });
        let (polls, asked) = LongPolls::new();
        let shared = Self {
            local: Arc::clone(&local),
            polls,
        };
        (
            shared,
            StreamTasks {
                local,
                polls: asked,
            },
        )
    }
}

impl StreamTasks {
    /// Answers the requests of other nodes and sends those of this one. The number of
    /// waiting requests from others is bounded by the questions that links allow.
    pub(crate) async fn run(
        self,
        questions: mpsc::UnboundedReceiver<StreamQuestion>,
        transport: Transport,
    ) {
        tokio::join!(
            serve(questions, self.local),
            long_polls::send(self.polls, transport)
        );
    }
}
