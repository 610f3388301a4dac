use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::time::Instant;

use super::histogram::Histogram;
use super::tally::Tally;

/// One shard of the counters that every message changes, on cache lines of its own. Each thread uses
/// one shard, because a counter that moves between processors costs more than a delivery.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Traffic {
    /// Messages handed to mailboxes here, including those that a full mailbox drops.
    pub(crate) sent_local: Tally,
    /// Messages handed to links.
    pub(crate) sent_remote: Tally,
    /// Frames received from peers.
    pub(crate) received: Tally,
    /// Messages that agents have received.
    pub(crate) delivered: Tally,
    /// The number of single messages that were broadcast.
    singles: AtomicU64,
    /// The time that the last sampled one took.
    last_nanos: AtomicU64,
    /// In nanoseconds. The bounds of the buckets are 1 µs to 1 s.
    pub(super) duration: Histogram<12, 1_000>,
    /// The bounds of the buckets are 1 to 16,384.
    pub(super) recipients: Histogram<9, 1>,
}

impl Traffic {
    /// Starts to broadcast a batch. Returns the time if the batch is timed. Two readings of the
    /// clock would add a third to the cost of a single message, so those are only sampled.
    pub(crate) fn start(&self, messages: usize) -> Option<Instant> {
        let is_sampled = || {
            // Threads that share the shard may lose a count, which only moves a sample.
            let singles = self.singles.load(Relaxed);
            self.singles.store(singles + 1, Relaxed);
            singles.is_multiple_of(SAMPLED_EVERY)
        };
        (messages > 1 || is_sampled()).then(Instant::now)
    }

    /// Counts broadcast messages, and all their local subscribers and peers. A message that was not
    /// timed counts with the time of the last sample.
    pub(crate) fn finish(&self, started: Option<Instant>, messages: usize, recipients: usize) {
        let nanos = match started {
            Some(started) => u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX),
            None => self.last_nanos.load(Relaxed),
        };
        if messages == 1 {
            self.last_nanos.store(nanos, Relaxed);
        }
        self.duration.observe(nanos, messages as u64);
        self.recipients.observe(recipients as u64, messages as u64);
    }
}

/// A prime, so that sampling does not always hit the same one of several alternating publishers.
const SAMPLED_EVERY: u64 = 17;
