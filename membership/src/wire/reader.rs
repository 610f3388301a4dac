use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tidings_identity::{NodeId, NodeRun};

use crate::wire::message_error::MessageError;

/// Parses bytes from a peer, front to back. Allocates memory only for valid node names.
#[derive(Clone)]
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) fn left(&self) -> usize {
        self.0.len()
    }

    /// Checks that nothing follows the end of a message.
    pub(crate) fn finish(&self) -> Result<(), MessageError> {
        self.0.is_empty().ok_or(MessageError::Trailing(self.left()))
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'a [u8], MessageError> {
        self.0.split_off(..count).ok_or(MessageError::CutShort)
    }

    /// Skips these bytes if they come next, and returns whether they do.
    pub(crate) fn skip(&mut self, prefix: &[u8]) -> bool {
        let rest = self.0.strip_prefix(prefix);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MessageError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(MessageError::CutShort)?;
        self.0 = rest;
        Ok(*bytes)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, MessageError> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, MessageError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, MessageError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a version, heartbeat or incarnation, which never gets very high.
    pub(crate) fn count(&mut self) -> Result<u64, MessageError> {
        let count = self.u64()?;
        if count > COUNT_MAX {
            return Err(MessageError::Count(count));
        }
        Ok(count)
    }

    /// Reads a text after its length.
    pub(crate) fn text(&mut self) -> Result<&'a str, MessageError> {
        let len = self.u16()?;
        str::from_utf8(self.bytes(len.into())?).map_err(MessageError::Text)
    }

    /// Reads an incarnation of a node. Its name must be valid, and its address must be usable.
    pub(crate) fn node(&mut self) -> Result<NodeRun, MessageError> {
        let node = NodeId::parse(self.text()?).map_err(MessageError::Name)?;
        let incarnation = self.count()?;
        let addr = self.addr()?;
        let ip = addr.ip().to_canonical();
        let nowhere = ip.is_unspecified()
            || ip.is_multicast()
            || ip == IpAddr::V4(Ipv4Addr::BROADCAST)
            || addr.port() == 0;
        if nowhere {
            return Err(MessageError::Address(addr));
        }
        Ok(NodeRun::new(node, incarnation.into(), addr))
    }

    fn addr(&mut self) -> Result<SocketAddr, MessageError> {
        let ip: IpAddr = match self.byte()? {
            4 => Ipv4Addr::from(self.array()?).into(),
            6 => Ipv6Addr::from(self.array()?).into(),
            kind => return Err(MessageError::Kind("address", kind)),
        };
        Ok(SocketAddr::new(ip, self.u16()?))
    }
}

/// The greatest version, heartbeat and incarnation. Milliseconds since the Unix epoch reach it in
/// 285,000 years, and counters later still. So adding one never overflows.
pub(crate) const COUNT_MAX: u64 = 1 << 53;
