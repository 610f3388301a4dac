//! Cuts chunks into pieces that server-sent events can carry: whole characters without carriage
//! returns, and other bytes.
//!
//! The pieces add up to exactly the bytes of the chunks. The same holds for a reader that starts again
//! at the position after any piece.

use bytes::{Buf, Bytes};
use schemars::JsonSchema;
use serde::Deserialize;

use super::event_id::Position;
use crate::characters::{is_continuation, is_text, whole_characters};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum Format {
    #[default]
    Text,
    Json,
    Chunks,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Piece {
    Text(String),
    Binary(Bytes),
}

/// Holds at most one chunk, and the three bytes of an incomplete character before it.
#[derive(Debug, Default)]
pub(super) struct Splitter {
    format: Format,
    start: Position,
    /// The offset and the size of the latest chunk.
    offset: u64,
    chunk_bytes: usize,
    /// The bytes that are in no piece yet. They end with the latest chunk.
    rest: Bytes,
    /// How many of them, from their beginning, are not text.
    binary_bytes: usize,
    /// Whether the next chunk may continue a character whose beginning is not in `rest`.
    may_begin_within_character: bool,
}

impl Splitter {
    pub(super) fn new(format: Format, start: Position) -> Self {
        Self {
            format,
            start,
            may_begin_within_character: start.offset > 0,
            ..Self::default()
        }
    }

    /// Adds a chunk. Take all pieces of the previous one first.
    pub(super) fn push(&mut self, offset: u64, mut chunk: Bytes) {
        self.offset = offset;
        self.chunk_bytes = chunk.len();
        if offset == self.start.offset {
            chunk.advance(self.start.bytes.min(chunk.len()));
        }
        let held_bytes = self.rest.len();
        self.rest = match held_bytes {
            0 => chunk,
            _ => [&self.rest[..], &chunk[..]].concat().into(),
        };
        let rest = &self.rest[..];
        // The remains of one broken character must not turn the text after them into binary data.
        let stray_bytes = match self.may_begin_within_character {
            true => rest
                .iter()
                .take(3)
                .take_while(|byte| is_continuation(**byte))
                .count(),
            false => held_bytes,
        };
        let text_start = match self.format {
            Format::Chunks => str::from_utf8(rest)
                .is_ok_and(|text| !text.contains('\r'))
                .then_some(0),
            Format::Text | Format::Json => [0, stray_bytes]
                .into_iter()
                .find(|at| is_text(&rest[*at..])),
        };
        self.binary_bytes = text_start.unwrap_or(rest.len());
        self.may_begin_within_character = self.binary_bytes == rest.len()
            && (stray_bytes == rest.len() || whole_characters(rest) < rest.len());
    }

    /// Stops waiting for the rest of a character, because a gap or the end follows.
    pub(super) fn flush(&mut self) {
        self.binary_bytes = self.rest.len();
        self.may_begin_within_character = true;
    }

    /// Returns the next piece, and the position after it.
    pub(super) fn take(&mut self) -> Option<(Piece, Position)> {
        let needs_binary = |byte: &&u8| **byte == b'\r' && self.format != Format::Json;
        let binary_bytes = match std::mem::take(&mut self.binary_bytes) {
            0 => self.rest.iter().take_while(needs_binary).count(),
            bytes => bytes,
        };
        let piece = if binary_bytes > 0 {
            Piece::Binary(self.rest.split_to(binary_bytes))
        } else {
            let whole = &self.rest[..whole_characters(&self.rest)];
            let text_bytes = whole.iter().take_while(|byte| !needs_binary(byte)).count();
            if text_bytes == 0 {
                return None;
            }
            Piece::Text(String::from_utf8_lossy(&self.rest.split_to(text_bytes)).into())
        };
        // The first piece of a chunk takes all bytes that were held, so the rest lies within the chunk.
        let position = match self.rest.len() {
            0 => Position::before(self.offset.saturating_add(1)),
            left => Position {
                offset: self.offset,
                bytes: self.chunk_bytes - left,
            },
        };
        Some((piece, position))
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn split(chunks: &[&[u8]], format: Format, start: Position) -> Vec<(Piece, Position)> {
        let mut splitter = Splitter::new(format, start);
        let mut pieces = Vec::new();
        for (offset, chunk) in (0..).zip(chunks).skip(start.offset as usize) {
            splitter.push(offset, Bytes::copy_from_slice(chunk));
            pieces.extend(from_fn(|| splitter.take()));
        }
        splitter.flush();
        pieces.extend(splitter.take());
        pieces
    }

    fn bytes_of(pieces: &[(Piece, Position)]) -> Vec<u8> {
        let bytes = pieces.iter().flat_map(|(piece, _)| match piece {
            Piece::Text(text) => text.as_bytes(),
            Piece::Binary(bytes) => &bytes[..],
        });
        bytes.copied().collect()
    }

    fn text_of(mut pieces: Vec<(Piece, Position)>) -> String {
        pieces.retain(|(piece, _)| matches!(piece, Piece::Text(_)));
        String::from_utf8(bytes_of(&pieces)).unwrap()
    }

    proptest! {
        #[test]
        fn text_arrives_as_text_however_it_was_cut(text in "[a\r\né€😀]{0,20}", size in 1..9usize) {
            let chunks: Vec<_> = text.as_bytes().chunks(size).collect();
            for offset in 0..chunks.len() {
                let start = Position::before(offset as u64);
                let rest = &text[text.ceil_char_boundary(offset * size)..];
                prop_assert_eq!(text_of(split(&chunks, Format::Json, start)), rest);
                prop_assert_eq!(text_of(split(&chunks, Format::Text, start)), rest.replace('\r', ""));
            }
        }

        #[test]
        fn reader_that_resumes_after_any_event_gets_the_exact_bytes(
            chunks in vec(vec(select(&b"a\r\xc3\xe2\xf0\x9f\x98\xff"[..]), 1..5), 0..12),
            format in select(&[Format::Text, Format::Json, Format::Chunks][..]),
        ) {
            let chunks: Vec<_> = chunks.iter().map(Vec::as_slice).collect();
            let pieces = split(&chunks, format, Position::default());
            prop_assert_eq!(bytes_of(&pieces), chunks.concat());
            prop_assert!(format != Format::Chunks || pieces.len() == chunks.len());
            for (index, (_, position)) in pieces.iter().enumerate() {
                let resumed = split(&chunks, format, *position);
                prop_assert_eq!(bytes_of(&resumed), bytes_of(&pieces[index + 1..]));
            }
        }
    }

    #[test]
    fn binary_chunks_stay_whole() {
        let chunks = [&b"\xff\r"[..], b"\x81\xa1a\x01", b"a\xff\xe2"];
        let whole = |(chunk, offset)| {
            (
                Piece::Binary(Bytes::from_static(chunk)),
                Position::before(offset),
            )
        };
        let expected: Vec<_> = chunks.into_iter().zip(1..).map(whole).collect();
        assert_eq!(split(&chunks, Format::Text, Position::default()), expected);
    }
}
