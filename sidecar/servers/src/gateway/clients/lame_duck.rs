//! Sends the clients of a gateway to other nodes, as the NATS server does in its lame duck mode.
//!
//! The gateway stops accepting clients, the other nodes stop sending it theirs, and its own clients
//! receive `INFO` with `ldm`. Clients that can move do so within the grace period. The gateway
//! closes the others one after another, so that they do not all reach the other nodes at once. Each
//! client first receives the messages that were sent to it. A client that works on jobs, or that writes or
//! follows streams, stays until it has finished them, or the time for closing is over.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::Clients;
use super::connection_record::ConnectionRecord;
use crate::drains::call_drain::CallDrain;
use crate::drains::stream_drain::StreamDrain;

impl Clients {
    /// Sends all clients to other nodes and accepts no new ones. Returns when no client is left.
    /// Clients that are closed have the `drain` time of a graceful leave to read their messages.
    /// The node itself does not leave.
    ///
    /// Concurrent calls wait for the same drain. If the
    /// call is cancelled, the next one starts again.
    pub async fn drain(&self) {
        self.inner.drained.get_or_init(|| self.send_away()).await;
    }

    /// Asks that the node drain and leave. The program that runs the node waits for this with
    /// [`drain_asked`](Self::drain_asked) and does it.
    pub fn ask_to_drain(&self) {
        self.inner.drain_asked.cancel();
    }

    /// Waits until somebody has [asked](Self::ask_to_drain) the node to drain.
    pub async fn drain_asked(&self) {
        self.inner.drain_asked.cancelled().await;
    }

    pub(crate) fn is_asked_to_drain(&self) -> bool {
        self.inner.drain_asked.is_cancelled()
    }

    pub(crate) fn streams(&self) -> &StreamDrain {
        &self.inner.streams
    }

    pub(crate) fn shared_calls(&self) -> &CallDrain {
        &self.inner.shared_calls
    }

    /// Returns the token that ends attached MCP agents. They stay during a drain, because most know no other node.
    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.inner.stopping
    }

    /// Accepts no new clients, and asks the present ones to move to other nodes.
    pub(crate) fn ask_to_move(&self) {
        self.inner.closing.cancel();
        self.inner
            .node
            .announce_listeners(self.inner.listeners.draining());
        let addrs = self.inner.listeners.addrs();
        self.announce(|announcement| {
            announcement.is_draining = true;
            announcement
                .connect_urls
                .retain(|addr| !addrs.contains(addr));
        });
    }

    async fn send_away(&self) {
        let (node, config) = (&self.inner.node, &self.inner.config);
        self.ask_to_move();
        let grace = config.lame_duck_grace.get();
        let duration = config.lame_duck_duration.get();
        info!(
            clients = self.connected(),
            ?grace,
            "draining: asking clients to move to other nodes"
        );
        if timeout(grace, self.emptied()).await.is_err() {
            info!(clients = self.connected(), over = ?duration, "draining: closing the remaining clients");
            tokio::select! {
                () = self.emptied() => {}
                () = self.end_all(duration) => {
                    let _ = timeout(node.config().drain.get(), self.emptied()).await;
                }
            }
        }
        info!(clients = self.connected(), "drained");
    }

    async fn emptied(&self) {
        let mut connected = self.inner.connected.subscribe();
        // `self` owns the sender, so this cannot fail.
        let _ = connected.wait_for(|connected| *connected == 0).await;
    }

    /// Tells all connections to end within `duration`.
    async fn end_all(&self, duration: Duration) {
        let (holders, others): (Vec<_>, Vec<_>) = self
            .open()
            .into_iter()
            .partition(|record| record.resumes_claims());
        let (busy, idle) = others.into_iter().partition(|record| record.is_busy());
        let deadline = Instant::now() + duration;
        let others = async { end_when_idle(end_gradually(idle, duration).await, deadline).await };
        tokio::join!(others, end_when_idle(busy, deadline));
        // Close the connections of claim holders last. A holder that has not moved may have no
        // other node to go to, so its time without a connection must be as short as possible.
        while holders.iter().any(|record| record.is_busy()) && Instant::now() < deadline {
            sleep(IDLE_CHECK).await;
        }
        holders.iter().for_each(|record| record.end());
    }
}

/// Returns the connections that it has spared, because they had begun a stream before their turn.
async fn end_gradually(
    records: Vec<Arc<ConnectionRecord>>,
    duration: Duration,
) -> Vec<Arc<ConnectionRecord>> {
    let (pause, at_once) = pace(records.len(), duration);
    let mut busy = Vec::new();
    for batch in records.chunks(at_once) {
        for record in batch {
            match record.is_busy() {
                true => busy.push(Arc::clone(record)),
                false => record.end(),
            }
        }
        sleep(pause).await;
    }
    busy
}

/// Ends each connection once its client is no longer busy, at the latest at the deadline.
async fn end_when_idle(mut records: Vec<Arc<ConnectionRecord>>, deadline: Instant) {
    while !records.is_empty() {
        sleep(IDLE_CHECK).await;
        let is_overdue = Instant::now() >= deadline;
        let due = records.extract_if(.., |record| is_overdue || !record.is_busy());
        due.for_each(|record| record.end());
    }
}

/// Returns the pause after each batch of closed clients, and the size of a batch. All batches take
/// no longer than `duration`. A few clients take less, so that none has to wait for long.
fn pace(clients: usize, duration: Duration) -> (Duration, usize) {
    let steps = u32::try_from(duration.as_millis() / PAUSE_MIN.as_millis()).unwrap_or(u32::MAX);
    let steps = steps.clamp(1, u32::try_from(clients.max(1)).unwrap_or(u32::MAX));
    let at_once = clients.div_ceil(steps as usize).max(1);
    ((duration / steps).min(PAUSE_MAX), at_once)
}

/// How often the gateway looks whether a busy client has become idle.
const IDLE_CHECK: Duration = Duration::from_millis(50);
/// The shortest and the longest pause between two batches.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_closed_within_the_time_and_few_of_them_soon() {
        let ms = Duration::from_millis;
        assert_eq!(pace(3, ms(30_000)), (PAUSE_MAX, 1));
        assert_eq!(pace(100, ms(1_000)), (ms(10), 1));
        assert_eq!(pace(10_000, ms(1_000)), (PAUSE_MIN, 50));
        assert_eq!(pace(7, ms(0)), (ms(0), 7));
        assert_eq!(pace(0, ms(10)), (ms(10), 1));
        for (clients, duration) in [(1, 0), (2_000, 30_000), (9_999, 777), (333, 1_001)] {
            let (pause, at_once) = pace(clients, ms(duration));
            let steps = clients.div_ceil(at_once);
            assert!(pause * steps as u32 <= ms(duration), "{clients} {duration}");
        }
    }
}
