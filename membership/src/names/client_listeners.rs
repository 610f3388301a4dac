use std::net::{Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use tidings_identity::impl_text_newtype;

/// The address of a client listener: `host:port`. The host is a name or an address; an IPv6 address
/// is in brackets. Nothing guarantees that a listener exists there.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct ClientAddr(Box<str>);

/// The client listeners that a node announces, and whether the node is draining.
/// By default it announces none.
///
/// A node announces at most [`CLIENT_ADDRS_MAX`] addresses. Peers ignore a longer list and keep the
/// last valid one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientListeners {
    addrs: Vec<ClientAddr>,
    is_draining: bool,
}

/// A text or list is not a valid announcement of client listeners.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientListenersError {
    /// The text is not `host:port`.
    #[error("{0:?} is not host:port, such as 10.0.0.1:4222")]
    Addr(String),
    /// There are more addresses than a node may announce.
    #[error("a node may advertise at most {CLIENT_ADDRS_MAX} addresses for clients, not {0}")]
    TooMany(usize),
}

/// The greatest number of client addresses that a node announces.
pub const CLIENT_ADDRS_MAX: usize = 8;

impl ClientAddr {
    /// Parses an address. Does not check whether the host exists.
    ///
    /// # Errors
    /// When the text is not `host:port`.
    pub fn parse(text: &str) -> Result<Self, ClientListenersError> {
        let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
        match text.rsplit_once(':') {
            Some((host, port)) if is_host(host) && is_port(port) => Ok(Self(text.into())),
            _ => Err(ClientListenersError::Addr(text.chars().take(64).collect())),
        }
    }

    /// Returns the host, without brackets.
    pub fn host(&self) -> &str {
        let host = self.0.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        let port = self.0.rsplit_once(':').map(|(_, port)| port.parse());
        port.and_then(Result::ok).unwrap_or(0)
    }
}

fn is_host(host: &str) -> bool {
    if let Some(inner) = host.strip_prefix('[') {
        let inner = inner.strip_suffix(']').map(str::parse::<Ipv6Addr>);
        return inner.is_some_and(|addr| addr.is_ok());
    }
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'.' | b'_');
    (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_plain)
}

impl ClientListeners {
    /// Creates an announcement of these addresses. Clients should avoid a node that is draining.
    ///
    /// # Errors
    /// When there are more than [`CLIENT_ADDRS_MAX`] addresses.
    pub fn new(addrs: Vec<ClientAddr>, is_draining: bool) -> Result<Self, ClientListenersError> {
        if addrs.len() > CLIENT_ADDRS_MAX {
            return Err(ClientListenersError::TooMany(addrs.len()));
        }
        Ok(Self { addrs, is_draining })
    }

    /// Returns the addresses. A client may use any of them.
    pub fn addrs(&self) -> &[ClientAddr] {
        &self.addrs
    }

    /// Whether the node is about to leave and accepts no new clients.
    pub fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Returns the same addresses, marked as draining.
    #[must_use]
    pub fn draining(&self) -> Self {
        Self {
            is_draining: true,
            ..self.clone()
        }
    }

    /// The gossip text: the addresses, separated by spaces, after a marker if the node is draining.
    pub(crate) fn write(&self) -> String {
        let mark = self.is_draining.then_some(DRAINING).into_iter();
        let words = mark.chain(self.addrs.iter().map(ClientAddr::as_str));
        words.collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn read(text: &str) -> Result<Self, ClientListenersError> {
        let mut words = text.split(' ').filter(|_| !text.is_empty()).peekable();
        let is_draining = words.next_if_eq(&DRAINING).is_some();
        let addrs = words.take(CLIENT_ADDRS_MAX + 1).map(ClientAddr::parse);
        Self::new(addrs.collect::<Result<_, _>>()?, is_draining)
    }
}

impl From<SocketAddr> for ClientAddr {
    fn from(addr: SocketAddr) -> Self {
        Self(addr.to_string().into())
    }
}

impl_text_newtype!(ClientAddr, ClientListenersError);

/// The marker of a draining node. It has no port, so no address equals it.
const DRAINING: &str = "ldm";

/// The longest host: the longest DNS name.
const HOST_BYTES_MAX: usize = 253;

/// The longest gossip text, in bytes.
pub(crate) const CLIENT_LISTENERS_BYTES_MAX: usize =
    DRAINING.len() + CLIENT_ADDRS_MAX * (1 + HOST_BYTES_MAX + ":65535".len());

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(text: &str) -> ClientAddr {
        ClientAddr::parse(text).unwrap()
    }

    #[test]
    fn client_addresses_survive_encoding_within_the_promised_length() {
        let longest = addr(&format!("{}:65535", "h".repeat(HOST_BYTES_MAX)));
        let all = vec![longest; CLIENT_ADDRS_MAX];
        for addrs in [vec![], vec![addr("10.0.0.1:4222"), addr("[::1]:1")], all] {
            let listeners = ClientListeners::new(addrs, false).unwrap();
            for listeners in [listeners.clone(), listeners.draining()] {
                let text = listeners.write();
                assert_eq!(ClientListeners::read(&text).as_ref(), Ok(&listeners));
                assert!(text.len() <= CLIENT_LISTENERS_BYTES_MAX);
            }
        }
    }

    #[test]
    fn invalid_lists_of_addresses_are_refused() {
        let many = ["h:1"; CLIENT_ADDRS_MAX + 1].join(" ");
        for text in [
            " ", "h:1 ", "h:1  h:2", "ldm ldm", "h:1 ldm", "h", "h:0", "h:70000", ":1", "[::g]:1",
            "::1:1", "h/x:1", "é:1", "a\n:1", &many,
        ] {
            assert!(ClientListeners::read(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for (text, host, port) in [
            ("[fe80::1]:4222", "fe80::1", 4222),
            ("node-1.example:1", "node-1.example", 1),
        ] {
            assert_eq!((addr(text).host(), addr(text).port()), (host, port));
        }
    }
}
