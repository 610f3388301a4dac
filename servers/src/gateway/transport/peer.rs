use std::fmt;
use std::net::SocketAddr;

use tokio::net::unix::UCred;

/// The other end of a connection, as the connection itself
/// identifies it. It contains nothing that only the client claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    origin: Origin,
    /// The names in the certificate whose key the client has proved to hold. An authority that is
    /// configured for clients signed it.
    pub(crate) certificate: Option<Vec<String>>,
}

/// Where a connection comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// An address on the network.
    Network(SocketAddr),
    /// A process on this machine, as the system identified it when it
    /// connected. Another process may have its ID by now.
    Process(UCred),
}

impl Peer {
    pub(crate) fn new(origin: Origin) -> Self {
        Self {
            origin,
            certificate: None,
        }
    }

    /// Returns the client's address. A process on a Unix socket has none.
    pub(crate) fn addr(&self) -> Option<SocketAddr> {
        match self.origin {
            Origin::Network(addr) => Some(addr),
            Origin::Process(_) => None,
        }
    }
}

/// The format for the log.
impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.origin {
            Origin::Network(addr) => write!(f, "{addr}")?,
            Origin::Process(process) => {
                write!(f, "uid={} gid={}", process.uid(), process.gid())?;
                if let Some(pid) = process.pid() {
                    write!(f, " pid={pid}")?;
                }
            }
        }
        match &self.certificate {
            Some(names) => write!(f, " certificate={names:?}"),
            None => Ok(()),
        }
    }
}
