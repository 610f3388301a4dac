use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Pattern, Scope, Topic};

use crate::core::routing::inbox_locations::is_inbox;

/// The id of a stream: its node, the node's incarnation, and a number, as in `n1-1764182400000-7`.
///
/// It is one token of a topic, unless the stream has a [name](Self::name), as in
/// `named.n1-1764182400000-7.chat.42`. A valid id does not mean that the stream exists.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[debug("{self}")]
#[cfg_attr(
    feature = "schemars",
    derive(schemars::JsonSchema),
    schemars(with = "String", rename = "StreamId")
)]
pub struct StreamId {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) number: u64,
    pub(crate) name: Option<Topic>,
}

/// The text is not a stream id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a stream id is a node name, an incarnation and a number, such as n1-1764182400000-7")]
pub struct StreamIdError;

impl StreamId {
    /// Parses the id of a stream.
    ///
    /// # Errors
    /// When the text is not a stream id.
    pub fn parse(text: &str) -> Result<Self, StreamIdError> {
        let named = text.strip_prefix("named.");
        let (text, name) = match named.and_then(|rest| rest.split_once('.')) {
            Some((text, name)) => {
                let name = Topic::parse(name).ok().filter(is_valid_name);
                (text, Some(name.ok_or(StreamIdError)?))
            }
            None => (text, None),
        };
        let mut parts = text.rsplitn(3, '-');
        let mut number = || {
            let digits = parts.next()?;
            let number: u64 = digits.parse().ok()?;
            // Each id has one spelling, so a sign or leading zeros are invalid.
            (number.to_string() == digits).then_some(number)
        };
        let (number, incarnation) = number().zip(number()).ok_or(StreamIdError)?;
        let node = parts.next().and_then(|node| NodeId::parse(node).ok());
        Ok(Self {
            node: node.ok_or(StreamIdError)?,
            incarnation: incarnation.into(),
            number,
            name,
        })
    }

    /// Returns the node that stores the stream.
    pub fn node(&self) -> &NodeId {
        &self.node
    }

    /// Returns the incarnation of the node that stores the stream.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the name that the writer has [given](crate::Session::stream_named) the stream, if any.
    pub fn name(&self) -> Option<&Topic> {
        self.name.as_ref()
    }

    /// Returns the topic on which the chunks are broadcast, `stream.<id>`. Permissions to subscribe
    /// to it also allow following the stream, and permissions to publish on it allow writing it.
    ///
    /// A named stream is not broadcast, and its topic is its name.
    pub fn topic(&self) -> Topic {
        if let Some(name) = &self.name {
            return name.clone();
        }
        let topic = format!("stream.{self}");
        Topic::parse(&topic).expect("names of nodes and numbers make a topic")
    }

    pub(crate) fn pattern(&self) -> Pattern {
        Pattern::from(&self.topic())
    }

    /// Returns the scope under which the stream is stored, for a session in this scope. Each name has a
    /// scope of its own, so an id whose name was replaced or left out leads to no stream.
    pub(super) fn storage_scope(&self, scope: &Scope) -> Scope {
        let Some(name) = &self.name else {
            return scope.clone();
        };
        let hash = digest(&SHA256, format!("{scope} {name}").as_bytes());
        let half = u128::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"));
        Scope::parse(&format!("{half:032x}")).expect("32 digits make a scope")
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            node,
            incarnation,
            number,
            name,
        } = self;
        match name {
            Some(name) => write!(f, "named.{node}-{incarnation}-{number}.{name}"),
            None => write!(f, "{node}-{incarnation}-{number}"),
        }
    }
}

impl FromStr for StreamId {
    type Err = StreamIdError;

    fn from_str(text: &str) -> Result<Self, StreamIdError> {
        Self::parse(text)
    }
}

impl Serialize for StreamId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for StreamId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// The limits leave room for the prefixes that a name gets in subjects and memberships.
pub(crate) fn is_valid_name(name: &Topic) -> bool {
    let text = name.as_str();
    text.len() <= 512
        && text.split('.').count() <= 32
        && !text.starts_with("$TIDINGS.")
        && !is_inbox(name)
}

pub(crate) const INVALID_NAME: &str = "the name of a stream has at most 512 bytes and 32 tokens, and does not begin with _INBOX. or $TIDINGS.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_named_stream_contains_its_name() {
        let id = StreamId::parse("named.n-1-2-3.chat.a-4-5").unwrap();
        assert_eq!(id.to_string(), "named.n-1-2-3.chat.a-4-5");
        assert_eq!((id.number, id.topic().as_str()), (3, "chat.a-4-5"));
        for none in [
            "named.n1-1-2",
            "named.n1-1-2.",
            "named.n1-1-2.a.*",
            "named.n1-1-2._INBOX.a",
            "named.a.n1-1-2",
        ] {
            assert_eq!(StreamId::parse(none), Err(StreamIdError), "{none}");
        }
    }

    #[test]
    fn a_stream_id_has_one_form_and_is_a_topic_token() {
        for text in ["n1-1-2", "a-b-7-1764182400000-0", "1-2-3"] {
            let id = StreamId::parse(text).unwrap();
            assert_eq!(id.to_string(), text);
            assert_eq!(id.topic().as_str(), format!("stream.{text}"));
        }
        for none in [
            "", "n1", "n1-1", "-1-2", "n1-1-", "n1-01-2", "n1-1-+2", "N-1-2", "a.b-1-2", "n1--1-2-",
        ] {
            assert_eq!(StreamId::parse(none), Err(StreamIdError), "{none}");
        }
    }
}
