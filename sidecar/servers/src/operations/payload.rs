//! Reads the arguments in the payload of a NATS request.

use std::fmt;

use serde::de::{Deserializer, Error, MapAccess, Visitor};

use super::context::OperationError;
use super::definition::Arguments;

pub(super) fn ignored(_: &[u8]) -> Result<Arguments, OperationError> {
    Ok(Arguments::new())
}

/// Reads a payload that is empty, or a JSON object.
pub(super) fn json(payload: &[u8]) -> Result<Arguments, OperationError> {
    if payload.is_empty() {
        return Ok(Arguments::new());
    }
    // Parsed JSON can take a hundred times its length, and a payload may have many megabytes.
    if payload.iter().filter(|byte| b",[{".contains(byte)).count() > SEPARATORS_MAX {
        return Err(OperationError::invalid(
            "the payload has too many values for a request",
        ));
    }
    let mut json = serde_json::Deserializer::from_slice(payload);
    json.deserialize_map(ArgumentsVisitor)
        .and_then(|arguments| json.end().map(|()| arguments))
        .map_err(|error| {
            OperationError::invalid(format!("the payload is not a valid request: {error}"))
        })
}

/// Unlike a plain map, this refuses a repeated name, whose second value could undo a `dry_run`.
struct ArgumentsVisitor;

impl<'de> Visitor<'de> for ArgumentsVisitor {
    type Value = Arguments;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of arguments")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Arguments, M::Error> {
        let mut arguments = Arguments::new();
        while let Some(name) = map.next_key::<String>()? {
            if arguments.contains_key(&name) {
                return Err(Error::custom(format!("duplicate field `{name:.80}`")));
            }
            arguments.insert(name, map.next_value()?);
        }
        Ok(arguments)
    }
}

/// Enough for two topics of the greatest length that consist of commas.
const SEPARATORS_MAX: usize = 10_000;
