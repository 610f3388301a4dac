//! The part of a job's record that is stored and sent apart from the rest.
//!
//! Notes are [sent](super::wire) and [stored](super::store) beside the record, so such a node reads the rest as
//! before. It drops them, so nothing that keeps a job from being lost may depend on them.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::JobId;
use super::info::PayloadStart;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notes {
    pub(super) parent: Option<JobId>,
    /// Whether somebody has asked to run the job now, since its last attempt began.
    pub(super) is_woken: bool,
    /// The last progress report of an attempt that has postponed the job.
    pub(super) progress: Option<Arc<str>>,
    /// The traceback of the job's error.
    pub(super) traceback: Option<Arc<str>>,
    /// The beginning of the task's payload, kept after the result has replaced the task.
    pub(super) payload: Option<Excerpt>,
    /// The number of the last attempt that was counted as a failure.
    pub(super) failed_attempt: Option<u32>,
}

/// The beginning of a payload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Excerpt {
    start: Bytes,
    total_bytes: u64,
}

impl Notes {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the size of the notes, as counted against the limits of a store.
    pub(super) fn bytes(&self) -> usize {
        let texts = self.progress.iter().chain(&self.traceback);
        let excerpt = self.payload.iter().map(|payload| payload.start.len());
        texts.map(|text| text.len()).chain(excerpt).sum()
    }

    pub(super) fn is_bounded(&self) -> bool {
        self.bytes() <= 2 * TRACEBACK_BYTES_MAX
    }

    /// Drops the texts that only people read, and that scheduling does not need.
    pub(super) fn drop_texts(&mut self) {
        self.progress = None;
        self.traceback = None;
        self.payload = None;
    }
}

impl Excerpt {
    /// Copies the beginning of a payload. It never splits a character, so an excerpt of valid UTF-8 is valid
    /// too.
    pub(super) fn of(payload: &[u8]) -> Self {
        let start = &payload[..payload.len().min(EXCERPT_BYTES_MAX)];
        let length = match str::from_utf8(start) {
            Err(error) if error.error_len().is_none() && start.len() < payload.len() => {
                error.valid_up_to()
            }
            _ => start.len(),
        };
        Self {
            start: Bytes::copy_from_slice(&start[..length]),
            total_bytes: payload.len() as u64,
        }
    }
}

impl From<Excerpt> for PayloadStart {
    fn from(excerpt: Excerpt) -> Self {
        Self {
            bytes: excerpt.start,
            total_bytes: excerpt.total_bytes,
        }
    }
}

pub(super) fn shorten_traceback(text: &str) -> Arc<str> {
    text[..text.floor_char_boundary(TRACEBACK_BYTES_MAX)].into()
}

pub(super) const EXCERPT_BYTES_MAX: usize = 4 << 10;
const TRACEBACK_BYTES_MAX: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beginning_of_a_text_is_a_text() {
        let excerpt = Excerpt::of("€".repeat(2_000).as_bytes());
        assert_eq!(excerpt.start, "€".repeat(EXCERPT_BYTES_MAX / 3));
        assert_eq!(excerpt.total_bytes, 6_000);
        assert_eq!(Excerpt::of(b"a\xe2").start, b"a\xe2"[..]);
    }
}
