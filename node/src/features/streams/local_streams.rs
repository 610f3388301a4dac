use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId};
use tidings_transport::Answering;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use super::chunk_log::{NoStream, StreamQuery, StreamSlice};
use super::store::{Bounds, Store};
use crate::core::limits::Limits;
use crate::core::questions::Body;

/// The streams of this run of this node.
#[derive(Debug)]
pub(crate) struct LocalStreams {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(super) streams_max: usize,
    pub(super) store: Mutex<Store>,
}

/// A query of another node, and the handle to answer it.
pub(crate) type StreamQuestion = (StreamQuery, Answering);

impl LocalStreams {
    pub(crate) fn new(node: NodeId, incarnation: Incarnation, limits: &Limits) -> Self {
        let bounds = Bounds {
            streams_max: limits.streams_max.get(),
            stream_bytes_max: limits.stream_bytes_max.get(),
            bytes_max: limits.streams_bytes_max.get(),
            kept: limits.stream_kept.get(),
        };
        Self {
            node,
            incarnation,
            streams_max: bounds.streams_max,
            store: Mutex::new(Store::new(bounds)),
        }
    }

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
    answering.answer(slice.map_or_else(|| NoStream.encode(), |slice| slice.encode()));
}

/// The number of requests that may wait for something; more are answered at once. Each
/// peer may have 32 open, so the bound matters only if links come and go.
const WAITING_MAX: usize = 4_096;
/// The longest time that a request may wait, whatever it asks for.
const WAIT_MS_MAX: u16 = 10_000;
/// The interval between two searches for expired streams.
const EXPIRY_PACE: Duration = Duration::from_secs(5);
