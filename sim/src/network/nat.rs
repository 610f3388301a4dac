use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The router of one host. It lets a packet in only if the host has recently sent one to its source.
#[derive(Debug)]
pub(super) struct Nat {
    /// The public port of the latest flow.
    port: u16,
    is_symmetric: bool,
    /// The public port for each destination, and the time of the last packet to it.
    flows: BTreeMap<SocketAddr, (u16, Instant)>,
}

impl Nat {
    pub(super) fn new(port: u16, is_symmetric: bool) -> Self {
        let flows = BTreeMap::new();
        Self {
            port,
            is_symmetric,
            flows,
        }
    }

    /// Returns the public port of an outgoing packet.
    pub(super) fn translate(&mut self, to: SocketAddr, now: Instant) -> u16 {
        let port = self.flow(to, now).unwrap_or_else(|| {
            self.port = self.port.wrapping_add(self.is_symmetric.into()).max(1);
            self.port
        });
        self.flows.insert(to, (port, now));
        port
    }

    pub(super) fn admits(&self, from: SocketAddr, port: u16, now: Instant) -> bool {
        self.flow(from, now) == Some(port)
    }

    pub(super) fn forget(&mut self) {
        self.flows.clear();
    }

    fn flow(&self, remote: SocketAddr, now: Instant) -> Option<u16> {
        let (port, used_at) = self.flows.get(&remote)?;
        (now < *used_at + MEMORY).then_some(*port)
    }
}

const MEMORY: Duration = Duration::from_secs(30);
