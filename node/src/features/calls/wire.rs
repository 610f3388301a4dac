//! The questions and replies that carry calls.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::core::questions::Body;

/// The question that carries a call.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Query {
    pub(crate) name: String,
    pub(crate) wait_ms: u16,
    pub(crate) body: Bytes,
}

/// The reply that carries an answer, or a part of a long one.
#[derive(Serialize, Deserialize)]
pub(crate) struct Answer(pub(crate) Bytes);

impl Body for Query {
    const KIND: u8 = 4;
}

impl Body for Answer {
    const KIND: u8 = 7;
}

/// The question that adds bytes to the body of a call. The reply is `Yes`, or `NotYet` without room.
#[derive(Serialize, Deserialize)]
pub(crate) struct PushPart {
    pub(crate) id: u64,
    pub(crate) offset: usize,
    pub(crate) bytes: Bytes,
}

/// The question that makes a call with the pushed body, which has this many bytes.
#[derive(Serialize, Deserialize)]
pub(crate) struct LongCall {
    pub(crate) id: u64,
    pub(crate) bytes: usize,
    pub(crate) query: Query,
}

/// The reply that announces an answer of this many bytes.
#[derive(Serialize, Deserialize)]
pub(crate) struct LongAnswer {
    pub(crate) id: u64,
    pub(crate) bytes: usize,
}

/// The question for a part of an announced answer. The reply is `Answer`, or `NotYet` if it is gone.
#[derive(Serialize, Deserialize)]
pub(crate) struct PullPart {
    pub(crate) id: u64,
    pub(crate) offset: usize,
}

impl Body for PushPart {
    const KIND: u8 = 8;
}

impl Body for LongCall {
    const KIND: u8 = 9;
}

impl Body for PullPart {
    const KIND: u8 = 10;
}

impl Body for LongAnswer {
    const KIND: u8 = 9;
}

/// The most bytes of a call in one question. A link carries questions of up to 16 KiB.
pub(crate) const CALL_BYTES_MAX: usize = 15 << 10;
/// The most bytes of an answer in one reply. A link carries replies of up to 64 KiB.
pub(crate) const ANSWER_BYTES_MAX: usize = 56 << 10;
/// How many consecutive parts of a call may be unanswered. Together they are as long as one reply, so
/// they delay gossip on a slow link no longer.
pub(super) const PARTS_UNDER_WAY: usize = 4;
