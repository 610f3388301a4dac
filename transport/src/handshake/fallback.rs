//! Dials an address over UDP, and over TCP if UDP gets no answer.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connecting, Connection, ConnectionError};
use tokio::time::{sleep, timeout};

use crate::link::links::Links;
use crate::tunnel;

/// Why an address gave no connection.
#[derive(Debug)]
pub(super) enum ConnectError {
    /// Nobody answered over UDP. The cause is why TCP failed too, if it was tried and it is known.
    Silent(Option<io::Error>),
    Lost(ConnectionError),
    Local(quinn::ConnectError),
}

/// Returns a connection to `addr`. `connect` begins one to an address of the socket.
///
/// With a `head_start`, TCP is tried when UDP has had no answer for that long.
pub(super) async fn connect(
    links: &Arc<Links>,
    addr: SocketAddr,
    head_start: Option<Duration>,
    connect: impl Fn(SocketAddr) -> Result<Connecting, quinn::ConnectError>,
) -> Result<Connection, ConnectError> {
    let step_max = links.config.handshake_timeout.get();
    let attempt = async |addr, patience| {
        let connecting = connect(addr).map_err(ConnectError::Local)?;
        let connected = timeout(patience, connecting).await;
        connected
            .map_err(|_| ConnectError::Silent(None))?
            .map_err(ConnectError::Lost)
    };
    let mut udp = pin!(attempt(addr, step_max));
    let Some(head_start) = head_start else {
        return udp.await;
    };
    let tcp = async {
        sleep(head_start.min(step_max / 2)).await;
        tunnel::connect(links, addr).await
    };
    let stream = tokio::select! {
        biased;
        connected = &mut udp => return connected,
        stream = tcp => stream,
    };
    let stream = match stream {
        Ok(stream) => stream,
        Err(cause) => {
            return udp.await.map_err(|error| match error {
                ConnectError::Silent(_) => ConnectError::Silent(Some(cause)),
                error => error,
            });
        }
    };
    // The peer may have come up only now, while the first attempt waits to repeat its packet.
    let again = tokio::select! {
        biased;
        Ok(connection) = udp => Ok(connection),
        again = attempt(addr, head_start) => again,
    };
    if !matches!(again, Err(ConnectError::Silent(_))) {
        return again;
    }
    let secured = timeout(step_max, tunnel::secure(links, stream)).await;
    let secured = secured.unwrap_or_else(|elapsed| Err(elapsed.into()));
    match secured.and_then(|stream| tunnel::start(links, stream, addr)) {
        Ok(tunnel) => attempt(tunnel, step_max).await,
        Err(cause) => Err(ConnectError::Silent(Some(cause))),
    }
}
