use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::sockets::workload::Backlog;

/// The progress of one run, shared by its clients: paths are open, publishers have finished,
/// subscribers have read everything.
#[derive(Debug)]
pub(crate) struct RunProgress {
    pub(crate) clock: Clock,
    /// The number of paths, each from a publisher over a topic to a subscriber.
    paths: usize,
    open: AtomicUsize,
    /// The number of messages of each publisher. Set when all have finished.
    pub(crate) published: OnceLock<Vec<u64>>,
    /// The number of messages that all publishers but the bystander have written so far.
    sent: AtomicU64,
    /// The deliveries to all subscribers but the bystander.
    delivered: AtomicU64,
    drained: AtomicBool,
    /// The number of messages of the bystander. Set when it has finished.
    pub(crate) bystander_sent: OnceLock<u64>,
}

impl RunProgress {
    /// Starts a run with this number of paths.
    pub(crate) fn new(clock: Clock, paths: usize) -> Self {
        Self {
            clock,
            paths,
            open: AtomicUsize::new(0),
            published: OnceLock::new(),
            sent: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            drained: AtomicBool::new(false),
            bystander_sent: OnceLock::new(),
        }
    }

    /// Records that a subscriber has received the first probe of one of its publishers.
    pub(crate) fn open_one(&self) {
        self.open.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether every subscriber has received probes of all its publishers. From then on a
    /// missing message is a loss.
    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Ordering::Relaxed) >= self.paths
    }

    /// Counts messages that a publisher has written.
    pub(crate) fn send(&self, messages: u64) {
        self.sent.fetch_add(messages, Ordering::Relaxed);
    }

    /// Returns whether more deliveries are outstanding than the backlog allows.
    pub(crate) fn exceeds(&self, backlog: Backlog) -> bool {
        let owed = self.sent.load(Ordering::Relaxed) * backlog.subscribers;
        owed > self.delivered() + backlog.deliveries_max
    }

    /// Counts deliveries.
    pub(crate) fn deliver(&self, messages: u64) {
        self.delivered.fetch_add(messages, Ordering::Relaxed);
    }

    /// Returns the deliveries so far.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Returns the time and the deliveries so far.
    pub(crate) fn reading(&self) -> Reading {
        Reading {
            time: self.clock.now(),
            delivered: self.delivered(),
        }
    }

    /// Records that the subscribers have finished reading.
    pub(crate) fn drain(&self) {
        self.drained.store(true, Ordering::Relaxed);
    }

    /// Returns whether the subscribers have finished reading.
    pub(crate) fn is_drained(&self) -> bool {
        self.drained.load(Ordering::Relaxed)
    }

    /// Returns how many messages these publishers have sent, once that is known.
    pub(crate) fn sent_by(&self, publishers: &[u32]) -> Option<u64> {
        let published = self.published.get()?;
        Some(publishers.iter().map(|p| published[*p as usize]).sum())
    }
}

/// The deliveries until a moment of the run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) time: Duration,
    pub(crate) delivered: u64,
}

/// Measures the time since the start of a run. Stamps use this time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    start: Instant,
}

impl Clock {
    /// Starts the clock.
    pub(crate) fn start() -> Self {
        Self {
            start: Instant::now(),
        }
    }

    /// Returns the time since the start.
    pub(crate) fn now(self) -> Duration {
        self.start.elapsed()
    }

    /// Returns the time since the start in nanoseconds.
    pub(crate) fn nanos(self) -> u64 {
        u64::try_from(self.now().as_nanos()).expect("less than 500 years")
    }
}
