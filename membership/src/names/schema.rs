use std::str::FromStr;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER_PERMISSIVE;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The longest JSON Schema of a topic, in bytes.
pub const SCHEMA_BYTES_MAX: usize = 16_384;

/// The text of a JSON Schema for payloads. Only its outer form is checked
/// here; its users check the rest.
///
/// It is a JSON object, `true` or `false`, of at most 16,384 bytes. The text is kept unchanged, except
/// for a byte-order mark, so that its [digest](Self::digest) is the same everywhere. Cheap to clone.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[debug("{:?}", self.digest())]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct Schema(Arc<str>);

/// The SHA-256 of a schema's text. Displayed as `sha256:` and 64 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
#[display("{PREFIX}{}", HEXLOWER_PERMISSIVE.encode(_0))]
pub struct SchemaDigest([u8; 32]);

/// A text is not a valid schema or digest.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SchemaError {
    /// The text is not JSON.
    #[error("a schema must be JSON, but this one has an error in line {}, column {}", .0.line(), .0.column())]
    Json(#[source] serde_json::Error),
    /// The text is neither an object nor `true` or `false`.
    #[error("a schema must be a JSON object, true or false")]
    Kind,
    /// The text is too long; the length is in bytes.
    #[error("a schema must have at most {SCHEMA_BYTES_MAX} bytes, this one has {0}")]
    Length(usize),
    /// The text is not a digest.
    #[error("the digest of a schema must be sha256: and 64 hexadecimal digits")]
    Digest,
}

impl Schema {
    /// Parses a schema.
    ///
    /// # Errors
    /// When the text is too long or not a schema.
    pub fn parse(text: &str) -> Result<Self, SchemaError> {
        // Some editors save it in front of a text. It is no part of JSON.
        let text = text.trim_prefix('\u{feff}');
        if text.len() > SCHEMA_BYTES_MAX {
            return Err(SchemaError::Length(text.len()));
        }
        match serde_json::from_str(text).map_err(SchemaError::Json)? {
            Value::Object(_) | Value::Bool(_) => Ok(Self(text.into())),
            _ => Err(SchemaError::Kind),
        }
    }

    /// Returns the unchanged text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the digest, by which other topics can refer to this schema.
    pub fn digest(&self) -> SchemaDigest {
        let digest = digest(&SHA256, self.0.as_bytes());
        SchemaDigest(std::array::from_fn(|at| digest.as_ref()[at]))
    }
}

impl TryFrom<String> for Schema {
    type Error = SchemaError;

    fn try_from(text: String) -> Result<Self, SchemaError> {
        Self::parse(&text)
    }
}

impl From<Schema> for String {
    fn from(schema: Schema) -> Self {
        schema.as_str().to_owned()
    }
}

impl FromStr for SchemaDigest {
    type Err = SchemaError;

    fn from_str(text: &str) -> Result<Self, SchemaError> {
        let digits = text.strip_prefix(PREFIX).map(str::as_bytes);
        let bytes = digits.and_then(|digits| HEXLOWER_PERMISSIVE.decode(digits).ok());
        let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or(SchemaError::Digest)
    }
}

const PREFIX: &str = "sha256:";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schema_digest_is_that_of_its_text_and_parses_again() {
        let schema = Schema::parse("{}").unwrap();
        let digest = schema.digest();
        let written = "sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a";
        assert_eq!(digest.to_string(), written);
        assert_eq!(written.parse::<SchemaDigest>().unwrap(), digest);
        assert_ne!(Schema::parse("{ }").unwrap().digest(), digest);
        assert_eq!(Schema::parse("\u{feff}{}").unwrap().digest(), digest);
        for wrong in [
            "",
            "sha256:",
            &written[..70],
            "sha256:é",
            &written.replace('4', "g"),
        ] {
            assert!(wrong.parse::<SchemaDigest>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn invalid_schemas_are_refused() {
        let long = format!(r#"{{"title":"{}"}}"#, "x".repeat(SCHEMA_BYTES_MAX));
        for wrong in ["", "1", "[]", "{", r#"{} {}"#, &long] {
            assert!(Schema::parse(wrong).is_err(), "{wrong}");
        }
        assert!(Schema::parse("true").is_ok());
    }
}
