//! The header in front of a QUIC packet that travels through a relay.
//!
//! The first byte of every QUIC packet has bit 6 set, so both kinds of packet can share a port.

/// The header of a packet between a relay and one of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RelayHeader {
    pub(crate) leg: Leg,
    /// Identifies the link between the relay and its peer. Only the two ends can derive it.
    pub(crate) token: Token,
    /// The relay's number for the node at the far end.
    pub(crate) far_end: u32,
}

/// One half of a relayed path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Leg {
    ToRelay = 1,
    FromRelay = 2,
}

pub(crate) type Token = [u8; 8];

impl RelayHeader {
    pub(crate) const BYTES: usize = 13;

    /// Returns the header of a packet, if it has one.
    #[inline]
    pub(crate) fn read(packet: &[u8]) -> Option<Self> {
        let (leg, rest) = match packet.split_first()? {
            (1, rest) => (Leg::ToRelay, rest),
            (2, rest) => (Leg::FromRelay, rest),
            _ => return None,
        };
        let (token, rest) = rest.split_first_chunk()?;
        let (far_end, rest) = rest.split_first_chunk()?;
        (!rest.is_empty()).then(|| Self {
            leg,
            token: *token,
            far_end: u32::from_be_bytes(*far_end),
        })
    }

    pub(crate) fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [self.leg as u8; Self::BYTES];
        bytes[1..9].copy_from_slice(&self.token);
        bytes[9..].copy_from_slice(&self.far_end.to_be_bytes());
        bytes
    }
}
