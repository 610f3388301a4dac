use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use tidings_identity::impl_text_newtype;

/// The longest topic or pattern that a configuration can allow, in bytes.
pub const TOPIC_BYTES_MAX: usize = 4_096;

/// The most tokens of a topic or pattern. This bounds the depth of the
/// routes, which are a tree of tokens.
const TOKENS_MAX: usize = 256;

/// The name that a message is published on.
///
/// 1 to 4,096 bytes of UTF-8 without white space and control characters, in up to 256 tokens.
///
/// - `.` separates tokens. In a topic without a `.`, `:` does: `resource:weather:sf` has three.
/// - No token is a wildcard (`*` or `>`).
/// - No token between dots is empty. Between colons it may be (`a::b`).
///
/// Subscribers receive the topic exactly as it was published. Cheap to clone.
///
/// ```
/// use tidings_membership::{Topic, TopicError};
///
/// let topic: Topic = "kb.updates".parse()?;
/// assert_eq!(topic.as_str(), "kb.updates");
/// assert_eq!(Topic::parse("kb..updates"), Err(TopicError::EmptyToken('.')));
/// assert_eq!(Topic::parse("kb.*"), Err(TopicError::Wildcard("*".into())));
/// # Ok::<(), TopicError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
#[cfg_attr(
    feature = "schemars",
    derive(schemars::JsonSchema),
    schemars(into = "String", rename = "TopicName")
)]
pub struct Topic(pub(crate) SmolStr);

/// A text is not a valid topic or pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The text is empty or too long; the length is in bytes.
    #[error("a topic must have 1 to {TOPIC_BYTES_MAX} bytes, this one has {0}")]
    Length(usize),
    /// The text has white space or a control character.
    #[error("a topic must not contain white space or control characters such as {0:?}")]
    Character(char),
    /// The text has too many tokens.
    #[error("a topic must have at most {TOKENS_MAX} tokens, this one has {0}")]
    Tokens(usize),
    /// The text has two dots in a row, or one at an end.
    #[error("a topic must not have an empty token: look for a '{0}' at an end or two in a row")]
    EmptyToken(char),
    /// A topic has a wildcard.
    #[error("a pattern is not allowed here: remove the wildcard token '{0}' from the topic")]
    Wildcard(String),
    /// A `>` is not the last token.
    #[error("the wildcard '>' must be the last token of a pattern")]
    RestNotLast,
}

impl Topic {
    /// Parses a topic.
    ///
    /// # Errors
    /// When the text is not a valid topic.
    pub fn parse(text: &str) -> Result<Self, TopicError> {
        if !is_ordinary(text) {
            check_topic(text)?;
        }
        Ok(Self(text.into()))
    }
}

impl_text_newtype!(Topic, TopicError);

/// Recognises most valid topics in one pass, because a node parses one for each message.
pub(super) fn is_ordinary(text: &str) -> bool {
    let mut last = b'.';
    let may_follow = |byte: u8| match (std::mem::replace(&mut last, byte), byte) {
        (_, b'*' | b'>') | (b'.', b'.') => false,
        _ => byte.is_ascii_graphic(),
    };
    text.len() < TOKENS_MAX && text.bytes().all(may_follow) && last != b'.'
}

fn check_topic(text: &str) -> Result<(), TopicError> {
    let mut tokens = text.split(check(text)?);
    match tokens.find(|token| matches!(*token, "*" | ">")) {
        Some(wildcard) => Err(TopicError::Wildcard(wildcard.into())),
        None => Ok(()),
    }
}

/// Checks the rules that topics and patterns share. Returns the separator.
pub(crate) fn check(text: &str) -> Result<char, TopicError> {
    if text.is_empty() || text.len() > TOPIC_BYTES_MAX {
        return Err(TopicError::Length(text.len()));
    }
    if let Some(c) = text.chars().find(|c| c.is_whitespace() || c.is_control()) {
        return Err(TopicError::Character(c));
    }
    let separator = separator(text);
    // Any use of colons is valid, so only dots can leave an empty token.
    if separator == '.' && text.split(separator).any(str::is_empty) {
        return Err(TopicError::EmptyToken(separator));
    }
    // A shorter text cannot have too many tokens.
    if text.len() >= TOKENS_MAX {
        let count = text.split(separator).count();
        if count > TOKENS_MAX {
            return Err(TopicError::Tokens(count));
        }
    }
    Ok(separator)
}

pub(crate) fn separator(text: &str) -> char {
    if text.contains('.') { '.' } else { ':' }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_shortcut_accepts_no_invalid_topic(text in "[ab.:*> ä\\t\\x7f]{0,6}|:{254,257}") {
            proptest::prop_assert!(!is_ordinary(&text) || check_topic(&text).is_ok());
        }
    }

    #[test]
    fn topics_are_plain_tokens() {
        for text in [
            "kb.updates",
            "resource:weather:sf",
            "a",
            "größe.x",
            "a.b:c",
            "x*y.>z",
            "a::b",
            ":a:",
            ":",
        ] {
            assert_eq!(Topic::parse(text).unwrap().as_str(), text);
        }
        assert_eq!(Topic::parse(""), Err(TopicError::Length(0)));
        assert_eq!(
            Topic::parse(&"x".repeat(4_097)),
            Err(TopicError::Length(4_097))
        );
        let of_tokens = |count| vec!["a"; count].join(".");
        assert!(Topic::parse(&of_tokens(256)).is_ok());
        assert!(Topic::parse(&"x".repeat(4_096)).is_ok());
        assert_eq!(Topic::parse(&of_tokens(257)), Err(TopicError::Tokens(257)));
        let colons = ":".repeat(4_096);
        assert_eq!(Topic::parse(&colons), Err(TopicError::Tokens(4_097)));
        assert_eq!(Topic::parse("a b"), Err(TopicError::Character(' ')));
        assert_eq!(Topic::parse("a\u{7}"), Err(TopicError::Character('\u{7}')));
        assert_eq!(Topic::parse("a..b"), Err(TopicError::EmptyToken('.')));
        assert_eq!(Topic::parse(".a"), Err(TopicError::EmptyToken('.')));
        assert_eq!(Topic::parse("a:."), Err(TopicError::EmptyToken('.')));
        assert_eq!(Topic::parse("a.*"), Err(TopicError::Wildcard("*".into())));
        assert_eq!(Topic::parse("a:>"), Err(TopicError::Wildcard(">".into())));
    }
}
