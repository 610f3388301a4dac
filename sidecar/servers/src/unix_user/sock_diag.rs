//! Asks Linux about one TCP socket of this network namespace. See `sock_diag(7)`.

use std::io;
use std::net::SocketAddr;

pub(crate) struct Socket {
    pub(super) uid: u32,
    /// Whether a process still has the socket.
    pub(super) is_open: bool,
    pub(super) is_listening: bool,
    /// How many retransmissions or probes in a row the other machine has not answered.
    #[cfg(target_os = "linux")]
    pub(crate) unanswered: u8,
}

/// Finds the socket at `addr` that is connected to `peer`, or else the one that listens at `addr`.
/// The kernel looks it up as it does for a packet, so the time does not depend on the number of sockets.
#[cfg(target_os = "linux")]
pub(crate) fn find(addr: SocketAddr, peer: Option<SocketAddr>) -> io::Result<Option<Socket>> {
    use std::net::IpAddr;

    use rustix::io::Errno;
    use rustix::net::AddressFamily;

    const REQUEST_BYTES: u32 = 72;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    const TCP_LISTEN: u8 = 10;

    let octets = |addr: SocketAddr| match addr.ip().to_canonical() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let family = match addr.ip().to_canonical() {
        IpAddr::V4(_) => AddressFamily::INET,
        IpAddr::V6(_) => AddressFamily::INET6,
    };
    let request = [
        // `nlmsghdr`
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`, for all states
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &[0xff; 4],
        // `inet_diag_sockid`, for any interface and without a cookie
        &addr.port().to_be_bytes(),
        &peer.map_or(0, |peer| peer.port()).to_be_bytes(),
        &octets(addr),
        &peer.map_or([0; 16], octets),
        &[0; 4],
        &[0xff; 8],
    ];
    let answer = ask(&request.concat())?;

    // The header has 16 bytes. `inet_diag_msg` follows, or else a negated error number.
    let word = |at: usize| u32::from_ne_bytes(std::array::from_fn(|byte| answer[at + byte]));
    if answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Ok(Some(Socket {
            uid: word(80),
            is_open: word(84) != 0,
            is_listening: answer[17] == TCP_LISTEN,
            unanswered: answer[19],
        }));
    }
    match word(16).cast_signed().wrapping_neg() {
        code if code == Errno::NOENT.raw_os_error() => Ok(None),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Returns the beginning of the kernel's answer.
#[cfg(target_os = "linux")]
fn ask(request: &[u8]) -> io::Result<[u8; 88]> {
    use std::os::fd::OwnedFd;

    use parking_lot::Mutex;
    use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

    /// Stays open, so that a node without free descriptors still knows its owner.
    static KERNEL: Mutex<Option<OwnedFd>> = Mutex::new(None);

    let mut kept = KERNEL.lock();
    let kernel = match kept.take() {
        Some(kernel) => kernel,
        None => rustix::net::socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC,
            Some(netlink::SOCK_DIAG),
        )?,
    };
    // The kernel has answered when `send` returns. Only privileged processes can send to this socket.
    rustix::net::send(&kernel, request, SendFlags::empty())?;
    let mut answer = [0; 88];
    rustix::net::recv(&kernel, &mut answer, RecvFlags::DONTWAIT)?;
    // After an error, the socket is closed, so that no later request gets this one's answer.
    *kept = Some(kernel);
    Ok(answer)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn find(_: SocketAddr, _: Option<SocketAddr>) -> io::Result<Option<Socket>> {
    Err(io::ErrorKind::Unsupported.into())
}
