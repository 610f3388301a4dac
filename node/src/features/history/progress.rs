//! Tracks how much of this node's log has reached the peers and the disk.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::core::flow::backpressure::{Backpressure, QueueFill};
use crate::core::flow::full_queues::BlockingQueue;
use crate::features::assured::outcome::Copies;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The last number that any peer has.
    pub(super) fetched: u64,
    /// The last number that would survive a loss of power.
    pub(super) synced: u64,
    pub(super) disk: DiskState,
    /// Whether any live peer keeps the history.
    pub(super) has_live_peers: bool,
    /// Whether the node has no peers, not even one that it cannot reach.
    pub(super) is_alone: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum DiskState {
    /// The node has no data directory.
    #[default]
    Absent,
    Working,
    /// The last write or sync has failed.
    Failing,
}

impl Progress {
    /// Returns the known copies of the message with this number.
    pub(super) fn copies_of(&self, number: u64) -> Copies {
        let is_fetched = self.fetched >= number;
        let is_synced = self.synced >= number;
        let is_stored = is_synced || self.disk == DiskState::Absent;
        Copies {
            nodes: 1 + usize::from(is_fetched),
            on_disk: usize::from(is_synced),
            is_safe: is_fetched || self.is_alone && is_stored,
        }
    }

    /// Whether the message with this number is safe, or there is no point in waiting for that.
    pub(super) fn is_settled(&self, number: u64) -> bool {
        self.copies_of(number).is_safe || self.is_alone && self.disk == DiskState::Failing
    }
}

/// The part of the log that the slowest peer has not fetched yet. Publishers wait while the backlog is
/// large, because a burst could otherwise evict its own messages before they are replicated.
#[derive(Debug)]
pub(super) struct Backlog {
    bytes_max: usize,
    state: Mutex<State>,
    room: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// None if no peer is close enough to be waited for.
    bytes: Option<usize>,
    backpressure: Backpressure,
}

impl Backlog {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            state: Mutex::default(),
            room: Notify::new(),
        }
    }

    /// Adds an entry. Returns whether its publisher should wait.
    pub(super) fn add(&self, bytes: usize) -> bool {
        let mut state = self.state.lock();
        state.bytes = state.bytes.map(|before| before + bytes);
        let fill = QueueFill::of(state.bytes.unwrap_or(0), self.bytes_max);
        state.backpressure.pushed(fill, Instant::now)
    }

    pub(super) fn set(&self, bytes: Option<usize>) {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.bytes, bytes);
        let fill = QueueFill::of(bytes.unwrap_or(0), self.bytes_max);
        if bytes < before && state.backpressure.took(fill, Instant::now) {
            self.room.notify_waiters();
        }
    }

    /// Whether a peer that is this many bytes behind is too slow to wait for.
    pub(super) fn is_too_much(&self, bytes: usize) -> bool {
        bytes > 2 * self.bytes_max
    }
}

impl BlockingQueue for Backlog {
    fn wait(&self, now: Instant, wait_max: Duration) -> Option<Instant> {
        self.state
            .lock()
            .backpressure
            .wait(now, STALL_MAX, wait_max)
    }

    fn room(&self) -> &Notify {
        &self.room
    }
}

/// How long publishers wait for a peer that fetches nothing.
const STALL_MAX: Duration = Duration::from_secs(1);
