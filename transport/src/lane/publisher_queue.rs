use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::wire::frame::{Frames, LENGTH_BYTES, put_head};

/// The queued frames of one publisher.
///
/// Small frames are packed into chunks as they arrive. Large payloads are shared, not copied.
#[derive(Debug, Default)]
pub(super) struct PublisherQueue {
    pub(super) bytes: usize,
    sealed: VecDeque<Chunk>,
    /// The chunk that small frames are being packed into.
    open: Vec<u8>,
    open_frames: u64,
    /// The bytes that the publisher may still send in this turn. A chunk that is longer than that
    /// makes it negative, and the next turns make up for it.
    pub(super) allowance: isize,
    /// The turns so far, including those that it missed while it had nothing to send.
    pub(super) turns: u64,
}

/// Whole frames that are written together.
#[derive(Debug)]
pub(super) struct Chunk {
    head: Bytes,
    /// A payload that was too large to copy, or empty.
    payload: Bytes,
    pub(super) frames: u64,
}

impl PublisherQueue {
    /// Takes part again, now that others have had this many `turns`. Each turn that the publisher
    /// missed makes up for a part of a long frame.
    pub(super) fn rejoin(&mut self, turns: u64, turn_bytes: usize) {
        let missed = isize::try_from(turns.saturating_sub(self.turns)).unwrap_or(isize::MAX);
        let earned = turn_bytes.cast_signed().saturating_mul(missed);
        self.allowance = self.allowance.saturating_add(earned).min(0);
        self.turns = turns;
    }

    /// Adds frames of `bytes` bytes. Small ones are packed into chunks of up to `chunk_bytes`.
    pub(super) fn push(&mut self, frames: Frames<'_>, bytes: usize, chunk_bytes: usize) {
        self.bytes += bytes;
        let Frames {
            header,
            payload,
            more,
        } = frames;
        if payload.len() >= SHARED_BYTES_MIN {
            self.seal();
            let mut head = Vec::with_capacity(LENGTH_BYTES + header.len());
            put_head(&mut head, header, payload.len());
            self.sealed.push_back(Chunk {
                head: head.into(),
                payload: payload.clone(),
                frames: 1,
            });
        } else {
            self.open
                .reserve(bytes.min(chunk_bytes.saturating_sub(self.open.len())));
            self.pack(header, payload, chunk_bytes);
        }
        for payload in more {
            self.pack(header, payload, chunk_bytes);
        }
    }

    fn pack(&mut self, header: &[u8], payload: &[u8], chunk_bytes: usize) {
        let bytes = LENGTH_BYTES + header.len() + payload.len();
        if self.open.len() + bytes > chunk_bytes {
            self.seal();
            // A publisher that has filled one chunk is likely to fill the next.
            self.open.reserve(chunk_bytes);
        }
        put_head(&mut self.open, header, payload.len());
        self.open.extend_from_slice(payload);
        self.open_frames += 1;
    }

    pub(super) fn pop(&mut self) -> Option<Chunk> {
        if self.sealed.is_empty() {
            self.seal();
        }
        let chunk = self.sealed.pop_front()?;
        self.bytes -= chunk.bytes();
        self.allowance = self.allowance.saturating_sub_unsigned(chunk.bytes());
        Some(chunk)
    }

    fn seal(&mut self) {
        if self.open_frames > 0 {
            // Handing over the buffer, instead of splitting it, leaves an idle lane without one.
            self.sealed.push_back(Chunk {
                head: std::mem::take(&mut self.open).into(),
                payload: Bytes::new(),
                frames: std::mem::take(&mut self.open_frames),
            });
        }
    }
}

/// Appends the next piece to a batch. Many short pieces, such as those of many publishers, become a
/// few longer ones.
fn append(batch: &mut Vec<Bytes>, next: Bytes) {
    if next.is_empty() {
        return;
    }
    if next.len() < SHORT_BYTES
        && let Some(last) = batch.last_mut()
        && last.len() < SHARED_BYTES_MIN
    {
        let mut joined = BytesMut::from(std::mem::take(last));
        joined.extend_from_slice(&next);
        *last = joined.freeze();
        return;
    }
    batch.push(next);
}

impl Chunk {
    pub(super) fn bytes(&self) -> usize {
        self.head.len() + self.payload.len()
    }

    pub(super) fn append_to(&self, batch: &mut Vec<Bytes>) {
        append(batch, self.head.clone());
        append(batch, self.payload.clone());
    }
}

/// Payloads of at least this size are shared instead of copied.
pub(super) const SHARED_BYTES_MIN: usize = 16 << 10;
/// Pieces shorter than this are copied together.
const SHORT_BYTES: usize = 4 << 10;
