use derive_more::Display;
use tidings_identity::{Incarnation, NodeId};

use crate::core::message::Message;

/// The header with which a node numbers the changes of MCP servers that are published on it.
pub const CHANGE_HEADER: &str = "Tidings-Change";

/// The number of a change, and that of the same server's previous change on the same node.
///
/// A subscriber that has received the previous change has missed none of that node in between.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{node} {incarnation} {after} {number}")]
#[non_exhaustive]
pub struct ChangeNumber {
    /// The node on which the change was published.
    pub node: NodeId,
    /// The incarnation of that node.
    pub incarnation: Incarnation,
    /// The number of the server's previous change on that node.
    pub after: u64,
    /// The number of this change.
    pub number: u64,
}

impl ChangeNumber {
    /// Returns the change number of a message. None if the message has none: it is not a change, or
    /// its node does not number changes.
    pub fn of(message: &Message) -> Option<Self> {
        Self::parse(message.headers.get(CHANGE_HEADER)?)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(' ');
        let mut next = || parts.next();
        let node = next()?.parse().ok()?;
        let mut number = || next()?.parse().ok();
        let (incarnation, after, number) = (number()?, number()?, number()?);
        (next().is_none() && after < number).then_some(Self {
            node,
            incarnation: Incarnation::new(incarnation),
            after,
            number,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_number_parses_only_in_its_written_form() {
        let number = ChangeNumber {
            node: "n1".parse().unwrap(),
            incarnation: 7.into(),
            after: 3,
            number: 5,
        };
        assert_eq!(number.to_string(), "n1 7 3 5");
        assert_eq!(ChangeNumber::parse("n1 7 3 5"), Some(number));
        for odd in [
            "",
            "n1 7 3",
            "n1 7 3 5 6",
            "n1 7 5 5",
            "n 1 7 3 5",
            "n1 x 3 5",
            " 7 3 5",
        ] {
            assert_eq!(ChangeNumber::parse(odd), None, "{odd}");
        }
    }
}
