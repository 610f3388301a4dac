use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use anyhow::Result;

/// The addresses of a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) client: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) peer: SocketAddr,
}

impl Addresses {
    /// Chooses free ports on loopback.
    pub(crate) fn free() -> Result<Self> {
        let listen = || TcpListener::bind("127.0.0.1:0");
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
        Ok(Self {
            client: client.local_addr()?,
            http: http.local_addr()?,
            peer: peer.local_addr()?,
        })
    }
}
