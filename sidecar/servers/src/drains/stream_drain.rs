//! The streams that a draining node waits for, and the record of those that it has cut.

use parking_lot::Mutex;
use tidings::Node;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::api::DrainStreams;

#[derive(Debug, Default)]
pub(crate) struct StreamDrain {
    /// The HTTP connections that carry a stream. The library stops counting a reader when it has taken
    /// the last chunk, but a slow caller's socket accepts that chunk much later.
    connections: TaskTracker,
    cut: Mutex<DrainStreams>,
}

impl StreamDrain {
    /// Makes a drain wait until the token is dropped.
    pub(crate) fn track_connection(&self) -> TaskTrackerToken {
        self.connections.token()
    }

    /// Waits until the node can leave without cutting a stream.
    pub(crate) async fn finished(&self, node: &Node) {
        self.connections.close();
        node.drain_streams().await;
        while !self.connections.is_empty() {
            self.connections.wait().await;
            node.drain_streams().await;
        }
    }

    pub(crate) fn unfinished(&self, node: &Node) -> DrainStreams {
        let stats = node.stream_stats();
        let http_readers = self.connections.len().saturating_sub(stats.writing);
        DrainStreams {
            writing: stats.writing,
            unread: stats.unread,
            readers: stats.readers.max(http_readers),
        }
    }

    /// Records the unfinished streams as cut. A drain gives up on streams when its period ends and
    /// again when the node leaves, so a sum would count some of them twice.
    pub(crate) fn give_up(&self, node: &Node) {
        let unfinished = self.unfinished(node);
        let mut cut = self.cut.lock();
        cut.writing = cut.writing.max(unfinished.writing);
        cut.unread = cut.unread.max(unfinished.unread);
        cut.readers = cut.readers.max(unfinished.readers);
    }

    pub(crate) fn cut(&self) -> DrainStreams {
        *self.cut.lock()
    }
}
