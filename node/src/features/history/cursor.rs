//! Records which messages a reader has received, in a form that every node understands.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use tidings_membership::Pattern;
use twox_hash::XxHash3_128;

use super::record::LogId;
use crate::core::questions::{decode, encode};
use crate::features::last_values::KEEP_MAX;
use crate::features::last_values::value::micros;

/// A reader's place in the history of one topic or pattern. It works on any node, and after restarts.
///
/// Its text consists of letters, digits, `-` and `_`. Cursors have no order, so keep the one that you received
/// last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor(pub(super) Content);

/// Where in the history a reader begins.
///
/// As text it is `now`, `first`, `last-` and a number, or a cursor.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[non_exhaustive]
pub enum Start {
    /// After all messages that the node has.
    #[display("now")]
    Now,
    /// Before the first message that was ever recorded. The reader is told of a gap if any message has been
    /// removed.
    #[display("first")]
    First,
    /// Before the latest messages, so that this many are replayed.
    #[display("last-{_0}")]
    Last(usize),
    /// After the messages that the reader had received when it got this cursor.
    After(Cursor),
}

/// The text is not a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not a cursor; pass the whole cursor of a message, as it was received")]
pub struct CursorError;

/// The number of the last message that a reader has received from each log. A message that arrives late from an
/// unlisted log is therefore still new to the reader.
pub(super) type Positions = BTreeMap<LogId, u64>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    /// A hash of the pattern.
    #[serde(with = "postcard::fixint::be")]
    subject: u32,
    /// The lower bits of the time at which the pattern's first rule was declared.
    pub(super) beginning: u32,
    pub(super) issued_s: u32,
    /// The most recent positions. Each is stored as an offset from `issued_s`, because that takes fewer bytes.
    listed: Vec<(LogId, i64)>,
    pub(super) folded: Option<Folded>,
}

/// A summary of the older positions, which keeps a cursor short. A node reconstructs these positions from the
/// messages in its store, and the checksum shows whether they match the reader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Folded {
    pub(super) through: u64,
    checksum: u64,
}

impl Cursor {
    /// In logs that have no entry in `positions`, the reader skips all messages up to the number `floor`.
    pub(super) fn new(
        subject: u32,
        beginning: u32,
        issued_us: u64,
        positions: &Positions,
        floor: u64,
    ) -> Self {
        let mut numbers: Vec<_> = positions
            .iter()
            .map(|(log, number)| (*number, *log))
            .collect();
        let count = numbers.len().saturating_sub(LISTED_MAX);
        if count > 0 {
            numbers.select_nth_unstable(count);
        }
        let (folded, listed) = numbers.split_at(count);
        let mut content = Content {
            subject,
            beginning,
            issued_s: u32::try_from(issued_us / 1_000_000).unwrap_or(u32::MAX),
            listed: Vec::new(),
            folded: None,
        };
        let distance = |number: u64| number.wrapping_sub(content.issued_us()).cast_signed();
        content.listed = listed
            .iter()
            .map(|(number, log)| (*log, distance(*number)))
            .collect();
        let through = folded
            .iter()
            .map(|(number, _)| *number)
            .fold(floor, u64::max);
        let checksum = content.checksum(folded.iter().map(|(number, log)| (*log, *number)));
        content.folded = (through > 0).then_some(Folded { through, checksum });
        Self(content)
    }

    /// Whether the cursor was issued for this topic or pattern. A cursor cannot be used with any other.
    pub fn is_for(&self, pattern: &Pattern) -> bool {
        self.0.subject == subject(pattern)
    }
}

impl Start {
    pub(crate) fn is_for(&self, pattern: &Pattern) -> bool {
        !matches!(self, Self::After(cursor) if !cursor.is_for(pattern))
    }
}

impl Content {
    pub(super) fn issued_us(&self) -> u64 {
        u64::from(self.issued_s) * 1_000_000
    }

    pub(super) fn listed(&self) -> Positions {
        let number = |distance| self.issued_us().wrapping_add_signed(distance);
        self.listed
            .iter()
            .map(|(log, distance)| (*log, number(*distance)))
            .collect()
    }

    /// Whether these are the positions that were folded.
    pub(super) fn has_folded(&self, positions: &Positions) -> bool {
        let checksum = self.checksum(positions.iter().map(|(log, number)| (*log, *number)));
        self.folded.is_none_or(|folded| folded.checksum == checksum)
    }

    /// Returns the checksum of these positions. It omits the positions of expired messages, because a node may
    /// forget their logs while the cursor is still valid.
    fn checksum(&self, positions: impl Iterator<Item = (LogId, u64)>) -> u64 {
        let expired = self.issued_us().saturating_sub(micros(KEEP_MAX));
        let hash = |(log, number): (LogId, u64)| {
            XxHash3_128::oneshot([log.0, number].map(u64::to_be_bytes).as_flattened()) as u64
        };
        let positions = positions.filter(|(_, number)| *number > expired);
        positions.map(hash).fold(0, u64::wrapping_add)
    }
}

pub(super) fn subject(pattern: &Pattern) -> u32 {
    XxHash3_128::oneshot(pattern.as_str().as_bytes()) as u32
}

/// Returns the checksum that ends a cursor. Without it, a mistyped cursor would skip or repeat messages.
pub(super) fn check(bytes: &[u8]) -> [u8; 3] {
    let [first, second, third, ..] = XxHash3_128::oneshot(bytes).to_be_bytes();
    [first, second, third]
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = encode(&(FORMAT, &self.0));
        f.write_str(&URL_SAFE_NO_PAD.encode([&bytes, &check(&bytes)[..]].concat()))
    }
}

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        let text = Some(text.trim()).filter(|text| text.len() <= TEXT_BYTES_MAX);
        let bytes = text.and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
        let parts = bytes.as_ref().and_then(|bytes| bytes.split_last_chunk());
        let checked = parts.filter(|(bytes, expected)| check(bytes) == **expected);
        match checked.and_then(|(bytes, _)| decode(bytes)) {
            Some((FORMAT, content)) => Ok(Self(content)),
            _ => Err(CursorError),
        }
    }
}

impl FromStr for Start {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        match text.strip_prefix("last-") {
            Some(count) => count.parse().map(Self::Last).map_err(|_| CursorError),
            None if text == "now" => Ok(Self::Now),
            None if text == "first" => Ok(Self::First),
            None => text.parse().map(Self::After),
        }
    }
}

/// The first byte. It makes the text begin with `A`, so that no command takes a cursor for a flag.
const FORMAT: u8 = 1;
/// Each listed position adds about 18 characters to the cursor of every message.
pub(super) const LISTED_MAX: usize = 32;
const TEXT_BYTES_MAX: usize = 1_024;
