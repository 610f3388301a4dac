//! Tells systemd when the node is ready, for a service with `Type=notify`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tidings::Node;
use tokio::time::sleep;
use tracing::warn;

/// Waits until the node has found a peer or has given up waiting for one, and tells systemd.
/// Sends nothing unless `NOTIFY_SOCKET` is set.
///
/// Unlike `/readyz`, it does not wait for a required policy. That may take as long as the other
/// nodes are down, and systemd kills a service that is not ready in time.
pub(crate) async fn notify_when_ready(node: Node) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    while !node.is_ready() {
        sleep(CHECK_INTERVAL).await;
    }
    if let Err(error) = notify(&socket) {
        warn!(%error, "cannot tell systemd at NOTIFY_SOCKET that the node is ready");
    }
}

fn notify(socket: &OsStr) -> io::Result<usize> {
    UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &address(socket)?)
}

/// Reads a path, or a name in the abstract namespace, which begins with `@` (see sd_notify(3)).
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
