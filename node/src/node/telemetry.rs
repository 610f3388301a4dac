//! Observations that cost time for each message, so that a node makes them only when asked.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Node;
use crate::spans::{Spans, Tracer};
use crate::stats::usage::{Usage, UsageCounts};

impl Node {
    /// Makes the node record [spans](crate::Span) from now on. Returns none if it does so already.
    ///
    /// It records the messages whose header `traceparent` is sampled. For a share `sample`, from 0
    /// to 1, of the messages that are published here without that header, it begins a trace.
    pub fn trace(&self, sample: f64) -> Option<Spans> {
        let sessions = self.sessions();
        let counters = Arc::clone(&sessions.broker.counters);
        let (tracer, spans) = Tracer::new(sample, sessions.clock.clone(), counters);
        sessions.broker.tracer.set(tracer).ok().map(|()| spans)
    }

    /// Returns the messages that were published here by topic and identity. The node counts them
    /// from the first call on, for up to 2,048 topics and as many identities.
    pub fn usage(&self) -> Usage {
        let now = Instant::now();
        let counts = self
            .sessions()
            .usage
            .get_or_init(|| Mutex::new(UsageCounts::new(now)));
        counts.lock().snapshot(now)
    }
}
