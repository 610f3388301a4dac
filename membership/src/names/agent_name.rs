use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_identity::impl_text_newtype;

/// The longest agent name, in bytes.
pub const AGENT_NAME_BYTES_MAX: usize = 64;

/// The name that an agent gives itself. It is a label for people: it need not be unique,
/// and no decision depends on it.
///
/// At most 64 bytes, no control characters. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct AgentName(Arc<str>);

/// A text is not a valid agent name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AgentNameError {
    /// The text is empty or too long; the length is in bytes.
    #[error("an agent name must have 1 to {AGENT_NAME_BYTES_MAX} bytes, this one has {0}")]
    Length(usize),
    /// The text has a control character.
    #[error("an agent name must not contain control characters such as {0:?}")]
    Character(char),
}

impl AgentName {
    /// Parses an agent name.
    ///
    /// # Errors
    /// When the text is empty or too long, or has a control character.
    pub fn parse(name: &str) -> Result<Self, AgentNameError> {
        if name.is_empty() || name.len() > AGENT_NAME_BYTES_MAX {
            return Err(AgentNameError::Length(name.len()));
        }
        match name.chars().find(|c| c.is_control()) {
            Some(c) => Err(AgentNameError::Character(c)),
            None => Ok(Self(name.into())),
        }
    }

    /// Returns the closest valid agent name: drops control characters and cuts the text to the
    /// longest length. Returns `None` if nothing remains.
    pub fn nearest(name: &str) -> Option<Self> {
        let mut kept: String = name.chars().filter(|c| !c.is_control()).collect();
        kept.truncate(kept.floor_char_boundary(AGENT_NAME_BYTES_MAX));
        (!kept.is_empty()).then(|| Self(kept.into()))
    }
}

impl_text_newtype!(AgentName, AgentNameError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_always_a_name() {
        let long = "é".repeat(40);
        for name in ["planner", "a\nb", &long] {
            let near = AgentName::nearest(name).unwrap();
            assert_eq!(AgentName::parse(near.as_str()).as_ref(), Ok(&near));
        }
        assert_eq!(AgentName::nearest("\u{1}"), None);
        assert_eq!(AgentName::nearest(""), None);
    }
}
