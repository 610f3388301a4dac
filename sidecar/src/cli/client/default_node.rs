//! The node that a command uses if the user names none. It is never another user's node.
//!
//! All users have the same usual port. If another user has taken it, `tidings start` moves the user's node to a
//! *personal port*, where the commands and the SDKs look first.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::anyhow;
use tidings_servers::unix_user::UnixUser;
use tokio::net::TcpStream;

use super::retry::{not_connected, temporary};

pub(crate) const USUAL: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 4222));

/// Returns the addresses with this user's personal ports. There are several, because the ids of two users can lead to the
/// same one. All are below the ports that systems give to outgoing connections.
fn personal_addresses() -> impl Iterator<Item = SocketAddr> {
    let first = (UnixUser::current().0 % 2_000) as u16;
    let ports = (0..8).map(move |choice| 24_222 + (first + 251 * choice) % 2_000);
    ports.map(|port| (Ipv4Addr::LOCALHOST, port).into())
}

pub(crate) fn is_personal(addr: SocketAddr) -> bool {
    personal_addresses().any(|personal| personal == addr)
}

/// Returns the personal address at which this user listens, if any.
pub(crate) fn personal_in_use() -> Option<SocketAddr> {
    personal_addresses().find(|addr| user_at(*addr) == Some(UnixUser::current()))
}

/// Returns the personal address for this user's node. If all are taken, the caller finds out who has the usual one.
pub(crate) fn personal() -> SocketAddr {
    let free = || personal_addresses().find(|addr| user_at(*addr).is_none());
    personal_in_use().or_else(free).unwrap_or(USUAL)
}

/// Returns the user who listens at this address, if the system can tell.
pub(crate) fn user_at(addr: SocketAddr) -> Option<UnixUser> {
    UnixUser::listening(addr).ok()?
}

/// Returns the user who listens at this address, unless that is this user, root or the package's service.
pub(crate) fn stranger_at(addr: SocketAddr) -> Option<UnixUser> {
    user_at(addr).filter(|user| !is_trusted(*user))
}

/// Fails if a connection to this address of the machine could reach another user. Such a failure is temporary.
pub(super) async fn check(addr: SocketAddr) -> anyhow::Result<()> {
    /// A command that has used its user's own node waits for that one. A node of root may serve other users.
    static HAS_USED_OWN_NODE: AtomicBool = AtomicBool::new(false);

    match UnixUser::listening(addr) {
        Ok(Some(user)) if user == UnixUser::current() => {
            HAS_USED_OWN_NODE.store(true, Relaxed);
            Ok(())
        }
        Ok(Some(user)) if !is_trusted(user) || HAS_USED_OWN_NODE.load(Relaxed) => {
            Err(temporary(anyhow!(
                "the node at {addr} belongs to the user {user}; run `tidings start` for a node of your own, or set \
             TIDINGS_SERVER to that node's address for clients to use it"
            )))
        }
        Ok(None) => check_without_listener(addr).await,
        Ok(Some(_)) | Err(_) => Ok(()),
    }
}

/// Docker can forward a port without a listener. Anybody may open a port that is merely free, though, right
/// before the command connects.
async fn check_without_listener(addr: SocketAddr) -> anyhow::Result<()> {
    let is_forwarded = async {
        let probe = TcpStream::connect(addr).await?;
        let is_local = UnixUser::is_connection_local(probe.local_addr()?, addr)?;
        // A reset also removes the other end. This call fails then.
        probe.peer_addr().map(|_| !is_local)
    };
    let failure = match is_forwarded.await {
        Ok(true) => return Ok(()),
        Ok(false) if UnixUser::listening(addr)?.is_some_and(is_trusted) => return Ok(()),
        Ok(false) => anyhow!("another user has just opened that port"),
        Err(error) => not_connected(error),
    };
    Err(temporary(
        failure.context(format!("cannot connect to {addr}")),
    ))
}

fn is_trusted(user: UnixUser) -> bool {
    user.is_current_or_root() || user.is_service()
}
