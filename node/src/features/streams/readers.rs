//! Counts the readers that would be cut off if the node left now, so that a drain can wait for them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug, Clone, Default)]
pub(super) struct Readers(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    count: usize,
    expected_until: Option<Instant>,
}

/// A reader that has not reached the end of its stream.
#[derive(Debug)]
pub(super) struct Reading {
    readers: Readers,
    /// Whether the reader needs this node again if it goes away and then continues.
    may_return: bool,
}

impl Readers {
    pub(super) fn add(&self, is_stream_here: bool) -> Reading {
        self.0.lock().count += 1;
        Reading {
            readers: self.clone(),
            may_return: is_stream_here,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.lock().count
    }

    /// Whether a reader is probably about to begin or continue.
    pub(super) fn are_expected(&self, now: Instant) -> bool {
        self.0.lock().expected_until > Some(now)
    }

    pub(super) fn record_new_stream(&self, now: Instant) {
        self.expect_until(now + ARRIVAL_WAIT);
    }

    fn expect_until(&self, until: Instant) {
        let mut state = self.0.lock();
        state.expected_until = state.expected_until.max(Some(until));
    }
}

impl Reading {
    pub(super) fn finish(mut self) {
        self.may_return = false;
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        if self.may_return {
            self.readers.expect_until(Instant::now() + RETURN_WAIT);
        }
        self.readers.0.lock().count -= 1;
    }
}

/// A short stream can end before its reader has learnt its id.
const ARRIVAL_WAIT: Duration = Duration::from_secs(1);
/// Long enough for a page to reload, or for a client to move to another node.
const RETURN_WAIT: Duration = Duration::from_secs(4);
