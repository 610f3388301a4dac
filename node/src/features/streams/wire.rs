//! The messages about streams between nodes. A *feed* pushes one stream to one reader on another node.
//!
//! The reader's node controls its feeds with a question, and the chunks come in frames on a lane.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::Scope;

use super::chunk_log::StreamEnd;
use crate::core::questions::{Body, encode};
use crate::features::frame_marks;

/// An incarnation of another node.
pub(super) type Run = (NodeId, Incarnation);

/// The question that opens, renews and closes feeds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FeedUpdates(pub(super) Vec<FeedUpdate>);

/// The reply, with one status for each update.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FeedStatuses(pub(super) Vec<FeedStatus>);

/// The reader's state. All counts are totals, so the next update makes up for a lost one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FeedUpdate {
    /// Chosen by the reader's node, which never uses a number twice.
    pub(super) feed: u64,
    pub(super) stream: u64,
    pub(super) action: Action,
    pub(super) frames_received: u64,
    /// The bytes of records that the feed may send.
    pub(super) credit: u64,
    /// The number of chunks that the reader no longer needs.
    pub(super) confirmed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Action {
    /// Never repeated, so that the frames of two beginnings cannot mix.
    Open {
        scope: Scope,
        from: u64,
    },
    Renew,
    Close,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FeedStatus {
    /// Everything that is written so far was sent, in this many frames.
    Idle {
        frames: u64,
    },
    /// There is more to send.
    Sending,
    /// The feed is over. The reader may open another one.
    Closed,
    NoStream,
    TooMany,
}

/// The beginning of a frame. The feed's next bytes follow, which may end within a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FrameHeader {
    /// The incarnation of the reader's node, because a lane outlives it.
    pub(super) reader: Incarnation,
    pub(super) feed: u64,
    /// The number of the feed's earlier frames.
    pub(super) sequence: u64,
    /// The offset of the feed's first chunk.
    pub(super) first: u64,
    pub(super) writer_waits: bool,
    pub(super) end: Option<StreamEnd>,
}

/// The question that ends a named stream at a reader's request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StopQuery {
    pub(super) scope: Scope,
    pub(super) stream: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StopReply {
    pub(super) was_open: bool,
}

impl Body for StopQuery {
    const KIND: u8 = 16;
}

impl Body for StopReply {
    const KIND: u8 = 14;
}

impl Body for FeedUpdates {
    const KIND: u8 = 13;
}

impl Body for FeedStatuses {
    const KIND: u8 = 12;
}

impl FrameHeader {
    pub(super) fn encode(&self) -> Bytes {
        encode(&(frame_marks::STREAMS, self))
    }

    /// Splits a frame into its header and the rest. Returns none if it is malformed.
    pub(super) fn decode(frame: &[u8]) -> Option<(Self, &[u8])> {
        postcard::take_from_bytes(frame.strip_prefix(&frame_marks::STREAMS)?).ok()
    }
}

/// With its header, a frame stays within the 12 KiB that every node accepts.
pub(super) const FRAME_RECORD_BYTES: usize = 10 << 10;
/// The number of readers on a node that may follow streams of other nodes.
pub(super) const READERS_MAX: usize = 16_384;
/// How often a node renews all its feeds. The replies show that the streams' nodes are reachable.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// A node that has been silent for this long is unreachable for a caller that does not wait: three renewals.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A feed that is not renewed for this long is closed.
pub(super) const LEASE: Duration = Duration::from_secs(10);
