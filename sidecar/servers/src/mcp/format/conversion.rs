//! Converts the arguments of a tool to the types in its schema, because models often put numbers,
//! switches, lists and objects into quotes. A value that does not convert stays as it is, so that the
//! tool's parser refuses it by name.

use rmcp::model::JsonObject;
use serde_json::Value;

/// Converts the fields of an object with this schema.
pub(crate) fn convert_fields(given: &mut JsonObject, schema: &JsonObject) {
    let Some(properties) = schema.get("properties") else {
        return;
    };
    for (name, value) in given {
        let listed = || properties.get(ALIASES.iter().find(|(alias, _)| alias == name)?.1);
        if let Some(schema) = properties.get(name).or_else(listed) {
            convert(value, schema);
        }
    }
}

fn convert(value: &mut Value, schema: &Value) {
    let alternatives = schema["anyOf"]
        .as_array()
        .map_or(std::slice::from_ref(schema), Vec::as_slice);
    let of_type = |name: &str| alternatives.iter().find(|one| one["type"] == name);
    let allows = |name| of_type(name).is_some();
    // A payload can be anything, and its text is sent as it is.
    if allows("string") && allows("object") {
        return;
    }
    if let Some(parsed) = value.as_str().and_then(parse) {
        let fits = match parsed {
            Value::Null => !allows("string"),
            Value::Bool(_) => allows("boolean"),
            Value::Number(_) => allows("integer") || allows("number"),
            Value::String(_) => false,
            Value::Array(_) => allows("array"),
            Value::Object(_) => allows("object"),
        };
        if fits {
            *value = parsed;
        }
    }
    match value {
        Value::Number(number) if number.is_f64() => {
            // The digits of a fraction may be lost, so it does not become a text.
            let whole = number
                .as_f64()
                .and_then(|float| float.to_string().parse::<u64>().ok());
            if let Some(whole) = whole.filter(|_| allows("integer")) {
                *value = whole.into();
            }
        }
        Value::Number(_) | Value::Bool(_) if allows("string") => *value = value.to_string().into(),
        Value::Array(items) if let Some(list) = of_type("array") => {
            items
                .iter_mut()
                .for_each(|item| convert(item, &list["items"]));
        }
        Value::Object(fields) if let Some(Value::Object(object)) = of_type("object") => {
            convert_fields(fields, object);
        }
        _ => {}
    }
}

/// Reads JSON, and the switches and lists of texts that Python prints.
fn parse(text: &str) -> Option<Value> {
    let json = match text.trim() {
        "True" => "true".to_owned(),
        "False" => "false".to_owned(),
        list if list.starts_with("['") && !list.contains('"') => list.replace('\'', "\""),
        other => other.to_owned(),
    };
    serde_json::from_str(&json).ok()
}

/// The other names that tools accept for an argument, each with the name in the schema.
const ALIASES: [(&str, &str); 3] = [
    ("limit", "items_max"),
    ("pattern", "topic"),
    ("topic", "topics"),
];
