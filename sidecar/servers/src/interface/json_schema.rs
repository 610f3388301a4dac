//! Rewrites the schemas that come from Rust types for readers in other languages.

use serde_json::{Map, Value, json};

type JsonObject = Map<String, Value>;

/// Removes the traces of Rust from one schema, but not from the schemas within it.
pub(crate) fn make_plain(schema: &mut JsonObject) {
    if let Some(Value::Array(cases)) = schema.get("oneOf")
        && let Some(names) = cases.iter().map(enum_names).collect::<Option<Vec<_>>>()
    {
        let plain = json!({ "type": "string", "enum": names.concat() });
        schema.remove("oneOf");
        merge(schema, &plain);
    }
    // Without `int64`, some generators choose 32 bits, which cannot hold a time in milliseconds.
    match schema.get("format").and_then(Value::as_str) {
        Some("uint64") => schema["format"] = "int64".into(),
        Some(format) if format.starts_with("uint") => _ = schema.remove("format"),
        _ => {}
    }
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = plain_text(text);
    }
}

/// Returns the names in a case of an enum, unless the case has fields.
fn enum_names(case: &Value) -> Option<Vec<Value>> {
    let name = case.get("const").map(|name| vec![name.clone()]);
    name.or_else(|| case["enum"].as_array().cloned())
}

/// Returns the first paragraph of a doc comment in one line, without the targets of its links.
pub(crate) fn plain_text(comment: &str) -> String {
    let paragraph = comment.split("\n\n").next().unwrap_or_default();
    let mut text = paragraph.replace('\n', " ").replace("`None`", "`null`");
    while let Some((before, after)) = text.split_once("](")
        && let Some((before, label)) = before.rsplit_once('[')
        && let Some((_, after)) = after.split_once(')')
    {
        text = [before, label, after].concat();
    }
    text.replace("[`", "`").replace("`]", "`")
}

/// Removes `null` as an alternative. An optional field is left out instead.
pub(crate) fn make_non_null(schema: &mut JsonObject) {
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
pub(crate) fn merge(schema: &mut JsonObject, other: &Value) {
    for (keyword, content) in other.as_object().into_iter().flatten() {
        schema.entry(keyword).or_insert_with(|| content.clone());
    }
}
