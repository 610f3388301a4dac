//! Observations that cost time for each message, so that a node makes them only when asked.

use std::sync::Arc;

use super::Node;
use crate::core::stats::usage::Usage;
use crate::features::spans::{Spans, Tracer};
use crate::session::Sessions;

/// Makes a node count its [usage](Usage) for as long as this exists.
#[derive(Debug)]
pub struct UsageMeter(Arc<Sessions>);

impl Node {
    /// Makes the node record [spans](crate::monitoring::Span) from now on. Returns none if it does so already.
    ///
    /// It records the messages whose header `traceparent` is sampled. For a share `sample`, from 0
    /// to 1, of the messages that are published here without that header, it begins a trace.
    pub fn trace(&self, sample: f64) -> Option<Spans> {
        let sessions = self.sessions();
        let counters = Arc::clone(&sessions.broker.counters);
        let (tracer, spans) = Tracer::new(sample, sessions.clock.clone(), counters);
        sessions.features.tracer.set(tracer).ok().map(|()| spans)
    }

    /// Returns the messages that were published here by topic and identity. The node counts them
    /// from the first call on, for up to 2,048 topics and as many identities.
    pub fn usage(&self) -> Usage {
        self.sessions().usage.add_permanent_reader();
        self.sessions().usage.snapshot()
    }

    /// Like [`usage`](Self::usage), but the node stops counting when the last meter is dropped.
    pub fn usage_meter(&self) -> UsageMeter {
        self.sessions().usage.add_reader();
        UsageMeter(Arc::clone(self.sessions()))
    }
}

impl UsageMeter {
    /// Returns the counts. They may have begun before this meter, for another reader.
    pub fn read(&self) -> Usage {
        self.0.usage.snapshot()
    }
}

impl Drop for UsageMeter {
    fn drop(&mut self) {
        self.0.usage.remove_reader();
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, Message, Node, SessionOptions};

    #[tokio::test]
    async fn node_counts_usage_only_while_somebody_reads_it() {
        let node = Node::start(Config::default(), None).await.unwrap();
        let (session, _inbox) = node.session(SessionOptions::default()).unwrap();
        let publish = || {
            let message = Message::new("a".parse().unwrap(), "x");
            session.broadcast(message).unwrap();
        };
        let meter = node.usage_meter();
        drop(node.usage_meter());
        publish();
        assert_eq!(meter.read().topics[0].1.messages, 1);
        drop(meter);
        publish();
        assert_eq!(node.usage().topics, []);
        drop(node.usage_meter());
        publish();
        assert_eq!(node.usage().topics[0].1.messages, 1);
    }
}
