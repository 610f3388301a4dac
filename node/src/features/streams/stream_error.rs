use std::time::Duration;

use tidings_identity::NodeId;
use tidings_membership::Topic;

use super::stream_id::{INVALID_NAME, StreamId};
use crate::core::access::permissions::Denied;
use crate::features::claims::error::ClaimError;

/// Why a stream was not begun, or cannot be continued.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The node stores its maximum of streams, and none of them has ended.
    #[error(
        "the node has no room for another stream of this client: it allows {max} open ones in all (streams_max)"
    )]
    TooMany {
        /// The limit.
        max: usize,
    },
    /// The session may not publish on the topic of the stream. The chunk was not written.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The session has ended, or the node is leaving. The stream has ended as aborted.
    #[error("the session has ended")]
    Ended,
    /// The writer waits for its reader, who is too far behind. The chunk was not written.
    #[error("the reader of the stream is too far behind: wait for each write before the next one")]
    Full,
    /// The writer has waited for its reader in vain.
    #[error("nobody has read the stream for {timeout:?}")]
    NoReader {
        /// How long the writer has waited.
        timeout: Duration,
    },
    /// The writer does not get the stream's name, or has lost it.
    #[error("cannot write under this name: {0}")]
    Name(ClaimError),
    /// An ended stream has the name, and the writer has asked to write it only once.
    #[error("a stream with this name has been written already")]
    Written,
    /// A reader has [stopped](crate::Session::stop_stream) the stream.
    #[error("a reader has stopped the stream")]
    Stopped,
}

impl StreamError {
    /// Returns the kind of error as one word that programs can rely on, for gateways.
    pub fn code(&self) -> &'static str {
        match self {
            Self::TooMany { .. } | Self::Full => "full",
            Self::Denied(_) => "denied",
            Self::Ended => "ended",
            Self::NoReader { .. } => "no_reader",
            Self::Name(error) => error.code(),
            Self::Written => "written",
            Self::Stopped => "stopped",
        }
    }
}

/// Why nothing can be read from a stream now. The reader can try again from the same place.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FollowError {
    /// The node does not have the stream: it never existed, belongs to another scope,
    /// or ended too long ago.
    #[error("there is no stream {id}: it was removed, or never existed")]
    NoSuchStream {
        /// The stream.
        id: StreamId,
    },
    /// The stream's node has not answered for this long, but may still return.
    /// The reader may ask again.
    #[error("{node}, the node of the stream, has not answered for {} s", silence.as_secs())]
    Unreachable {
        /// The node.
        node: NodeId,
        /// The time without an answer.
        silence: Duration,
    },
    /// The stream's node does not follow the protocol of streams.
    #[error("{node}, the node of the stream, does not support streams")]
    NotUnderstood {
        /// The node.
        node: NodeId,
    },
    /// Too many readers on this node follow streams of other nodes.
    #[error("the node has no room for another reader of this client: it allows {max} in all")]
    TooMany {
        /// The limit.
        max: usize,
    },
    /// The session may not subscribe to the topic of the stream.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The session has ended, or the node is leaving.
    #[error("the session has ended")]
    Ended,
    /// No stream has this name, apart from one that the reader has excluded.
    #[error("no stream has the name {name}")]
    NoSuchName {
        /// The name.
        name: Topic,
    },
    /// The topic cannot be the name of a stream.
    #[error("{INVALID_NAME}")]
    InvalidName,
    /// The stream cannot be stopped, because it has no name.
    #[error("only a stream with a name can be stopped")]
    Unnamed,
    /// A [user](crate::access::User) has reached its own limit.
    #[error("this user already waits for {max} streams, which is the limit")]
    TooManyOfUser {
        /// The limit.
        max: usize,
    },
}

impl FollowError {
    /// Returns the kind of error as one word that programs can rely on, for gateways.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoSuchStream { .. } | Self::NoSuchName { .. } | Self::NotUnderstood { .. } => {
                "unknown"
            }
            Self::InvalidName | Self::Unnamed => "invalid",
            Self::Unreachable { .. } => "unreachable",
            Self::TooMany { .. } | Self::TooManyOfUser { .. } => "busy",
            Self::Denied(_) => "denied",
            Self::Ended => "ended",
        }
    }
}

/// The reason with which a stream fails when a reader [stops](crate::Session::stop_stream) it.
pub const STOPPED_REASON: &str = "stopped";
