use std::str::Split;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use tidings_identity::impl_text_newtype;

use crate::names::topic;
use crate::names::topic::{Topic, TopicError};

/// A topic or a topic with wildcards, to which a session subscribes.
///
/// `*` matches any one token, and `>` at the end matches one or more. A pattern matches only topics
/// with the same separator. A pattern of a single token, such as `>`, has no separator and matches
/// topics with either. Cheap to clone.
///
/// ```
/// use tidings_membership::{Pattern, Topic, TopicError};
///
/// let topic = Topic::parse("weather.sf.wind")?;
/// for matching in ["weather.sf.wind", "weather.*.wind", "weather.>", ">"] {
///     assert!(Pattern::parse(matching)?.matches(&topic));
/// }
/// for other in ["weather.*", "weather.sf.wind.>", "weather:>"] {
///     assert!(!Pattern::parse(other)?.matches(&topic));
/// }
/// assert_eq!(Pattern::parse("weather.>.wind"), Err(TopicError::RestNotLast));
/// # Ok::<(), TopicError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct Pattern(SmolStr);

impl Pattern {
    /// Sorts before every pattern. It is not valid, and serves only as the bound of a search.
    pub(crate) const LOWEST: Self = Self(SmolStr::new_static(""));

    /// Returns a bound for a search among sorted patterns. The text need not be a valid pattern.
    pub(crate) fn bound(text: &str) -> Self {
        Self(text.into())
    }

    /// Parses a pattern.
    ///
    /// # Errors
    /// When the text is not a valid topic or has a misplaced wildcard.
    pub fn parse(text: &str) -> Result<Self, TopicError> {
        if !topic::is_ordinary(text) {
            let mut tokens = text.split(topic::check(text)?);
            if tokens.any(|token| token == ">") && tokens.next().is_some() {
                return Err(TopicError::RestNotLast);
            }
        }
        Ok(Self(text.into()))
    }

    /// Whether the pattern has no wildcard, so that it matches only the topic with the same text.
    pub fn is_literal(&self) -> bool {
        // Most patterns have neither character, and looking for them costs less than splitting.
        if !self.0.bytes().any(|byte| matches!(byte, b'*' | b'>')) {
            return true;
        }
        let mut tokens = self.0.split(topic::separator(&self.0));
        !tokens.any(|token| matches!(token, "*" | ">"))
    }

    /// Whether subscribers to this pattern receive messages on this topic.
    pub fn matches(&self, topic: &Topic) -> bool {
        covers(&self.0, topic.as_str())
    }

    /// Whether at least one topic matches both patterns.
    pub fn overlaps(&self, other: &Self) -> bool {
        let Some((mut tokens, mut others)) = tokens_of_both(&self.0, &other.0) else {
            return false;
        };
        loop {
            match (tokens.next(), others.next()) {
                (None, None) | (Some(">"), Some(_)) | (Some(_), Some(">")) => return true,
                (Some("*"), Some(_)) | (Some(_), Some("*")) => {}
                (one, another) if one == another => {}
                _ => return false,
            }
        }
    }

    /// Whether this pattern matches every topic that the other one matches.
    pub fn covers(&self, other: &Self) -> bool {
        covers(&self.0, &other.0)
    }
}

impl From<Topic> for Pattern {
    fn from(topic: Topic) -> Self {
        Self(topic.0)
    }
}

impl From<&Topic> for Pattern {
    fn from(topic: &Topic) -> Self {
        Self(topic.0.clone())
    }
}

impl TryFrom<&Pattern> for Topic {
    type Error = TopicError;

    /// Returns the topic of a pattern without wildcards.
    fn try_from(pattern: &Pattern) -> Result<Self, Self::Error> {
        Topic::parse(&pattern.0)
    }
}

impl_text_newtype!(Pattern, TopicError);

/// Whether a pattern matches all that the other text stands for, which is a pattern or a topic.
fn covers(pattern: &str, other: &str) -> bool {
    let Some((tokens, mut others)) = tokens_of_both(pattern, other) else {
        return false;
    };
    for token in tokens {
        match (token, others.next()) {
            (_, None) => return false,
            (">", Some(_)) => return true,
            (_, Some(">")) => return false,
            ("*", Some(_)) => {}
            (token, Some(other)) if token == other => {}
            _ => return false,
        }
    }
    others.next().is_none()
}

/// Returns the tokens of two texts. Returns `None` if they have different separators, so that no
/// topic is like both.
fn tokens_of_both<'a>(one: &'a str, other: &'a str) -> Option<(Split<'a, char>, Split<'a, char>)> {
    let (one_separator, other_separator) = (topic::separator(one), topic::separator(other));
    let differ = one_separator != other_separator
        && one.contains(one_separator)
        && other.contains(other_separator);
    (!differ).then(|| (one.split(one_separator), other.split(other_separator)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn matches(pattern: &str, topic: &str) -> bool {
        Pattern::parse(pattern)
            .unwrap()
            .matches(&Topic::parse(topic).unwrap())
    }

    #[test]
    fn wildcards_stand_for_tokens() {
        assert!(matches("a.*.c", "a.b.c"));
        assert!(!matches("a.*", "a.b.c"));
        assert!(!matches("a.*", "a"));
        assert!(matches("a.>", "a.b.c"));
        assert!(!matches("a.>", "a"));
        assert!(matches("resource:*:sf", "resource:weather:sf"));
        assert!(matches(">", "a") && matches(">", "a.b") && matches(">", "a:b"));
        assert!(matches("*", "a") && !matches("*", "a:b") && !matches("*", "a.b"));
        assert!(matches("a:*:b", "a::b") && matches("a:>", "a:") && !matches("a:*", "a::"));
    }

    #[test]
    fn separators_do_not_mix() {
        assert!(!matches("a.*", "a:b"));
        assert!(!matches("a:*", "a.b"));
        assert!(!matches("a.b", "a:b"));
        assert!(matches("a.*", "a.b:c"));
    }

    #[test]
    fn rest_wildcard_must_be_the_last_token() {
        assert_eq!(Pattern::parse("a.>.b"), Err(TopicError::RestNotLast));
        assert!(Pattern::parse("a.>").is_ok());
        assert!(Pattern::parse("a>.b").unwrap().is_literal());
        assert!(!Pattern::parse("a.*").unwrap().is_literal());
    }

    proptest! {
        #[test]
        fn a_literal_pattern_matches_itself_alone(a in "[ab.:]{1,6}", b in "[ab.:]{1,6}") {
            if let (Ok(pattern), Ok(topic)) = (Pattern::parse(&a), Topic::parse(&b)) {
                prop_assert_eq!(pattern.matches(&topic), a == b);
            }
        }

        #[test]
        fn patterns_overlap_when_there_is_a_topic_that_both_match(
            one in "([ab*][.]){0,2}[ab*>]|([ab*]:){0,2}[ab*>]",
            other in "([ab*][.]){0,2}[ab*>]|([ab*]:){0,2}[ab*>]",
        ) {
            let (one, other) = (Pattern::parse(&one).unwrap(), Pattern::parse(&other).unwrap());
            let both = topics().any(|topic| one.matches(&topic) && other.matches(&topic));
            prop_assert_eq!(one.overlaps(&other), both);
            prop_assert_eq!(other.overlaps(&one), both);
        }
    }

    proptest! {
        #[test]
        fn pattern_covers_another_if_it_matches_all_its_topics(
            one in "([ab*][.]){0,2}[ab*>]|([ab*]:){0,2}[ab*>]",
            other in "([ab*][.]){0,2}[ab*>]|([ab*]:){0,2}[ab*>]",
        ) {
            let (one, other) = (Pattern::parse(&one).unwrap(), Pattern::parse(&other).unwrap());
            let all = topics().all(|topic| !other.matches(&topic) || one.matches(&topic));
            prop_assert_eq!(one.covers(&other), all);
        }
    }

    /// All topics of up to four tokens `a`, `b` or `c`: more than the patterns
    /// of these tests can tell apart.
    fn topics() -> impl Iterator<Item = Topic> {
        ['.', ':'].into_iter().flat_map(|separator| {
            let tokens = |length: u32| (0..3_u32.pow(length)).map(move |number| (length, number));
            (1..=4).flat_map(tokens).map(move |(length, number)| {
                let token = |at| ["a", "b", "c"][(number / 3_u32.pow(at) % 3) as usize];
                let tokens: Vec<_> = (0..length).map(token).collect();
                Topic::parse(&tokens.join(&separator.to_string())).unwrap()
            })
        })
    }
}
