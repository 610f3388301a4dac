//! The IDs of a stream's events, such as `7` or `n1-1764182400000-3/7`.
//!
//! Released programs parse the ID as a number. So a position within a chunk is a number too, beyond all offsets:
//! `1000000000700012` stands for 12 bytes of the chunk at offset 7.

use std::fmt;

use tidings::streams::StreamId;

/// The ID of the last event.
pub(super) const END: &str = "end";

/// Where a reader continues after an event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EventId {
    /// The stream, on routes whose path can stand for several. It lacks the stream's name, which is long
    /// and may not fit into a header.
    pub(super) stream: Option<StreamId>,
    pub(super) position: Position,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of chunks that the reader has completely.
    pub(super) offset: u64,
    /// The number of bytes that it has of the next chunk.
    pub(super) bytes: usize,
}

impl Position {
    pub(super) fn before(offset: u64) -> Self {
        Self { offset, bytes: 0 }
    }
}

impl EventId {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (stream, position) = match text.split_once('/') {
            Some((stream, position)) => (Some(StreamId::parse(stream).ok()?), position),
            None => (None, text),
        };
        if stream
            .as_ref()
            .is_some_and(|stream| stream.name().is_some())
        {
            return None;
        }
        let position = match position.parse::<u64>().ok()? {
            number @ 1_000_000_000_000_001..2_000_000_000_000_000 => Position {
                offset: number / 100_000 % 10_000_000_000,
                bytes: (number % 100_000) as usize,
            },
            offset => Position::before(offset),
        };
        Some(Self { stream, position })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(stream) = &self.stream {
            write!(f, "{stream}/")?;
        }
        match self.position {
            Position { offset, bytes: 0 } => write!(f, "{offset}"),
            Position { offset, bytes } => write!(f, "1{offset:010}{bytes:05}"),
        }
    }
}
