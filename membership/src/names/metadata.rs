use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

use derive_more::Display;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// The longest metadata of a membership, in bytes of JSON.
pub const METADATA_BYTES_MAX: usize = 4_096;

/// A small JSON object that describes a member, such as its task, its start time or its skills. The
/// node does not interpret it.
///
/// At most 4,096 bytes as JSON without white space; a node may allow less. An empty object equals
/// no metadata. If a name occurs twice, the last value counts. The characters U+007F to U+009F are
/// refused, because they control terminals and JSON does not escape them. Cheap to clone.
///
/// ```
/// use tidings_membership::Metadata;
///
/// let busy = Metadata::parse(r#"{ "task": "indexing", "done": 0.5 }"#)?;
/// assert_eq!(busy.get("task"), Some("indexing".into()));
/// assert_eq!(busy.as_json(), r#"{"done":0.5,"task":"indexing"}"#);
/// assert_eq!(Metadata::default().as_json(), "{}");
/// # Ok::<(), tidings_membership::MetadataError>(())
/// ```
#[derive(derive_more::Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
#[display("{}", self.as_json())]
#[debug("{self}")]
#[cfg_attr(
    feature = "schemars",
    derive(schemars::JsonSchema),
    schemars(inline, with = "BTreeMap<String, Value>")
)]
pub struct Metadata(
    /// The text of an object that is not empty. It is behind a single pointer, so that a membership
    /// without metadata takes only a pointer, and clones share the text.
    Option<Arc<Box<str>>>,
);

/// A value is not valid metadata.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    /// It is not a JSON object.
    #[error("metadata must be a JSON object")]
    Json(#[source] serde_json::Error),
    /// It is too long; the length is in bytes.
    #[error("metadata must have at most {METADATA_BYTES_MAX} bytes as JSON, this has {0}")]
    Length(usize),
    /// It has a control character.
    #[error("metadata must not contain {0:?}, a control character that JSON does not escape")]
    Character(char),
}

impl Metadata {
    /// Parses metadata from a JSON object. White space between its parts is allowed.
    ///
    /// # Errors
    /// When the text is too long, is not an object, or has a control character.
    pub fn parse(json: &str) -> Result<Self, MetadataError> {
        check_length(json)?;
        read(json)?.try_into()
    }

    /// Returns the value with this name.
    pub fn get(&self, name: &str) -> Option<Value> {
        self.to_map().remove(name)
    }

    /// Returns all names and values.
    pub fn to_map(&self) -> BTreeMap<String, Value> {
        // The text was parsed before, so this does not fail.
        read(self.as_json()).unwrap_or_default()
    }

    /// Returns the text of the object.
    pub fn as_json(&self) -> &str {
        self.0.as_ref().map_or("{}", |object| object)
    }

    /// Whether there is no metadata.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the length in bytes of JSON, or 0 if there is no metadata.
    pub fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |object| object.len())
    }

    /// Parses a text from a peer and keeps it unchanged, so that it never gets longer.
    pub(crate) fn from_gossip(json: String) -> Result<Self, MetadataError> {
        check_length(&json)?;
        match read(&json)?.is_empty() {
            true => Ok(Self::default()),
            false => Self::new(json),
        }
    }

    /// Creates metadata from the text of an object that is not empty.
    fn new(json: String) -> Result<Self, MetadataError> {
        check_length(&json)?;
        match json.chars().find(|c| c.is_control()) {
            Some(c) => Err(MetadataError::Character(c)),
            None => Ok(Self(Some(Arc::new(json.into())))),
        }
    }
}

fn check_length(json: &str) -> Result<(), MetadataError> {
    match json.len() {
        0..=METADATA_BYTES_MAX => Ok(()),
        bytes => Err(MetadataError::Length(bytes)),
    }
}

/// Parses an object. serde_json refuses deep nesting, so the result is safe to drop and to write.
fn read(json: &str) -> Result<BTreeMap<String, Value>, MetadataError> {
    serde_json::from_str(json).map_err(MetadataError::Json)
}

impl TryFrom<BTreeMap<String, Value>> for Metadata {
    type Error = MetadataError;

    fn try_from(map: BTreeMap<String, Value>) -> Result<Self, MetadataError> {
        if map.is_empty() {
            return Ok(Self(None));
        }
        let json = serde_json::to_string(&map).map_err(MetadataError::Json)?;
        Self::new(json)
    }
}

impl FromStr for Metadata {
    type Err = MetadataError;

    fn from_str(json: &str) -> Result<Self, MetadataError> {
        Self::parse(json)
    }
}

/// Serializes as an object in human-readable formats, and as its text in others.
impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            self.to_map().serialize(serializer)
        } else {
            serializer.serialize_str(self.as_json())
        }
    }
}

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let metadata = if deserializer.is_human_readable() {
            BTreeMap::deserialize(deserializer)?.try_into()
        } else {
            Self::from_gossip(String::deserialize(deserializer)?)
        };
        metadata.map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn packed(json: &str) -> Result<Metadata, impl std::error::Error + use<>> {
        postcard::from_bytes(&postcard::to_vec(json).unwrap())
    }

    proptest! {
        #[test]
        fn metadata_survives_gossip(
            map in proptest::collection::btree_map(".{0,5}", "[^\u{7f}-\u{9f}]{0,20}", 0..8),
        ) {
            let map: BTreeMap<_, _> = map
                .into_iter()
                .filter(|(name, _)| !name.chars().any(|c| ('\u{7f}'..='\u{9f}').contains(&c)))
                .map(|(name, value)| (name, Value::from(value)))
                .collect();
            let metadata = Metadata::try_from(map.clone()).unwrap();
            prop_assert_eq!(metadata.to_map(), map);
            prop_assert_eq!(&Metadata::parse(metadata.as_json()).unwrap(), &metadata);
            prop_assert_eq!(packed(metadata.as_json()).unwrap(), metadata);
        }

        #[test]
        fn no_text_does_harm(json in "\\PC{0,60}", in_braces: bool) {
            let json = if in_braces { format!("{{{json}}}") } else { json };
            if let Ok(metadata) = packed(&json) {
                prop_assert!(metadata.is_empty() || metadata.as_json() == json);
                prop_assert!(Metadata::parse(&json).is_ok());
            }
        }
    }

    #[test]
    fn empty_metadata_is_the_default_and_takes_only_a_pointer() {
        assert_eq!(Metadata::parse(" { } ").unwrap(), Metadata::default());
        assert_eq!(packed("{ }").unwrap(), Metadata::default());
        assert_eq!(Metadata::default().bytes(), 0);
        assert_eq!(size_of::<Metadata>(), size_of::<usize>());
    }

    #[test]
    fn metadata_that_is_no_small_object_is_refused() {
        let long = format!(r#"{{"a":"{}"}}"#, "x".repeat(METADATA_BYTES_MAX));
        let deep = format!(r#"{{"a":{}1{}}}"#, "[".repeat(1_000), "]".repeat(1_000));
        for json in [
            "",
            "1",
            "[]",
            "null",
            r#"{"a":1"#,
            r#"{"a":1} x"#,
            "{\"a\":\"\u{9b}2J\"}",
            &long,
            &deep,
        ] {
            assert!(Metadata::parse(json).is_err(), "{json}");
            assert!(packed(json).is_err(), "{json}");
        }
        // `parse` removes white space between the parts. Gossip must not
        // contain any control character.
        assert!(Metadata::parse("{\n\"a\": 1}").is_ok());
        assert!(packed("{\n\"a\": 1}").is_err());
    }

    #[test]
    fn metadata_serialises_as_a_json_object() {
        let metadata = Metadata::parse(r#"{"a":{"b":[1,null]}}"#).unwrap();
        let text = serde_json::to_string(&metadata).unwrap();
        assert_eq!(text, r#"{"a":{"b":[1,null]}}"#);
        assert_eq!(serde_json::from_str::<Metadata>(&text).unwrap(), metadata);
        assert!(serde_json::from_str::<Metadata>(r#""{}""#).is_err());
    }
}
