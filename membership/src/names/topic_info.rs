use derive_more::Display;
use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId};

use crate::{Schema, Scope, Topic};

/// The longest description of a topic, in bytes.
pub const TOPIC_DESCRIPTION_BYTES_MAX: usize = 1_024;

/// The longest content type, owner or schema reference of a topic, in bytes.
pub const TOPIC_LABEL_BYTES_MAX: usize = 256;

/// Information about a topic, for people and programs. Only the schema has an effect: a message
/// that does not match it is not published.
///
/// Every field is optional. A text is not empty and has no control characters. The description has
/// at most 1,024 bytes, each other text 256.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct TopicInfo {
    /// The purpose of the topic, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The media type of payloads, such as `application/json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The contact for questions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// A reference to the schema of payloads: a URL or a name. A
    /// [`SchemaDigest`](crate::SchemaDigest) refers to a schema that any topic carries, and applies
    /// it to this topic as well.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
    /// The schema that this topic itself carries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub json_schema: Option<Schema>,
}

/// The description of a topic, with its stamp.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicRecord {
    /// The scope.
    pub scope: Scope,
    /// The topic.
    pub topic: Topic,
    /// When and where the record was set. Of two records the one with the greater stamp counts.
    #[serde(flatten)]
    pub stamp: Stamp,
    /// The description.
    #[serde(flatten)]
    pub info: TopicInfo,
}

/// Orders the records of a topic: by time, then by node name, then by incarnation. So all nodes
/// with the same records show the same one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// The time in milliseconds since the Unix epoch, by the clock of that node. It is always later
    /// than that of the record that was replaced.
    pub unix_ms: u64,
    /// The node where the record was set.
    pub node: NodeId,
    /// The incarnation of that node.
    pub incarnation: Incarnation,
}

/// Information about a topic is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicInfoError {
    /// A text is empty or too long; the length is in bytes.
    #[error("{part} of a topic must have 1 to {max} bytes, this one has {bytes}")]
    Length {
        /// The invalid field.
        part: TopicPart,
        /// Its length.
        bytes: usize,
        /// The greatest length.
        max: usize,
    },
    /// A text has a control character.
    #[error("{part} of a topic must not contain control characters such as {character:?}")]
    Character {
        /// The invalid field.
        part: TopicPart,
        /// The character.
        character: char,
    },
}

/// A text field of [`TopicInfo`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
#[non_exhaustive]
pub enum TopicPart {
    /// [`TopicInfo::description`].
    #[display("the description")]
    Description,
    /// [`TopicInfo::content_type`].
    #[display("the content type")]
    ContentType,
    /// [`TopicInfo::owner`].
    #[display("the owner")]
    Owner,
    /// [`TopicInfo::schema`].
    #[display("the schema")]
    Schema,
}

impl TopicInfo {
    /// Whether no field is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Checks the length and characters of each text.
    pub(crate) fn check(&self) -> Result<(), TopicInfoError> {
        let (text, label) = (TOPIC_DESCRIPTION_BYTES_MAX, TOPIC_LABEL_BYTES_MAX);
        let parts = [
            (TopicPart::Description, &self.description, text),
            (TopicPart::ContentType, &self.content_type, label),
            (TopicPart::Owner, &self.owner, label),
            (TopicPart::Schema, &self.schema, label),
        ];
        for (part, value, max) in parts {
            let Some(value) = value else { continue };
            let bytes = value.len();
            if bytes == 0 || bytes > max {
                return Err(TopicInfoError::Length { part, bytes, max });
            }
            if let Some(character) = value.chars().find(|c| c.is_control()) {
                return Err(TopicInfoError::Character { part, character });
            }
        }
        Ok(())
    }
}
