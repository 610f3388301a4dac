//! Finds out whether the peers of a backup still run. A restore may have no certificates, so it cannot ask them.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use std::{io, thread};

/// Whether a node listens at any of these addresses.
pub(super) fn any_answers(peers: &[SocketAddr]) -> bool {
    thread::scope(|scope| {
        let probes: Vec<_> = peers
            .iter()
            .map(|peer| scope.spawn(|| probe(*peer).is_ok()))
            .collect();
        probes
            .into_iter()
            .any(|probe| probe.join().unwrap_or(false))
    })
}

/// Sends a QUIC packet of a reserved version, which a server answers with its own versions (RFC 9000, section 6).
fn probe(peer: SocketAddr) -> io::Result<()> {
    let socket = match peer {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
    };
    socket.connect(peer)?;
    socket.set_read_timeout(Some(ANSWER_MAX))?;
    let id: [u8; 8] = rand::random();
    let mut packet = [&[0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8], &id[..], &[8], &id].concat();
    packet.resize(PACKET_BYTES, 0);
    let mut answer = [0; PACKET_BYTES];
    for _ in 0..ATTEMPTS {
        socket.send(&packet)?;
        match socket.recv(&mut answer) {
            Ok(5..) if answer[1..5] == [0; 4] => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Err(error),
            _ => {}
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// A server ignores a smaller first packet.
const PACKET_BYTES: usize = 1_200;
const ATTEMPTS: usize = 3;
const ANSWER_MAX: Duration = Duration::from_secs(1);
