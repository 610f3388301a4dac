//! Makes the generated schemas of tools plain, because hosts understand only a part of JSON Schema.

use rmcp::model::JsonObject;
use serde_json::{Value, json};

/// Puts each definition in the place of its references, and simplifies all parts.
pub(crate) fn simplify(schema: &mut JsonObject) {
    let definitions = schema.remove("$defs").unwrap_or_default();
    simplify_part(schema, &definitions);
}

fn simplify_part(schema: &mut JsonObject, definitions: &Value) {
    make_non_null(schema);
    if let Some(Value::String(reference)) = schema.remove("$ref") {
        merge(
            schema,
            &definitions[reference.trim_start_matches("#/$defs/")],
        );
    }
    if let Some(Value::Array(cases)) = schema.remove("oneOf") {
        // The only such cases are those of enums without fields.
        let names: Value = cases.iter().map(|case| case["const"].clone()).collect();
        merge(schema, &json!({ "type": "string", "enum": names }));
    }
    // These are Rust's own number formats, and the line breaks of comments in the code.
    schema.remove("format");
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace('\n', " ");
    }
    for (keyword, content) in schema {
        let parts: Vec<_> = match (&**keyword, content) {
            ("properties", Value::Object(named)) => named.values_mut().collect(),
            ("items", part) => vec![part],
            _ => continue,
        };
        for part in parts.into_iter().filter_map(Value::as_object_mut) {
            simplify_part(part, definitions);
        }
    }
}

/// Removes `null` as an alternative. An optional field is left out instead.
fn make_non_null(schema: &mut JsonObject) {
    if let Some(Value::Array(types)) = schema.get("type") {
        schema.insert("type".into(), types[0].clone());
    }
    let cases = schema.get("anyOf").and_then(Value::as_array).cloned();
    if let Some([only, null]) = cases.as_deref()
        && null["type"] == "null"
    {
        schema.remove("anyOf");
        merge(schema, only);
    }
    if schema.get("default") == Some(&Value::Null) {
        schema.remove("default");
    }
}

/// Adds the keywords that the schema does not have itself.
fn merge(schema: &mut JsonObject, other: &Value) {
    for (keyword, content) in other.as_object().into_iter().flatten() {
        schema.entry(keyword).or_insert_with(|| content.clone());
    }
}
