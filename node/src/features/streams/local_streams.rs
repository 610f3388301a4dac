use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Scope, Topic};
use tokio::time::{Instant, sleep, timeout_at};

use super::chunk_log::StreamSlice;
use super::store::{Bounds, Store};
use super::stream_error::FollowError;
use super::stream_id::StreamId;
use crate::core::limits::Limits;

/// The streams of this run of this node.
#[derive(Debug)]
pub(crate) struct LocalStreams {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(super) streams_max: usize,
    pub(super) store: Mutex<Store>,
}

/// The streams and readers that would be cut off if a node left now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamStats {
    /// The streams that are being written, including the output of jobs.
    pub writing: usize,
    /// The complete streams that wait for their readers.
    pub unread: usize,
    /// The readers on this node, or of its streams, that have not reached the end.
    pub readers: usize,
}

/// A reader's request for what follows the first `from` chunks of a stream.
pub(super) struct Read<'a> {
    pub(super) scope: &'a Scope,
    pub(super) id: &'a StreamId,
    pub(super) from: u64,
    /// The number of chunks that the reader no longer needs.
    pub(super) confirmed: u64,
    /// How long to wait until there is something.
    pub(super) wait: Duration,
}

impl Read<'_> {
    pub(super) fn no_such_stream(&self) -> FollowError {
        let id = self.id.clone();
        FollowError::NoSuchStream { id }
    }
}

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

    /// Removes expired streams for as long as the node runs.
    pub(crate) async fn expire(self: Arc<Self>) {
        loop {
            sleep(EXPIRY_PACE).await;
            self.store.lock().expire(Instant::now());
        }
    }

    pub(crate) fn stats(&self) -> StreamStats {
        let store = self.store.lock();
        StreamStats {
            writing: store.count_open(),
            unread: store.count_unread(),
            readers: store.readers.count(),
        }
    }

    /// Waits until nobody writes or reads, and no reader is expected.
    pub(crate) async fn idle(self: Arc<Self>) {
        let readers = self.store.lock().readers.clone();
        while self.stats() != StreamStats::default() || readers.are_expected(Instant::now()) {
            sleep(IDLE_CHECK).await;
        }
    }

    pub(super) fn id(&self, number: u64, name: Option<Topic>) -> StreamId {
        StreamId {
            node: self.node.clone(),
            incarnation: self.incarnation,
            number,
            name,
        }
    }

    /// Returns what follows in a stream as soon as there is something, or an empty slice when the
    /// time is over. Returns none if there is no such stream.
    pub(super) async fn read(&self, read: &Read<'_>) -> Option<StreamSlice> {
        let number = read.id.number;
        let until = Instant::now() + read.wait;
        self.confirm(read.scope, number, read.confirmed);
        loop {
            let changed = self.store.lock().changed(number)?;
            let slice = self.store.lock().read(read.scope, number, read.from)?;
            let is_ready = !slice.is_empty(read.from) || read.wait.is_zero();
            if is_ready || timeout_at(until, changed).await.is_err() {
                return Some(slice);
            }
        }
    }

    pub(super) fn confirm(&self, scope: &Scope, number: u64, offset: u64) {
        let mut store = self.store.lock();
        if store.has(scope, number) {
            store.confirm(number, offset, Instant::now());
        }
    }
}

const IDLE_CHECK: Duration = Duration::from_millis(50);
/// The interval between two searches for expired streams or feeds.
pub(super) const EXPIRY_PACE: Duration = Duration::from_secs(5);
