//! The calls of shared MCP servers that a departing node waits for.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

#[derive(Debug, Clone, Default)]
pub(crate) struct CallDrain {
    /// The running calls. It is closed once the node has begun to depart.
    pub(crate) calls: TaskTracker,
    pub(crate) sessions: TaskTracker,
    /// Ends the sessions.
    pub(crate) closing: CancellationToken,
}

impl CallDrain {
    /// Refuses new sessions, and waits until no call is running.
    pub(crate) async fn finished(&self) {
        self.calls.close();
        self.calls.wait().await;
    }

    /// Ends the sessions while they can still tell their sharers, which would otherwise keep the
    /// processes as for a machine that sleeps.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        self.sessions.close();
        let _ = timeout(Duration::from_secs(1), self.sessions.wait()).await;
    }
}
