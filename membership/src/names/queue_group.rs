use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidings_identity::impl_text_newtype;

/// The longest name of a queue group, in bytes.
pub const QUEUE_GROUP_BYTES_MAX: usize = 255;

/// The name of a queue group. One member of the group gets each message.
///
/// Members with the same name and scope form a group, whatever their patterns. The name has 1 to
/// 255 bytes without white space and control characters. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct QueueGroup(Arc<Box<str>>);

/// A text is not a valid name of a queue group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QueueGroupError {
    /// The text is empty or too long; the length is in bytes.
    #[error(
        "the name of a queue group must have 1 to {QUEUE_GROUP_BYTES_MAX} bytes, this one has {0}"
    )]
    Length(usize),
    /// The text has white space or a control character.
    #[error(
        "the name of a queue group must not contain white space or control characters such as {0:?}"
    )]
    Character(char),
}

impl QueueGroup {
    /// Parses the name of a queue group.
    ///
    /// # Errors
    /// When the text is empty or too long, or has white space or a control character.
    pub fn parse(name: &str) -> Result<Self, QueueGroupError> {
        if name.is_empty() || name.len() > QUEUE_GROUP_BYTES_MAX {
            return Err(QueueGroupError::Length(name.len()));
        }
        match name.chars().find(|c| c.is_whitespace() || c.is_control()) {
            Some(c) => Err(QueueGroupError::Character(c)),
            None => Ok(Self(Arc::new(name.into()))),
        }
    }
}

impl_text_newtype!(QueueGroup, QueueGroupError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_word() {
        for name in ["workers", "größe", "a.b", "*", &"x".repeat(255)] {
            assert_eq!(QueueGroup::parse(name).unwrap().as_str(), name);
        }
        assert_eq!(QueueGroup::parse(""), Err(QueueGroupError::Length(0)));
        let long = QueueGroup::parse(&"x".repeat(256));
        assert_eq!(long, Err(QueueGroupError::Length(256)));
        let spaced = QueueGroup::parse("a b");
        assert_eq!(spaced, Err(QueueGroupError::Character(' ')));
    }
}
