//! Tells systemd when the node is ready, for a service with `Type=notify`.

use std::time::Duration;

use sd_notify::NotifyState;
use tidings::Node;
use tokio::time::sleep;
use tracing::warn;

/// Waits until the node has found a peer or has given up waiting for one, and tells systemd.
/// Sends nothing unless `NOTIFY_SOCKET` is set.
///
/// Unlike `/readyz`, it does not wait for a required policy. That may take as long as the other
/// nodes are down, and systemd kills a service that is not ready in time.
pub(crate) async fn notify_when_ready(node: Node) {
    while !node.is_ready() {
        sleep(CHECK_INTERVAL).await;
    }
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        warn!(%error, "cannot tell systemd at NOTIFY_SOCKET that the node is ready");
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
