//! The node that a command uses if the user names none. It is never another user's node.
//!
//! All users have the same usual port. If another user has taken it, `tidings start` moves the user's node to a
//! *personal port*, where the commands and the SDKs look first.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use anyhow::anyhow;
use tidings_servers::unix_user::UnixUser;
use tokio::net::TcpStream;

use super::retry::{not_connected, temporary};

pub(crate) const USUAL: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 4222));

/// Returns the address with the personal port, which is below the ports that systems give to outgoing connections.
pub(crate) fn personal() -> SocketAddr {
    let offset = (UnixUser::current().0 % 2_000) as u16;
    (Ipv4Addr::LOCALHOST, 24_222 + offset).into()
}

/// Returns the personal address if this user listens there.
pub(crate) fn personal_in_use() -> Option<SocketAddr> {
    let listener = UnixUser::listening(personal()).ok()??;
    (listener == UnixUser::current()).then(personal)
}

/// Returns the user who listens at this address, unless that is this user, root or the package's service.
pub(crate) fn stranger_at(addr: SocketAddr) -> Option<UnixUser> {
    let listener = UnixUser::listening(addr).ok()?;
    listener.filter(|user| !is_trusted(*user))
}

/// Fails if a connection to this address of the machine could reach another user. Such a failure is temporary.
pub(super) async fn check(addr: SocketAddr) -> anyhow::Result<()> {
    match UnixUser::listening(addr) {
        Ok(Some(user)) if !is_trusted(user) => Err(temporary(anyhow!(
            "the node at {addr} belongs to the user {user}; run `tidings start` for a node of your own, or set \
             TIDINGS_SERVER to that node's address for clients to use it"
        ))),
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
