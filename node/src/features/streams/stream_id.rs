use std::fmt;
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Pattern, Topic};

/// The id of a stream: its node, the node's incarnation, and a number, as in `n1-1764182400000-7`.
///
/// It is one token of a topic. A valid id does not mean that the stream exists.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    feature = "schemars",
    derive(schemars::JsonSchema),
    schemars(with = "String", rename = "StreamId")
)]
pub struct StreamId {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) number: u64,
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
        let mut parts = text.rsplitn(3, '-');
        let mut number = || {
            let digits = parts.next()?;
            let number: u64 = digits.parse().ok()?;
            // Each id has one spelling, so a sign or leading zeros are invalid.
            (number.to_string() == digits).then_some(number)
        };
        let (number, incarnation) = (number(), number());
        let node = parts.next().and_then(|node| NodeId::parse(node).ok());
        match (node, incarnation, number) {
            (Some(node), Some(incarnation), Some(number)) => Ok(Self {
                node,
                incarnation: incarnation.into(),
                number,
            }),
            _ => Err(StreamIdError),
        }
    }

    /// Returns the node that stores the stream.
    pub fn node(&self) -> &NodeId {
        &self.node
    }

    /// Returns the incarnation of the node that stores the stream.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the topic on which the chunks are broadcast, `stream.<id>`. Permissions to subscribe
    /// to it also allow following the stream, and permissions to publish on it allow writing it.
    pub fn topic(&self) -> Topic {
        let topic = format!("stream.{self}");
        Topic::parse(&topic).expect("names of nodes and numbers make a topic")
    }

    pub(crate) fn pattern(&self) -> Pattern {
        Pattern::from(&self.topic())
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.node, self.incarnation, self.number)
    }
}

impl fmt::Debug for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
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

#[cfg(test)]
mod tests {
    use super::*;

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
