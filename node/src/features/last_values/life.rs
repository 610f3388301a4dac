use serde::{Deserialize, Serialize};

use crate::core::message::headers::Headers;
use crate::core::message::sender_headers::LIFE;

/// The times of a value, in microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Life {
    /// When the value was set. This is always after the value that it replaced on its node.
    pub(crate) set: u64,
    /// When the value becomes a tombstone, which keeps older values from returning.
    pub(crate) expires: u64,
    /// When the tombstone can be removed, because all values that it replaced have expired too.
    pub(crate) forgotten: u64,
}

impl Life {
    /// Reads the times in the headers of a frame.
    #[inline]
    pub(crate) fn of(headers: &Headers) -> Option<Self> {
        if headers.is_empty() {
            return None;
        }
        let mut times = headers
            .get_for_node(LIFE)?
            .split(' ')
            .map(|time| time.parse().ok());
        Some(Self {
            set: times.next()??,
            expires: times.next()??,
            forgotten: times.next()??,
        })
    }

    /// Returns the headers for a frame.
    pub(crate) fn add_to(self, headers: &Headers) -> Headers {
        let mut headers = headers.clone();
        headers.set(
            LIFE,
            &format!("{} {} {}", self.set, self.expires, self.forgotten),
        );
        headers
    }

    /// Whether the value is a tombstone from the start.
    pub(crate) fn is_clear(self) -> bool {
        self.expires <= self.set
    }

    pub(crate) fn is_over(self, now: u64) -> bool {
        self.is_clear() || self.expires <= now
    }
}
