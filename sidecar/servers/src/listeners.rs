//! The common parts of all listeners for clients: binding, accepting, and their share of open files.
//!
//! This module never reads from a connection and never writes to one. Each gateway does that.

pub(crate) mod acceptor;
pub mod descriptors;

use std::error::Error;
use std::net::SocketAddr;
use std::{io, iter};

use tokio::net::{TcpListener, TcpSocket};

/// Another program has the port on which a node should listen for other nodes.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {addr}: another program has {protocol} port {}{}; choose another port with \
     --listen or the setting `listen`",
    addr.port(),
    if addr.port() == tidings::config::PORT { " (another node, Serf or Docker Swarm?)" } else { "" }
)]
pub struct PortTaken {
    addr: SocketAddr,
    protocol: &'static str,
    source: io::Error,
}

impl PortTaken {
    /// Returns whether a port that is taken has caused this error.
    pub fn is_cause_of(error: &(dyn Error + 'static)) -> bool {
        let causes = iter::successors(Some(error), |&error| error.source());
        let mut causes = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
        causes.any(|cause| cause.kind() == io::ErrorKind::AddrInUse)
    }

    /// The port for links is taken.
    pub fn udp(addr: SocketAddr) -> Self {
        Self {
            addr,
            protocol: "UDP",
            source: io::ErrorKind::AddrInUse.into(),
        }
    }

    /// The port for nodes that join is taken.
    pub fn tcp(addr: SocketAddr) -> Self {
        Self {
            protocol: "TCP",
            ..Self::udp(addr)
        }
    }
}

/// Listens as [`TcpListener::bind`] does, but with a longer accept queue.
///
/// Up to [`ACCEPT_BACKLOG`] connections wait to be accepted. If the queue
/// is full, the client's system tries to connect again after a second.
pub(crate) fn bind_tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = match addr {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // Connections of an earlier process in TIME_WAIT must not block the address.
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(ACCEPT_BACKLOG)
}

/// How many connections may wait to be accepted. The system
/// may allow fewer (`net.core.somaxconn`).
const ACCEPT_BACKLOG: u32 = 1_024;
