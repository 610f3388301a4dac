//! The stored part of one stream: its latest chunks and its end.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings_membership::Scope;

use crate::core::questions::Body;

/// The stored chunks of a stream.
#[derive(Debug, Default)]
pub(crate) struct ChunkLog {
    /// The number of chunks that were dropped.
    dropped: u64,
    chunks: VecDeque<Bytes>,
    bytes: usize,
    end: Option<StreamEnd>,
}

/// How a stream has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamEnd {
    /// The writer finished the stream. Nothing is missing.
    Complete,
    /// The writer gave up, for this reason.
    Failed(Box<str>),
    /// Nobody writes the stream any more. The writer was dropped without ending it, or the run
    /// of its node has ended or is considered dead. The chunks so far are as they were written.
    Aborted,
}

/// A request of a reader for what follows the first `from` chunks of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamQuery {
    pub(crate) scope: Scope,
    pub(crate) number: u64,
    pub(crate) from: u64,
    /// How long the answer may wait until there is something.
    pub(crate) wait_ms: u16,
}

/// Some consecutive chunks of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct StreamSlice {
    /// The number of chunks before the first. It is greater than requested if chunks in
    /// between were dropped.
    pub(crate) at: u64,
    pub(crate) chunks: Vec<Bytes>,
    /// How the stream ended, if these are its last chunks.
    pub(crate) end: Option<StreamEnd>,
}

/// The reply of a node that does not have the stream.
#[derive(Serialize, Deserialize)]
pub(crate) struct NoStream;

impl Body for StreamQuery {
    const KIND: u8 = 3;
}

impl Body for StreamSlice {
    const KIND: u8 = 5;
}

impl Body for NoStream {
    const KIND: u8 = 6;
}

impl ChunkLog {
    /// Adds a chunk, unless the stream has ended.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        if self.end.is_none() {
            self.bytes += cost(&chunk);
            self.chunks.push_back(chunk);
        }
    }

    /// Ends the stream, unless it has ended.
    pub(crate) fn end(&mut self, end: StreamEnd) {
        self.end.get_or_insert(end);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    pub(crate) fn written(&self) -> u64 {
        self.dropped + self.chunks.len() as u64
    }

    /// The memory that the stored chunks count for.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops the oldest chunk, if there is one.
    pub(crate) fn drop_oldest(&mut self) {
        if let Some(oldest) = self.chunks.pop_front() {
            self.dropped += 1;
            self.bytes -= cost(&oldest);
        }
    }

    /// Returns what follows the first `from` chunks, as much as fits into one answer.
    /// The slice is empty if there is nothing yet.
    pub(crate) fn read(&self, from: u64) -> StreamSlice {
        let at = from.max(self.dropped);
        let skipped = usize::try_from(at - self.dropped).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let fits = |chunk: &&Bytes| {
            bytes += chunk.len() + FRAMING;
            bytes <= SLICE_BYTES_MAX
        };
        let chunks = self.chunks.iter().skip(skipped).take_while(fits);
        let chunks: Vec<Bytes> = chunks.cloned().collect();
        let is_last = at + chunks.len() as u64 >= self.written();
        StreamSlice {
            at,
            end: self.end.clone().filter(|_| is_last),
            chunks,
        }
    }
}

impl StreamSlice {
    /// Whether the slice has nothing new for a reader that asked for what follows `from` chunks.
    pub(crate) fn is_empty(&self, from: u64) -> bool {
        self.at == from && self.chunks.is_empty() && self.end.is_none()
    }
}

impl StreamEnd {
    /// A failure with this reason, cut to the longest length that is sent.
    pub(crate) fn failed(reason: &str) -> Self {
        Self::Failed(reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into())
    }

    /// Returns the name in messages and events: `complete`, `failed` or `aborted`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Failed(_) => "failed",
            Self::Aborted => "aborted",
        }
    }

    /// Returns why the stream failed; empty if it did not.
    pub fn reason(&self) -> &str {
        match self {
            Self::Failed(reason) => reason,
            Self::Complete | Self::Aborted => "",
        }
    }
}

impl fmt::Display for StreamEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(reason) => write!(f, "failed: {reason}"),
            other => f.write_str(other.name()),
        }
    }
}

/// The memory that a chunk counts for.
fn cost(chunk: &Bytes) -> usize {
    chunk.len() + CHUNK_COST
}

/// The longest reason of a failure, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 1_024;
/// Bytes that a chunk counts for in addition to its content.
pub(crate) const CHUNK_COST: usize = 64;
/// The longest chunk. Longer writes are split.
pub(crate) const CHUNK_BYTES_MAX: usize = 32 << 10;
/// The most bytes that the chunks of an answer and their lengths may have. An answer
/// has up to 64 KiB.
const SLICE_BYTES_MAX: usize = 56 << 10;
/// The most bytes that the length of a chunk takes in an answer.
const FRAMING: usize = 3;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn arb_chunk() -> impl Strategy<Value = Bytes> {
        let lengths = prop_oneof![1_usize..20, CHUNK_BYTES_MAX - 9..=CHUNK_BYTES_MAX];
        (any::<u8>(), lengths).prop_map(|(byte, length)| vec![byte; length].into())
    }

    proptest! {
        /// A reader that continues where it stopped gets each stored chunk once and in order.
        #[test]
        fn a_reader_that_continues_gets_each_chunk_once_and_in_order(
            chunks in proptest::collection::vec(arb_chunk(), 0..30),
            dropped in 0_usize..10,
            from in 0_u64..40,
        ) {
            let mut prefix = ChunkLog::default();
            chunks.iter().cloned().for_each(|chunk| prefix.push(chunk));
            (0..dropped).for_each(|_| prefix.drop_oldest());
            let dropped = dropped.min(chunks.len());
            let (mut next, mut read) = (from, Vec::new());
            loop {
                let piece = prefix.read(next);
                prop_assert_eq!(piece.at, next.max(dropped as u64));
                if piece.is_empty(next) {
                    break;
                }
                next = piece.at + piece.chunks.len() as u64;
                read.extend(piece.chunks);
            }
            let first = dropped.max(usize::try_from(from).unwrap()).min(chunks.len());
            prop_assert_eq!(&read[..], &chunks[first..]);
            let bytes: usize = chunks[dropped..].iter().map(cost).sum();
            prop_assert_eq!(prefix.bytes(), bytes);
            prefix.end(StreamEnd::Complete);
            prefix.push("late".into());
            prop_assert_eq!(prefix.read(next).end, Some(StreamEnd::Complete));
            prop_assert_eq!(prefix.written(), chunks.len() as u64);
        }

        #[test]
        fn the_end_comes_after_all_chunks(chunks in proptest::collection::vec(arb_chunk(), 1..12)) {
            let mut prefix = ChunkLog::default();
            chunks.iter().cloned().for_each(|chunk| prefix.push(chunk));
            prefix.end(StreamEnd::Aborted);
            let mut next = 0;
            loop {
                let piece = prefix.read(next);
                next += piece.chunks.len() as u64;
                prop_assert_eq!(piece.end.is_some(), next == chunks.len() as u64);
                if piece.end.is_some() {
                    break;
                }
                prop_assert!(!piece.chunks.is_empty());
            }
        }
    }
}
