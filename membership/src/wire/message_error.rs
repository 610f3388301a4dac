use tidings_identity::{NameError, TrustError};

use crate::fault::Fault;

/// A gossip message was rejected as a whole.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MessageError {
    #[error("the message is too long: {0} bytes")]
    TooLong(usize),
    #[error("the message ends too early")]
    CutShort,
    #[error("{0} bytes follow the end of the message")]
    Trailing(usize),
    #[error("the message is of another protocol or version")]
    Head,
    #[error("unknown kind of {0}: {1}")]
    Kind(&'static str, u8),
    #[error("a text is not UTF-8")]
    Text(#[source] std::str::Utf8Error),
    #[error("the message is for another cluster")]
    Cluster,
    #[error("a block is empty or not a single zstd frame of known size")]
    Block,
    #[error("cannot decompress a block")]
    Unpack(#[source] std::io::Error),
    #[error("a block is too long: {0} bytes decompressed")]
    BlockTooLong(u64),
    #[error("the message has too many blocks")]
    Blocks,
    #[error("an entry belongs to no node, or follows the end of its node's state")]
    Order,
    #[error("a node has an invalid name")]
    Name(#[source] NameError),
    #[error("a node has the impossible address {0}")]
    Address(std::net::SocketAddr),
    #[error("a range of names is empty, or its bounds are too long")]
    Range,
    #[error("a node occurs twice or out of order")]
    NodeTwice,
    #[error("unknown key of {0} bytes")]
    Key(usize),
    #[error("a key occurs twice")]
    KeyTwice,
    #[error("a value is too long: {0} bytes")]
    ValueTooLong(usize),
    #[error("version {version} follows {last}")]
    Version { version: u64, last: u64 },
    #[error("{0} is impossibly high for a counter")]
    Count(u64),
    #[error("the message deletes a key")]
    Deletion,
    #[error("a value has no signature")]
    Seal,
    #[error("a value is not signed by its node")]
    Signature,
    #[error("a node's certificate does not vouch for the key that signs for it")]
    Delegation,
    #[error("a node's certificate is for another node")]
    OtherNode,
    #[error("a certificate is not for a node of this cluster")]
    Certificate(#[source] TrustError),
    #[error("a heartbeat is forged")]
    Heartbeat,
}

impl MessageError {
    pub(crate) fn fault(&self) -> Fault {
        match self {
            Self::CutShort
            | Self::Trailing(_)
            | Self::Head
            | Self::Kind(..)
            | Self::Text(_)
            | Self::Block
            | Self::Unpack(_)
            | Self::Order => Fault::Format,
            Self::TooLong(_) | Self::BlockTooLong(_) | Self::Blocks | Self::ValueTooLong(_) => {
                Fault::Size
            }
            Self::Cluster => Fault::Cluster,
            Self::Name(_) | Self::Address(_) | Self::Range | Self::NodeTwice => Fault::Node,
            Self::Key(_) | Self::KeyTwice => Fault::Key,
            Self::Version { .. } | Self::Count(_) => Fault::Version,
            Self::Deletion => Fault::Deletion,
            Self::Seal
            | Self::Signature
            | Self::Delegation
            | Self::OtherNode
            | Self::Certificate(_) => Fault::Seal,
            Self::Heartbeat => Fault::Beat,
        }
    }
}
