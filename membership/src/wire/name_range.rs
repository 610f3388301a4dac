//! The part of a cluster that a gossip message is about.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

use chitchat::Serializable;
use tidings_identity::NodeId;

use crate::wire::message_error::MessageError;
use crate::wire::reader::Reader;

/// The names from `start` on, and before `end`. By default, these are all names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NameRange {
    start: String,
    /// Empty if the range has no end.
    end: String,
}

impl NameRange {
    /// Returns the range that has one name.
    pub(crate) fn only(name: &NodeId) -> Self {
        Self {
            start: name.to_string(),
            // No character of a name sorts before the hyphen.
            end: format!("{name}-"),
        }
    }

    pub(crate) fn is_all(&self) -> bool {
        self.start.is_empty() && self.end.is_empty()
    }

    pub(crate) fn contains(&self, name: &NodeId) -> bool {
        RangeBounds::<str>::contains(&self.bounds(), name.as_str())
    }

    pub(crate) fn bounds(&self) -> (Bound<&str>, Bound<&str>) {
        let end = match self.end.as_str() {
            "" => Unbounded,
            end => Excluded(end),
        };
        (Included(&self.start), end)
    }

    /// Returns the part before a name in this range.
    pub(crate) fn before(&self, name: &NodeId) -> Self {
        Self {
            start: self.start.clone(),
            end: name.to_string(),
        }
    }

    /// Returns this range together with all later names.
    pub(crate) fn onwards(&self) -> Self {
        Self {
            start: self.start.clone(),
            end: String::new(),
        }
    }

    /// Returns all names after this range, or `None` if it has no end.
    pub(crate) fn rest(&self) -> Option<Self> {
        (!self.end.is_empty()).then(|| Self {
            start: self.end.clone(),
            end: String::new(),
        })
    }

    /// Parses the range in front of a message. A message without one is about all names.
    pub(super) fn read(from: &mut Reader<'_>) -> Result<Self, MessageError> {
        if !from.skip(&HEAD) {
            return Ok(Self::default());
        }
        let start = from.text()?;
        let end = from.text()?;
        let is_valid =
            start.len().max(end.len()) <= BOUND_BYTES_MAX && (end.is_empty() || start < end);
        let range = || Self {
            start: start.into(),
            end: end.into(),
        };
        is_valid.then(range).ok_or(MessageError::Range)
    }

    /// Writes nothing for the range of all names, so that the message has chitchat's format.
    pub(super) fn write(&self, to: &mut Vec<u8>) {
        if !self.is_all() {
            to.extend(HEAD);
            self.start.serialize(to);
            self.end.serialize(to);
        }
    }
}

const HEAD: [u8; 2] = *b"R1";
/// The longest name, and one more character.
const BOUND_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_that_follow_each_other_have_each_name_once(
            [end, name] in [NAME; 2].map(|pattern| pattern.prop_map(|it| NodeId::parse(&it).unwrap())),
        ) {
            let first = NameRange::default().before(&end);
            let rest = first.rest().unwrap();
            prop_assert_ne!(first.contains(&name), rest.contains(&name));
            prop_assert_eq!(rest.rest(), None);
            prop_assert_eq!(NameRange::only(&end).contains(&name), name == end);
            for range in [first, rest, NameRange::only(&end)] {
                let mut bytes = Vec::new();
                range.write(&mut bytes);
                prop_assert_eq!(NameRange::read(&mut Reader::new(&bytes)).unwrap(), range);
            }
        }
    }

    const NAME: &str = "[ab](-?[a0]){0,2}";
}
