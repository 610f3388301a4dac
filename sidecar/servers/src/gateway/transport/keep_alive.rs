//! Lets the operating system end the connection of a client whose machine has vanished. Unlike a PING,
//! this needs no answer from the client's program, which may be busy for any length of time.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// Gives the machine this long to answer. Once called, this must be called again within half of that time,
/// until [`stop`].
pub(crate) fn renew(stream: &TcpStream, limit: Duration) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let limit = limit.max(LIMIT_MIN);
    let pause = (limit / (PROBES + 1)).min(PAUSE_MAX);
    let probes = TcpKeepalive::new().with_time(pause).with_interval(pause);
    socket.set_tcp_keepalive(&probes.with_retries(PROBES))?;
    // TCP sends no probes while output is unacknowledged, and retransmits for a quarter of an hour.
    // The user timeout shortens that. But it also ends a connection whose receive window stays
    // closed, as a busy client's window does, so it must be off while the machine answers.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(may_be_gone(stream)?.then_some(limit.min(USER_TIMEOUT_MAX)))?;
    Ok(())
}

pub(crate) fn stop(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(None)?;
    socket.set_keepalive(false)
}

#[cfg(target_os = "linux")]
fn may_be_gone(stream: &TcpStream) -> io::Result<bool> {
    match crate::unix_user::sock_diag::find(stream.local_addr()?, Some(stream.peer_addr()?)) {
        // The answer to a single probe may be under way.
        Ok(Some(socket)) => Ok(socket.unanswered > 1),
        // A sandbox may forbid the question. The window can be closed only if output waits to be sent.
        _ => has_sent_all(&SockRef::from(stream)),
    }
}

/// With a low-water mark of one byte, a socket is writable only if it has no unsent output.
#[cfg(target_os = "linux")]
fn has_sent_all(socket: &socket2::Socket) -> io::Result<bool> {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    socket.set_tcp_notsent_lowat(1)?;
    let mut sockets = [PollFd::new(socket, PollFlags::OUT)];
    let ready = poll(&mut sockets, Some(&Timespec::default()));
    // Zero restores the system's default.
    socket.set_tcp_notsent_lowat(0)?;
    Ok(ready == Ok(1))
}

const PROBES: u32 = 4;
/// The pause between probes is in whole seconds.
const LIMIT_MIN: Duration = Duration::from_secs(PROBES as u64 + 1);
// Linux refuses much longer times than these.
const PAUSE_MAX: Duration = Duration::from_secs(9 * 3_600);
#[cfg(target_os = "linux")]
const USER_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 86_400);
