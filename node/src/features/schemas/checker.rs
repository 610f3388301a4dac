//! Compiles a JSON Schema, and checks payloads against it.
//!
//! Schemas come from other clients, and messages are checked on their publishers'
//! threads. So the node refuses schemas that could take long: those that refer to other
//! documents, are very deep, or branch very often. It also refuses messages that are too
//! large for their schema, or too deep for a recursive one.

use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, Validator};
use serde_json::Value;
use tidings_membership::Schema;

use super::recursion;
use super::schema_cost::SchemaCost;
use crate::features::broadcast_error::BroadcastError;

#[derive(Debug)]
pub(crate) struct Checker {
    validator: Validator,
    cost: SchemaCost,
    /// The schema, if it is recursive. Its cost then depends on the shape of each payload.
    recursive: Option<Value>,
}

/// Compiles a schema. The error says why the schema cannot be used.
pub(crate) fn compile(schema: &Schema) -> Result<Checker, String> {
    let value: Value = serde_json::from_str(schema.as_str()).map_err(|error| error.to_string())?;
    let cost = SchemaCost::of(&value)?;
    let patterns = PatternOptions::regex()
        .size_limit(PATTERN_BYTES_MAX)
        .dfa_size_limit(PATTERN_BYTES_MAX);
    let options = jsonschema::options()
        .offline()
        .should_validate_formats(false);
    let validator = options.with_pattern_options(patterns).build(&value);
    let validator = validator.map_err(|error| {
        let problem = shorten(error.masked().to_string());
        format!("at {:?}, {problem}", error.instance_path().as_str())
    })?;
    Ok(Checker {
        validator,
        cost,
        recursive: cost.is_recursive().then_some(value),
    })
}

pub(super) fn check(checker: &Checker, payload: &[u8]) -> Result<(), BroadcastError> {
    let refuse = |pointer: &str, problem| BroadcastError::Payload {
        pointer: pointer.to_owned(),
        problem,
    };
    let (bytes, bytes_max) = (payload.len(), checker.cost.payload_bytes_max());
    if bytes > bytes_max {
        let problem = format!("it has {bytes} bytes, the limit for this schema is {bytes_max}");
        return Err(refuse("", problem));
    }
    let value: Value = serde_json::from_slice(payload)
        .map_err(|error| refuse("", format!("it is not JSON: {}", cause(payload, &error))))?;
    if let Some(schema) = &checker.recursive
        && !recursion::is_affordable(schema, &value)
    {
        let problem = "it is nested too deeply to be checked against this recursive schema";
        return Err(refuse("", problem.to_owned()));
    }
    checker.validator.validate(&value).map_err(|error| {
        let pointer = error.instance_path();
        let problem = match error.kind() {
            ValidationErrorKind::Required {
                property: Value::String(name),
            } => {
                format!("{} is missing", pointer.join(name.as_str()))
            }
            _ if pointer.as_str().is_empty() => error.masked().to_string(),
            _ => error.masked_with(pointer.as_str()).to_string(),
        };
        refuse(pointer.as_str(), shorten(problem))
    })
}

/// Returns why a text is not JSON. Editors save some texts in encodings that JSON does not allow, and
/// the parser only says that it expected something else.
fn cause(text: &[u8], error: &serde_json::Error) -> String {
    let encoding = match text {
        [0xef, 0xbb, 0xbf, ..] => "it begins with a byte-order mark",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "it is UTF-16",
        // The first character of JSON is ASCII.
        [0, ascii, ..] | [ascii, 0, ..] if (1..0x80).contains(ascii) => "it looks like UTF-16",
        _ if str::from_utf8(text).is_err() => "it is not UTF-8",
        _ => return error.to_string(),
    };
    format!("{encoding}; JSON is UTF-8 without a byte-order mark")
}

/// Shortens an error message, which may quote the schema.
fn shorten(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(PROBLEM_BYTES_MAX));
    text
}

/// The memory limit of one regular expression.
const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The longest error message about a payload or schema.
const PROBLEM_BYTES_MAX: usize = 300;
