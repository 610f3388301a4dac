//! Describes tools with plain schemas, because hosts understand only a part of JSON Schema.

use std::sync::Arc;

use rmcp::model::{JsonObject, Tool, ToolAnnotations};
use schemars::JsonSchema;
use serde_json::Value;

use crate::interface::json_schema::{make_non_null, make_plain, merge};

/// Describes a tool with the arguments `A` and the result `R`.
pub(super) fn tool<A: JsonSchema + 'static, R: JsonSchema + 'static>(
    name: &'static str,
    title: &'static str,
    description: &'static str,
    annotations: ToolAnnotations,
) -> Tool {
    let mut tool = Tool::new(name, description, JsonObject::new())
        .with_title(title)
        .with_input_schema::<A>()
        .with_output_schema::<R>()
        .with_annotations(annotations);
    let output = tool.output_schema.as_mut();
    for schema in std::iter::once(&mut tool.input_schema).chain(output) {
        simplify(Arc::make_mut(schema));
    }
    tool
}

/// The annotations of a tool that changes nothing.
pub(super) fn looks() -> ToolAnnotations {
    let annotations = ToolAnnotations::new().read_only(true).idempotent(true);
    annotations.open_world(false)
}

pub(super) fn acts() -> ToolAnnotations {
    ToolAnnotations::new().read_only(false)
}

/// Puts each definition in the place of its references, and simplifies all parts.
fn simplify(schema: &mut JsonObject) {
    // MCP assumes this dialect anyway, and a model would read its name in every tool.
    schema.remove("$schema");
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
    make_plain(schema);
    schema.remove("format");
    schema.remove("pattern");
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
