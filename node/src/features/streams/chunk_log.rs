//! The stored part of one stream: its latest chunks and its end.
//!
//! Each chunk is a *record*: two bytes of length, and the content. The records lie back to back, and
//! feeds send them as they are. A *position* counts their bytes from the beginning of the stream.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf, Bytes};
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The stored chunks of a stream.
#[derive(Debug, Default)]
pub(crate) struct ChunkLog {
    /// The number of chunks that were dropped.
    dropped: u64,
    /// The position of the first stored record.
    start: u64,
    records: VecDeque<u8>,
    /// The low bits of each record's position. They suffice, because a log is shorter than 4 GiB.
    index: VecDeque<u32>,
    end: Option<StreamEnd>,
}

/// How a stream has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(rename_all = "lowercase")]
pub enum StreamEnd {
    /// The writer finished the stream. Nothing is missing.
    Complete,
    /// The writer gave up, for this reason.
    #[display("failed: {_0}")]
    Failed(Box<str>),
    /// Nobody writes the stream any more. The writer was dropped without ending it, or the run
    /// of its node has ended or is considered dead. The chunks so far are as they were written.
    Aborted,
}

/// Some consecutive chunks of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct StreamSlice {
    /// The number of chunks before the first. It is greater than requested if chunks in
    /// between were dropped.
    pub(crate) at: u64,
    pub(crate) chunks: Vec<Bytes>,
    /// How the stream ended, if these are its last chunks.
    pub(crate) end: Option<StreamEnd>,
}

impl ChunkLog {
    /// Adds a chunk of at most [`CHUNK_BYTES_MAX`], unless the stream has ended.
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        if self.end.is_none() {
            reserve(&mut self.index, 1);
            reserve(&mut self.records, LENGTH_BYTES + chunk.len());
            self.index.push_back(self.positions().end as u32);
            self.records.extend((chunk.len() as u16).to_be_bytes());
            self.records.extend(chunk);
        }
    }

    /// Ends the stream, unless it has ended.
    pub(crate) fn end(&mut self, end: StreamEnd) {
        self.end.get_or_insert(end);
    }

    pub(crate) fn ending(&self) -> Option<&StreamEnd> {
        self.end.as_ref()
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    pub(crate) fn written(&self) -> u64 {
        self.dropped + self.index.len() as u64
    }

    /// The memory that the stored chunks count for.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes_from(0)
    }

    /// The memory that the stored chunks from this offset on count for.
    pub(crate) fn bytes_from(&self, offset: u64) -> usize {
        let chunks = self.written().saturating_sub(offset.max(self.dropped));
        let record_bytes = self.positions().end - self.position(offset);
        record_bytes as usize + chunks as usize * (CHUNK_COST - LENGTH_BYTES)
    }

    /// Drops the oldest chunks until at most `bytes_max` are left, but none from `keep_from` on.
    pub(crate) fn trim(&mut self, bytes_max: usize, keep_from: u64) {
        while self.bytes() > bytes_max && self.dropped < keep_from {
            let next = self.position(self.dropped + 1);
            self.records.drain(..(next - self.start) as usize);
            self.index.pop_front();
            self.start = next;
            self.dropped += 1;
        }
        shrink(&mut self.records);
        shrink(&mut self.index);
    }

    /// The positions of the stored bytes.
    pub(crate) fn positions(&self) -> Range<u64> {
        self.start..self.start + self.records.len() as u64
    }

    /// The position of the first stored chunk from this offset on, or else the end of the log.
    pub(crate) fn position(&self, offset: u64) -> u64 {
        let skipped = usize::try_from(offset.saturating_sub(self.dropped)).unwrap_or(usize::MAX);
        match self.index.get(skipped) {
            Some(low) => self.start + u64::from(low.wrapping_sub(self.start as u32)),
            None => self.positions().end,
        }
    }

    /// Copies some of the stored [positions](Self::positions).
    pub(crate) fn records(&self, positions: Range<u64>) -> Bytes {
        let (front, back) = self.records.as_slices();
        let mut records = front.chain(back);
        records.advance((positions.start - self.start) as usize);
        records.copy_to_bytes((positions.end - positions.start) as usize)
    }

    /// Returns what follows the first `from` chunks, as much as fits into one slice.
    /// The slice is empty if there is nothing yet.
    pub(crate) fn read(&self, from: u64) -> StreamSlice {
        let at = from.max(self.dropped);
        let start = self.position(at);
        let ends = (at..self.written()).map(|offset| self.position(offset + 1));
        let fitting = ends
            .zip(1..)
            .take_while(|(end, chunks)| fits_slice((end - start) as usize, *chunks));
        let end = fitting.last().map_or(start, |(end, _)| end);
        StreamSlice {
            at,
            chunks: split_records(self.records(start..end)),
            end: self.end.clone().filter(|_| end == self.positions().end),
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

/// Returns the size of the first complete records, as many as fit into one slice.
pub(super) fn slice_bytes(records: &[u8]) -> usize {
    let mut chunks = 0;
    let mut bytes = 0;
    while let Some(more) = record_bytes(&records[bytes..])
        && fits_slice(bytes + more, chunks + 1)
    {
        bytes += more;
        chunks += 1;
    }
    bytes
}

/// Counts one more byte for each chunk than its record has, because text takes that much in JSON.
fn fits_slice(record_bytes: usize, chunks: usize) -> bool {
    record_bytes + chunks <= SLICE_BYTES_MAX
}

/// Returns the chunks of the complete records.
pub(super) fn split_records(mut records: Bytes) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    while let Some(bytes) = record_bytes(&records) {
        chunks.push(records.slice(LENGTH_BYTES..bytes));
        records.advance(bytes);
    }
    chunks
}

/// Returns the size of the first record, if it is complete.
fn record_bytes(records: &[u8]) -> Option<usize> {
    let bytes = LENGTH_BYTES + usize::from(u16::from_be_bytes(*records.first_chunk()?));
    (bytes <= records.len()).then_some(bytes)
}

/// Grows a ring by a quarter instead of doubling it, because it comes to touch all its memory.
fn reserve<T>(ring: &mut VecDeque<T>, more: usize) {
    if ring.len() + more > ring.capacity() {
        ring.reserve_exact(more + ring.len() / 4);
    }
}

fn shrink<T>(ring: &mut VecDeque<T>) {
    if ring.len() < ring.capacity() / 2 {
        ring.shrink_to_fit();
    }
}

/// The longest reason of a failure, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 1_024;
/// Bytes that a chunk counts for in addition to its content.
pub(crate) const CHUNK_COST: usize = LENGTH_BYTES + size_of::<u32>();
/// The longest chunk. Longer writes are split.
pub(crate) const CHUNK_BYTES_MAX: usize = 32 << 10;
/// The most bytes that the records of a slice may have. The reply to a poll has up to 64 KiB.
const SLICE_BYTES_MAX: usize = 56 << 10;
const LENGTH_BYTES: usize = size_of::<u16>();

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
            // The index wraps around within these chunks.
            let mut prefix = ChunkLog { start: u64::from(u32::MAX) - 50_000, ..ChunkLog::default() };
            chunks.iter().for_each(|chunk| prefix.push(chunk));
            prefix.trim(0, dropped as u64);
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
            let bytes: usize = chunks[dropped..].iter().map(|chunk| chunk.len() + CHUNK_COST).sum();
            prop_assert_eq!(prefix.bytes(), bytes);
            prefix.end(StreamEnd::Complete);
            prefix.push(b"late");
            prop_assert_eq!(prefix.read(next).end, Some(StreamEnd::Complete));
            prop_assert_eq!(prefix.written(), chunks.len() as u64);
        }

        #[test]
        fn the_end_comes_after_all_chunks(chunks in proptest::collection::vec(arb_chunk(), 1..12)) {
            let mut prefix = ChunkLog::default();
            chunks.iter().for_each(|chunk| prefix.push(chunk));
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
