use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::Result;

/// The addresses of a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) client: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) peer: SocketAddr,
}

impl Addresses {
    /// Chooses free ports for some nodes. No port occurs twice. They are on a loopback address that only
    /// this process uses, so no other program takes a port before its node has started.
    pub(crate) fn free(nodes: usize) -> Result<Vec<Self>> {
        // A process has an id of up to 22 bits.
        let [_, a, b, c] = (std::process::id() * 4 + 3).to_be_bytes();
        let ip = Ipv4Addr::new(127, a, b, c);
        // The kernel may offer a port again as soon as it is released.
        let mut held = Vec::new();
        (0..nodes).map(|_| Self::reserve(ip, &mut held)).collect()
    }

    /// Returns the addresses of a node that has a host to itself. Only peers use the host's `ip`.
    pub(crate) fn on_own_host(ip: Ipv4Addr) -> Self {
        Self {
            client: (Ipv4Addr::LOCALHOST, 4222).into(),
            http: (Ipv4Addr::LOCALHOST, 8222).into(),
            peer: (ip, 7946).into(),
        }
    }

    fn reserve(ip: Ipv4Addr, held: &mut Vec<TcpListener>) -> Result<Self> {
        let listen = || TcpListener::bind((ip, 0));
        let (client, http) = (listen()?, listen()?);
        // Peers of Tidings connect by UDP, those of nats-server by TCP. So the port
        // must be free for both.
        let (peer, _udp) = loop {
            let peer = listen()?;
            match UdpSocket::bind(peer.local_addr()?) {
                Ok(udp) => break (peer, udp),
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                Err(error) => return Err(error.into()),
            }
        };
        let addresses = Self {
            client: client.local_addr()?,
            http: http.local_addr()?,
            peer: peer.local_addr()?,
        };
        held.extend([client, http, peer]);
        Ok(addresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_stay_taken_until_all_nodes_have_theirs() {
        let mut held = Vec::new();
        let reserved = Addresses::reserve(Ipv4Addr::LOCALHOST, &mut held).unwrap();
        for address in [reserved.client, reserved.http, reserved.peer] {
            let error = TcpListener::bind(address).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::AddrInUse);
        }
    }
}
