use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::PathWindow;
use crate::lane::publisher_queue::Chunk;

/// The frames that a lane has sent and the peer has not confirmed, in the order of their numbers.
/// The next link sends them again.
///
/// The peer confirms bytes of the lane's stream on one link, so even the parts of one large frame
/// show progress. The window bounds the bytes: while it is full, further frames stay queued.
#[derive(Debug)]
pub(super) struct Unconfirmed {
    chunks: VecDeque<SentChunk>,
    /// The number of chunks at the front that the present link has taken.
    chunks_written: usize,
    pub(super) frames: u64,
    /// The memory that the chunks take.
    pub(super) bytes: usize,
    /// The bytes of the lane's stream on the present link, after its header.
    stream_written: u64,
    /// The part of `stream_written` that the peer has confirmed.
    stream_confirmed: u64,
    pub(super) window: PathWindow,
}

#[derive(Debug)]
struct SentChunk {
    publisher: u64,
    chunk: Chunk,
    /// Where the chunk ends in the stream of the link that took it last.
    end: u64,
}

/// A peer has confirmed bytes that were not sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("confirmation of {confirmed} bytes of a lane, of which {written} were sent")]
pub(crate) struct ConfirmError {
    confirmed: u64,
    written: u64,
}

impl Unconfirmed {
    pub(super) fn new() -> Self {
        Self {
            chunks: VecDeque::new(),
            chunks_written: 0,
            frames: 0,
            bytes: 0,
            stream_written: 0,
            stream_confirmed: 0,
            window: PathWindow::new(usize::MAX, ROUND_TRIPS),
        }
    }

    /// Begins the stream of a new link, which has to send all chunks again.
    pub(super) fn rewind(&mut self, window_bytes_max: usize) {
        self.chunks_written = 0;
        self.stream_written = 0;
        self.stream_confirmed = 0;
        self.window = PathWindow::new(window_bytes_max, ROUND_TRIPS);
    }

    /// Returns the bytes of the stream that the peer has not confirmed.
    pub(super) fn in_flight(&self) -> usize {
        usize::try_from(self.stream_written - self.stream_confirmed).unwrap_or(usize::MAX)
    }

    /// Returns whether chunks of an earlier link wait to be sent again.
    pub(super) fn has_repeats(&self) -> bool {
        self.chunks_written < self.chunks.len()
    }

    pub(super) fn frames_to_repeat(&self) -> u64 {
        let repeats = self.chunks.range(self.chunks_written..);
        repeats.map(|sent| sent.chunk.frames).sum()
    }

    pub(super) fn has_publisher(&self, publisher: u64) -> bool {
        let mut newest_first = self.chunks.iter().rev();
        newest_first.any(|sent| sent.publisher == publisher)
    }

    /// Counts bytes of the stream that are not sent again.
    pub(super) fn record_notice(&mut self, bytes: usize) {
        self.stream_written += bytes as u64;
    }

    /// Keeps a chunk that the link has just taken. No repeats may wait.
    pub(super) fn push(&mut self, publisher: u64, chunk: Chunk) {
        self.frames += chunk.frames;
        self.bytes += chunk.bytes() + CHUNK_OVERHEAD_BYTES;
        self.stream_written += chunk.bytes() as u64;
        self.chunks_written += 1;
        self.chunks.push_back(SentChunk {
            publisher,
            chunk,
            end: self.stream_written,
        });
    }

    /// Returns the next chunk that the present link has to send again.
    pub(super) fn next_repeat(&mut self) -> Option<&Chunk> {
        let sent = self.chunks.get_mut(self.chunks_written)?;
        self.chunks_written += 1;
        self.stream_written += sent.chunk.bytes() as u64;
        sent.end = self.stream_written;
        Some(&sent.chunk)
    }

    /// Drops the chunks within the first `confirmed` bytes of the stream. Returns how many of these
    /// bytes were not confirmed before.
    pub(super) fn confirm(
        &mut self,
        confirmed: u64,
        round_trip: Duration,
        now: Instant,
    ) -> Result<usize, ConfirmError> {
        let written = self.stream_written;
        if confirmed > written {
            return Err(ConfirmError { confirmed, written });
        }
        let before = self.in_flight();
        self.stream_confirmed = self.stream_confirmed.max(confirmed);
        while self.chunks_written > 0
            && let Some(sent) = self.chunks.pop_front_if(|sent| sent.end <= confirmed)
        {
            self.chunks_written -= 1;
            self.frames -= sent.chunk.frames;
            self.bytes -= sent.chunk.bytes() + CHUNK_OVERHEAD_BYTES;
        }
        if self.chunks.is_empty() {
            self.chunks.shrink_to(CHUNKS_KEPT_MAX);
        }
        let bytes = before - self.in_flight();
        self.window.confirm(bytes, round_trip, now);
        Ok(bytes)
    }

    /// Gives up all chunks. The peer counts those as lost that it has not received.
    pub(super) fn clear(&mut self) {
        self.chunks = VecDeque::new();
        self.chunks_written = 0;
        self.frames = 0;
        self.bytes = 0;
    }
}

/// The round trips that the window covers. A new frame waits that long behind a flood in its lane.
const ROUND_TRIPS: u32 = 3;
/// The memory of a chunk besides its bytes.
const CHUNK_OVERHEAD_BYTES: usize = 128;
/// An emptied list frees its memory if it had room for more chunks than this.
const CHUNKS_KEPT_MAX: usize = 16;
