//! The users of this machine, and which of them owns a TCP socket.
//!
//! The kernel answers, so no process can claim another user. Only Linux can tell.

pub(crate) mod sock_diag;

use std::net::SocketAddr;
use std::{fmt, io};

use nix::unistd::{Gid, Group, Uid, User};

/// A user of this machine. Looking up its name or its groups can block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnixUser(pub u32);

impl UnixUser {
    /// The name of the user and of the group that the Debian package creates for its service.
    pub const SERVICE: &str = "tidings";

    /// Returns the user who runs this process.
    pub fn current() -> Self {
        Self(Uid::effective().as_raw())
    }

    /// Returns the user of the other end of this connection, if that end is open on this machine.
    ///
    /// # Errors
    /// If the system cannot tell.
    pub fn connected(local: SocketAddr, peer: SocketAddr) -> io::Result<Option<Self>> {
        let socket = sock_diag::find(peer, Some(local))?;
        // A socket that its process has closed is reported as root's.
        let is_connected = |socket: &sock_diag::Socket| socket.is_open && !socket.is_listening;
        Ok(socket.filter(is_connected).map(|socket| Self(socket.uid)))
    }

    /// Returns the user whose listener would accept a connection to this address, if there is one.
    ///
    /// # Errors
    /// If the system cannot tell.
    pub fn listening(addr: SocketAddr) -> io::Result<Option<Self>> {
        Ok(sock_diag::find(addr, None)?.map(|socket| Self(socket.uid)))
    }

    /// Whether a TCP socket of this machine, in any state, is the other end of this connection.
    ///
    /// # Errors
    /// If the system cannot tell.
    pub fn is_connection_local(local: SocketAddr, peer: SocketAddr) -> io::Result<bool> {
        Ok(sock_diag::find(peer, Some(local))?.is_some())
    }

    /// Whether this is root, or the user who runs this process.
    pub fn is_current_or_root(self) -> bool {
        self.0 == 0 || (self == Self::current() && !self.stands_for_unmapped_users())
    }

    /// Whether this is the user of the Debian package's service.
    pub fn is_service(self) -> bool {
        self.is_named(Self::SERVICE)
    }

    /// Whether the user has this name or number.
    pub fn is_named(self, name: &str) -> bool {
        name.parse() == Ok(self.0) || self.entry().is_some_and(|user| user.name == name)
    }

    /// Whether the user belongs to the group with this name or number.
    pub fn is_in_group(self, name: &str) -> bool {
        let Some(user) = self.entry() else {
            return false;
        };
        let group = match name.parse() {
            Ok(gid) if user.gid.as_raw() == gid => return true,
            Ok(gid) => Group::from_gid(Gid::from_raw(gid)),
            Err(_) => Group::from_name(name),
        };
        let group = group.ok().flatten();
        group.is_some_and(|group| group.gid == user.gid || group.mem.contains(&user.name))
    }

    fn entry(self) -> Option<User> {
        User::from_uid(Uid::from_raw(self.0)).ok()?
    }

    /// In a user namespace, Linux reports all users from outside it as `nobody`.
    fn stands_for_unmapped_users(self) -> bool {
        const NOBODY: u32 = 65_534;
        let maps_all_users = |map: String| map.contains(&u32::MAX.to_string());
        self.0 == NOBODY && !std::fs::read_to_string("/proc/self/uid_map").is_ok_and(maps_all_users)
    }
}

/// The user's name, or the number if the user has no name.
impl fmt::Display for UnixUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.entry() {
            Some(user) => user.name.fmt(f),
            None => self.0.fmt(f),
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn open_connection_names_its_user_and_a_closed_one_names_nobody() {
        for (listen, host) in [
            ("127.0.0.1:0", "127.0.0.1"),
            ("[::1]:0", "::1"),
            ("[::ffff:127.0.0.1]:0", "127.0.0.1"),
        ] {
            let listener = TcpListener::bind(listen).unwrap();
            let client = TcpStream::connect((host, listener.local_addr().unwrap().port())).unwrap();
            let (server, peer) = listener.accept().unwrap();
            let user = || UnixUser::connected(server.local_addr().unwrap(), peer).unwrap();
            assert_eq!(user(), Some(UnixUser::current()), "{listen}");

            let addr = client.peer_addr().unwrap();
            assert_eq!(UnixUser::listening(addr).unwrap(), user(), "{listen}");
            drop(client);
            assert_eq!(user(), None, "{listen}");
        }
    }

    #[test]
    fn listener_at_the_address_of_a_remote_peer_does_not_pass_for_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = "127.0.0.1:1".parse().unwrap();
        let user = UnixUser::connected(local, listener.local_addr().unwrap());
        assert_eq!(user.unwrap(), None);
    }
}
