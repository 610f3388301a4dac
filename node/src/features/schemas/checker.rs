//! Compiles a JSON Schema, and checks payloads against it.
//!
//! Schemas come from other clients, and messages are checked on their publishers'
//! threads. So the node refuses schemas that could take long: those that refer to other
//! documents, are very deep, or branch very often. It also refuses payloads whose
//! check would be too much work.

use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, ValidationError, Validator};
use serde_json::{Map, Value, json};
use tidings_bounds::parse_duration;
use tidings_membership::Schema;

use super::payload_cost;
use super::schema_cost::SchemaCost;
use crate::features::broadcast_error::BroadcastError;

#[derive(Debug)]
pub(crate) struct Checker {
    validator: Validator,
    cost: SchemaCost,
    schema: Value,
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
        .should_validate_formats(true)
        .with_format("duration", is_duration)
        .with_pattern_options(patterns);
    let mut standard = value.clone();
    replace_nullable(&mut standard);
    // The schema as it was written gives the right place for an error. It also serves if a
    // reference points into a part that has moved.
    let (validator, value) = match options.build(&standard) {
        Ok(validator) => (validator, standard),
        Err(_) => (
            options.build(&value).map_err(|error| explain(&error))?,
            value,
        ),
    };
    Ok(Checker {
        validator,
        cost,
        schema: value,
    })
}

/// Accepts ISO 8601, as Pydantic writes it. The standard's stricter grammar refuses `PT1.5S` and `PT1H5S`.
fn is_duration(text: &str) -> bool {
    let text = text.trim_prefix('-');
    text.starts_with('P') && parse_duration(text).is_ok()
}

/// Rewrites each `nullable: true` of OpenAPI 3.0 in the terms of JSON Schema.
fn replace_nullable(schema: &mut Value) {
    let keywords = match schema {
        Value::Object(keywords) => keywords,
        Value::Array(schemas) => return schemas.iter_mut().for_each(replace_nullable),
        _ => return,
    };
    for (keyword, content) in &mut *keywords {
        let is_data = keyword == "const" || keyword == "enum" && content.is_array();
        if !is_data {
            replace_nullable(content);
        }
    }
    if keywords.get("nullable") != Some(&Value::Bool(true)) {
        return;
    }
    if let Some(name @ Value::String(_)) = keywords.get_mut("type") {
        *name = json!([name]);
    }
    for (keyword, null) in [("type", json!("null")), ("enum", Value::Null)] {
        if let Some(Value::Array(allowed)) = keywords.get_mut(keyword)
            && !allowed.contains(&null)
        {
            allowed.push(null);
        }
    }
    let others: Map<_, _> = ["$ref", "allOf", "anyOf", "oneOf", "const"]
        .into_iter()
        .filter_map(|keyword| keywords.remove_entry(keyword))
        .collect();
    if !others.is_empty() {
        keywords.insert("anyOf".into(), json!([{ "type": "null" }, others]));
    }
}

/// Says why a schema does not compile.
fn explain(error: &ValidationError<'_>) -> String {
    let is_pattern =
        matches!(error.kind(), ValidationErrorKind::Format { format } if format == "regex");
    let Some(pattern) = error.instance().as_str().filter(|_| is_pattern) else {
        let problem = shorten(error.masked().to_string());
        return format!("at {:?}, {problem}", error.instance_path().as_str());
    };
    let mut features = UNSUPPORTED_IN_PATTERNS.iter();
    let Some((feature, _)) =
        features.find(|(_, marks)| marks.iter().any(|mark| pattern.contains(mark)))
    else {
        return format!("the pattern `{pattern:.100}` is invalid or too large");
    };
    format!(
        "the pattern `{pattern:.100}` has a {feature}, which is not supported because its check could take too long; \
         remove the pattern, or replace it with `format`, or with `not` and a second pattern"
    )
}

pub(super) fn check(checker: &Checker, payload: &[u8]) -> Result<(), BroadcastError> {
    let refuse = |pointer: &str, problem| BroadcastError::Payload {
        pointer: pointer.to_owned(),
        problem,
    };
    let value: Value = serde_json::from_slice(payload)
        .map_err(|error| refuse("", format!("it is not JSON: {}", cause(payload, &error))))?;
    let bytes = payload.len();
    let bytes_max = checker.cost.payload_bytes_max();
    if (bytes > bytes_max || checker.cost.is_recursive())
        && !payload_cost::is_affordable(&checker.schema, &value)
    {
        let problem = match bytes > bytes_max {
            true => format!(
                "it has {bytes} bytes, and the limit for this schema is {bytes_max} unless the check is simple"
            ),
            false => "it is nested too deeply to be checked against this recursive schema".into(),
        };
        return Err(refuse("", problem));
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

/// The features of regular expressions that need backtracking, and how they begin.
const UNSUPPORTED_IN_PATTERNS: [(&str, [&str; 2]); 3] = [
    ("look-ahead", ["(?=", "(?!"]),
    ("look-behind", ["(?<=", "(?<!"]),
    ("backreference", [r"\1", r"\k<"]),
];
/// The memory limit of one regular expression.
const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The longest error message about a payload or schema.
const PROBLEM_BYTES_MAX: usize = 300;
