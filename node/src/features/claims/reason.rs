use std::sync::Arc;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Why a claimant wants a claim: one line of up to 200 bytes, which proves nothing.
///
/// Any text converts into a reason, because a long explanation should not cost an agent its claim.
///
/// ```
/// use tidings::claims::ClaimReason;
///
/// assert_eq!(ClaimReason::from(" new\nprices ").as_str(), "new prices");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(from = "String")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct ClaimReason(Arc<str>);

impl ClaimReason {
    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for ClaimReason {
    fn from(text: &str) -> Self {
        let words = text.split(|char: char| char.is_whitespace() || char.is_control());
        let words = words.filter(|word| !word.is_empty()).take(BYTES_MAX);
        let line = Vec::from_iter(words).join(" ");
        Self(
            line[..line.floor_char_boundary(BYTES_MAX)]
                .trim_end()
                .into(),
        )
    }
}

impl From<String> for ClaimReason {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

/// Every node stores the reason of every ticket.
const BYTES_MAX: usize = 200;
