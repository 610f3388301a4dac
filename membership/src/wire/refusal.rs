//! The message that tells a node that a peer has no room for what it has sent.

use crate::limits::Limit;
use crate::wire::message_error::MessageError;
use crate::wire::reader::Reader;

/// The part of the receiver's data for which the sender has no room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    Members = 0,
    State = 1,
}

impl Refusal {
    /// Returns the limit that the sender has reached.
    pub(crate) fn limit(self) -> Limit {
        match self {
            Self::Members => Limit::PeerMemberships,
            Self::State => Limit::GossipStates,
        }
    }

    /// Parses a message. Returns `None` if it is of another kind.
    pub(crate) fn read(bytes: &[u8]) -> Option<Result<Self, MessageError>> {
        Some(Self::read_body(Reader::new(bytes.strip_prefix(&HEAD)?)))
    }

    fn read_body(mut from: Reader<'_>) -> Result<Self, MessageError> {
        match (from.byte()?, from.left()) {
            (0, 0) => Ok(Self::Members),
            (1, 0) => Ok(Self::State),
            (kind, 0) => Err(MessageError::Kind("refusal", kind)),
            (_, left) => Err(MessageError::Trailing(left)),
        }
    }

    pub(crate) fn write(self) -> Vec<u8> {
        [&HEAD[..], &[self as u8]].concat()
    }
}

const HEAD: [u8; 2] = *b"L1";
