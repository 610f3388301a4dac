use std::fmt;

use quinn::{Connection, ConnectionError, VarInt};
use strum::{Display, FromRepr};

/// Why a node closed a link, or an attempt at one: the application error code of the
/// QUIC connection.
///
/// The numbers are part of the protocol. A code displays as its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Display, FromRepr)]
#[repr(u32)]
#[non_exhaustive]
pub enum CloseCode {
    /// The node went away without a graceful shutdown.
    #[strum(to_string = "the node went away")]
    Gone = 0,
    /// The node is leaving and has sent everything it had.
    #[strum(to_string = "the node is leaving")]
    Shutdown = 1,
    /// The pair of nodes already has a link, or a connection that is becoming one,
    /// that is to survive.
    #[strum(to_string = "the pair already has a link")]
    Duplicate = 2,
    /// A newer link between the two nodes replaces this one.
    #[strum(to_string = "a newer link took its place")]
    Replaced = 3,
    /// The dialler no longer needs this attempt.
    #[strum(to_string = "the dialler no longer needs it")]
    Abandoned = 4,
    /// The peer's Hello names a protocol version that the node does not speak.
    #[strum(to_string = "unknown protocol version")]
    Version = 5,
    /// The peer broke the protocol, or is still suspended because it did. The reason
    /// text says which.
    #[strum(to_string = "protocol violation")]
    Violation = 6,
    /// Hello or Ready did not arrive in time.
    #[strum(to_string = "the handshake took too long")]
    HandshakeTimeout = 7,
    /// The certificate does not name a node of this cluster, or its authority is no longer trusted.
    #[strum(to_string = "the certificate proves no node of this cluster")]
    Unauthenticated = 8,
    /// The node has dialled itself.
    #[strum(to_string = "the node dialled itself")]
    SelfDial = 9,
    /// Another node runs under the same name.
    #[strum(to_string = "another node runs under the same name")]
    NameTaken = 10,
    /// The node knows a later incarnation of the peer.
    #[strum(to_string = "a newer run of the node is known")]
    Stale = 11,
    /// Membership calls the peer dead or departed.
    #[strum(to_string = "membership calls the peer gone")]
    Forgotten = 12,
    /// The peer's certificate is revoked.
    #[strum(to_string = "the certificate is revoked")]
    Revoked = 13,
    /// The peer's certificate expired while the link was up.
    #[strum(to_string = "the certificate has run out")]
    Expired = 14,
    /// The peer has been silent for too long. The node dials it again.
    #[strum(to_string = "the peer has been silent")]
    Silent = 15,
}

impl CloseCode {
    /// Returns the code with this number, if the protocol has one.
    pub fn from_number(number: u64) -> Option<Self> {
        Self::from_repr(number.try_into().ok()?)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_close_code_parses_from_its_number() {
        for number in 0..16 {
            let code = CloseCode::from_number(number).unwrap();
            assert_eq!(code.number().into_inner(), number);
        }
        assert_eq!(CloseCode::SelfDial.to_string(), "the node dialled itself");
        assert_eq!([16, 1 << 32].map(CloseCode::from_number), [None; 2]);
    }
}
