//! Keeps one thread awake during a rapid exchange of single messages.
//!
//! Waking a sleeping thread takes longer than delivering a message, above all in a virtual machine. So
//! while messages follow each other within a [`WINDOW`], one task keeps its thread polling the sockets.
//! It lets every other task and process run first. Slower traffic and floods do not start it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::Instant;

/// The pace of the messages of all clients.
#[derive(Debug, Default)]
pub(super) struct BusyPolling {
    pace: Mutex<Pace>,
    began: Notify,
}

#[derive(Debug, Default)]
struct Pace {
    last: Option<Instant>,
    /// The number of single messages in a row that came quickly.
    streak: u32,
}

impl BusyPolling {
    /// Records that a connection has handled this many messages, and now waits.
    pub(super) fn record(&self, messages: u64, now: Instant) {
        if self.pace.lock().record(messages, now) {
            self.began.notify_one();
        }
    }

    /// Polls whenever the pace asks for it. Ends at once if the runtime has no thread to spare.
    pub(super) async fn run(self: Arc<Self>) {
        while Handle::current().metrics().num_workers() > 1 {
            self.began.notified().await;
            while self.pace.lock().is_polling(Instant::now()) {
                std::thread::yield_now();
                // The runtime polls the sockets before it resumes a task that has yielded.
                yield_now().await;
            }
        }
    }
}

impl Pace {
    /// Returns whether polling should begin.
    fn record(&mut self, messages: u64, now: Instant) -> bool {
        // Without polling, the same exchange takes up to twice as long.
        let pause_max = if self.streak < STREAK {
            2 * WINDOW
        } else {
            WINDOW
        };
        let last = self.last.replace(now);
        let is_quick = messages <= 2 && last.is_some_and(|last| now < last + pause_max);
        self.streak = if is_quick {
            self.streak.saturating_add(1)
        } else {
            0
        };
        self.streak == STREAK
    }

    fn is_polling(&mut self, now: Instant) -> bool {
        if self.last.is_some_and(|last| now >= last + WINDOW) {
            self.streak = 0;
        }
        self.streak >= STREAK
    }
}

/// How long the thread polls after a message. It covers a request to another node on a slow machine.
const WINDOW: Duration = Duration::from_micros(400);
/// Polling begins after this many quick messages. So at most one in this many causes polling in vain.
const STREAK: u32 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns for what percentage of the time a thread polls while this many messages come at a time.
    fn polling_percent(messages: u64, pause_us: u64) -> u64 {
        let (mut pace, start) = (Pace::default(), Instant::now());
        let (mut is_polling, mut polled_us) = (false, 0);
        for us in 0..200_000 {
            let now = start + Duration::from_micros(us);
            is_polling |= us % pause_us == 0 && pace.record(messages, now);
            is_polling = is_polling && pace.is_polling(now);
            polled_us += u64::from(is_polling);
        }
        polled_us / 2_000
    }

    #[test]
    fn only_a_rapid_exchange_of_single_messages_keeps_a_thread_polling() {
        assert!(polling_percent(1, 300) > 90);
        assert!(polling_percent(1, 600) < 3, "each poll is in vain");
        assert_eq!(polling_percent(1, 1_000), 0);
        assert_eq!(polling_percent(100, 100), 0, "a flood needs the processor");
    }
}
