use std::fmt;

use quinn::{Connection, ConnectionError, VarInt};

/// Why a node closed a link, or an attempt at one: the application error code of the
/// QUIC connection.
///
/// The numbers are part of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
#[non_exhaustive]
pub enum CloseCode {
    /// The node went away without a graceful shutdown.
    Gone = 0,
    /// The node is leaving and has sent everything it had.
    Shutdown = 1,
    /// The pair of nodes already has a link, or a connection that is becoming one,
    /// that is to survive.
    Duplicate = 2,
    /// A newer link between the two nodes replaces this one.
    Replaced = 3,
    /// The dialler no longer needs this attempt.
    Abandoned = 4,
    /// The peer's Hello names a protocol version that the node does not speak.
    Version = 5,
    /// The peer broke the protocol, or is still suspended because it did. The reason
    /// text says which.
    Violation = 6,
    /// Hello or Ready did not arrive in time.
    HandshakeTimeout = 7,
    /// The certificate does not name a node of this cluster, or its authority is no longer trusted.
    Unauthenticated = 8,
    /// The node has dialled itself.
    SelfDial = 9,
    /// Another node runs under the same name.
    NameTaken = 10,
    /// The node knows a later incarnation of the peer.
    Stale = 11,
    /// Membership calls the peer dead or departed.
    Forgotten = 12,
    /// The peer's certificate is revoked.
    Revoked = 13,
    /// The peer's certificate expired while the link was up.
    Expired = 14,
    /// The peer has been silent for too long. The node dials it again.
    Silent = 15,
}

impl CloseCode {
    /// Returns the code with this number, if the protocol has one.
    pub fn from_number(number: u64) -> Option<Self> {
        let index = usize::try_from(number).ok()?;
        CODES.get(index).map(|(code, _)| *code)
    }

    /// Returns the code with which the peer has closed a connection, if it has.
    pub(crate) fn from_error(error: &ConnectionError) -> Option<Self> {
        match error {
            ConnectionError::ApplicationClosed(close) => {
                Self::from_number(close.error_code.into_inner())
            }
            _ => None,
        }
    }

    pub(crate) fn number(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }

    /// Closes a connection. The meaning of the code is the reason text.
    pub(crate) fn close(self, connection: &Connection) {
        self.close_because(connection, &self);
    }

    /// Closes a connection with a reason text for people.
    pub(crate) fn close_because(self, connection: &Connection, reason: &dyn fmt::Display) {
        connection.close(self.number(), reason.to_string().as_bytes());
    }
}

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(CODES[*self as usize].1)
    }
}

/// Every code with its meaning, at the place of its number.
const CODES: [(CloseCode, &str); 16] = [
    (CloseCode::Gone, "the node went away"),
    (CloseCode::Shutdown, "the node is leaving"),
    (CloseCode::Duplicate, "the pair already has a link"),
    (CloseCode::Replaced, "a newer link took its place"),
    (CloseCode::Abandoned, "the dialler no longer needs it"),
    (CloseCode::Version, "unknown protocol version"),
    (CloseCode::Violation, "protocol violation"),
    (CloseCode::HandshakeTimeout, "the handshake took too long"),
    (
        CloseCode::Unauthenticated,
        "the certificate proves no node of this cluster",
    ),
    (CloseCode::SelfDial, "the node dialled itself"),
    (
        CloseCode::NameTaken,
        "another node runs under the same name",
    ),
    (CloseCode::Stale, "a newer run of the node is known"),
    (CloseCode::Forgotten, "membership calls the peer gone"),
    (CloseCode::Revoked, "the certificate is revoked"),
    (CloseCode::Expired, "the certificate has run out"),
    (CloseCode::Silent, "the peer has been silent"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_close_code_parses_from_its_number() {
        for (number, (code, meaning)) in (0u64..).zip(CODES) {
            assert_eq!(code as u64, number);
            assert_eq!(CloseCode::from_number(number), Some(code));
            assert_eq!(code.to_string(), meaning);
        }
        assert_eq!(CloseCode::from_number(CODES.len() as u64), None);
    }
}
