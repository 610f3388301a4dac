use std::collections::HashMap;

use jsonschema::Draft;
use serde_json::Value;

/// The cost of checking a payload against a schema. Each reference counts as much as
/// the part that it refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SchemaCost {
    parts: usize,
    depth: usize,
}

/// Measures a schema.
struct Measure<'a> {
    root: &'a Value,
    /// The size of each part that was referred to, by JSON pointer; none while it is
    /// being measured.
    referred: HashMap<&'a str, Option<SchemaCost>>,
}

impl SchemaCost {
    /// Measures a schema. The error says why the schema cannot be used.
    pub(crate) fn of(schema: &Value) -> Result<Self, String> {
        let mut measure = Measure {
            root: schema,
            referred: HashMap::new(),
        };
        measure.value(schema, Content::Schema(Draft::default()))
    }

    /// The longest payload that is checked against this schema.
    pub(crate) fn payload_bytes_max(&self) -> usize {
        WORK_MAX / self.parts.max(1)
    }

    fn and(self, other: Self) -> Result<Self, String> {
        let size = Self {
            parts: self.parts.saturating_add(other.parts),
            depth: self.depth.max(other.depth + 1),
        };
        if size.parts > PARTS_MAX {
            return Err(format!(
                "it has more than {PARTS_MAX} parts, counting a part again for each reference to it"
            ));
        }
        if size.depth > DEPTH_MAX {
            return Err(format!("it is nested more than {DEPTH_MAX} levels deep"));
        }
        Ok(size)
    }
}

/// The kind of a value in a schema.
#[derive(Debug, Clone, Copy)]
enum Content {
    /// A schema of this draft, or a list of them.
    Schema(Draft),
    /// Schemas by name, as in `properties`.
    Named(Draft),
    /// Anything else, such as an example. It is counted but not interpreted.
    Data,
}

impl Content {
    /// Returns what the value of this keyword holds in any draft that knows it.
    fn of(keyword: &str, draft: Draft) -> Self {
        match keyword {
            "additionalItems"
            | "additionalProperties"
            | "allOf"
            | "anyOf"
            | "contains"
            | "contentSchema"
            | "else"
            | "if"
            | "items"
            | "not"
            | "oneOf"
            | "prefixItems"
            | "propertyNames"
            | "then"
            | "unevaluatedItems"
            | "unevaluatedProperties" => Self::Schema(draft),
            "$defs" | "definitions" | "dependencies" | "dependentSchemas" | "patternProperties"
            | "properties" => Self::Named(draft),
            _ => Self::Data,
        }
    }
}

impl<'a> Measure<'a> {
    fn value(&mut self, value: &'a Value, content: Content) -> Result<SchemaCost, String> {
        let mut size = SchemaCost { parts: 1, depth: 1 };
        for item in value.as_array().into_iter().flatten() {
            size = size.and(self.value(item, content)?)?;
        }
        for (name, member) in value.as_object().into_iter().flatten() {
            let inner = match content {
                Content::Schema(draft) => {
                    let draft = draft.detect(value);
                    if let Some(own) = self.keyword(name, member, draft, value)? {
                        size = size.and(own)?;
                    }
                    Content::of(name, draft)
                }
                Content::Named(draft) => Content::Schema(draft),
                Content::Data => Content::Data,
            };
            size = size.and(self.value(member, inner)?)?;
        }
        Ok(size)
    }

    /// Returns the cost of a keyword besides that of its value.
    fn keyword(
        &mut self,
        name: &str,
        value: &'a Value,
        draft: Draft,
        schema: &Value,
    ) -> Result<Option<SchemaCost>, String> {
        let cost = match (name, value) {
            ("$ref", Value::String(pointer)) => self.referred(pointer, draft)?,
            ("$dynamicRef" | "$recursiveRef" | "$anchor" | "$dynamicAnchor", Value::String(_)) => {
                return Err(format!(
                    "it has {name}; the only supported reference is $ref"
                ));
            }
            // It would change what references mean.
            (_, Value::String(_))
                if name == draft.id_keyword() && !std::ptr::eq(schema, self.root) =>
            {
                return Err(format!("only its root may have an {name}"));
            }
            ("pattern", Value::String(_)) => PATTERN,
            ("patternProperties", Value::Object(patterns)) => SchemaCost {
                parts: PATTERN.parts.saturating_mul(patterns.len()),
                ..PATTERN
            },
            _ => return Ok(None),
        };
        Ok(Some(cost))
    }

    /// The size of the part that a reference points to.
    fn referred(&mut self, pointer: &'a str, draft: Draft) -> Result<SchemaCost, String> {
        match self.referred.get(pointer) {
            Some(Some(size)) => return Ok(*size),
            Some(None) => return Err(format!("{pointer:?} in it refers to itself")),
            None => {}
        }
        let path = pointer.strip_prefix('#');
        let path = path.filter(|path| path.starts_with('/') && !path.contains('%'));
        let target = path.and_then(|path| self.root.pointer(path));
        let target = target.ok_or_else(|| {
            format!("it refers to {pointer:?}; a reference must point into the schema itself, as \"#/$defs/name\"")
        })?;
        self.referred.insert(pointer, None);
        let size = self.value(target, Content::Schema(draft))?;
        self.referred.insert(pointer, Some(size));
        Ok(size)
    }
}

/// The most parts that a schema may have.
const PARTS_MAX: usize = 2_000;
/// The deepest nesting that a schema may have.
const DEPTH_MAX: usize = 64;
/// The size that a regular expression counts for.
const PATTERN: SchemaCost = SchemaCost {
    parts: 50,
    depth: 1,
};
/// The largest product of a schema's parts and a payload's bytes. In the worst case,
/// each part is checked against each value of the payload.
const WORK_MAX: usize = 4_000_000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Map, json};

    use super::*;

    fn doubling(levels: usize) -> Value {
        let level = |n: usize| {
            let next = json!({ "$ref": format!("#/$defs/d{}", n + 1) });
            (format!("d{n}"), json!({ "allOf": [next, next] }))
        };
        let mut defs: Map<String, Value> = (0..levels).map(level).collect();
        defs.insert(format!("d{levels}"), json!({ "type": "string" }));
        json!({ "$ref": "#/$defs/d0", "$defs": defs })
    }

    #[test]
    fn a_schema_that_could_take_long_is_refused() {
        let chain: Map<String, Value> = (0..200)
            .map(|n| {
                (
                    format!("d{n}"),
                    json!({ "$ref": format!("#/$defs/d{}", n + 1) }),
                )
            })
            .chain([("d200".into(), json!({}))])
            .collect();
        let patterns: Vec<_> = (0..50)
            .map(|n| json!({ "pattern": format!("a{n}") }))
            .collect();
        let mut deep = json!({});
        for _ in 0..80 {
            deep = json!({ "not": deep });
        }
        for (schema, problem) in [
            (doubling(40), "parts"),
            (json!({ "$ref": "#/$defs/d0", "$defs": chain }), "deep"),
            (json!({ "allOf": patterns }), "parts"),
            (deep, "deep"),
            (json!({ "enum": vec![1; 3_000] }), "parts"),
            (json!({ "$ref": "#" }), "refers to"),
            (
                json!({ "$ref": "#/properties/a", "properties": { "a": { "$ref": "#/properties/a" } } }),
                "itself",
            ),
            (json!({ "$ref": "https://example.com/s" }), "refers to"),
            (json!({ "$ref": "#/$defs/none" }), "refers to"),
            (json!({ "$dynamicRef": "#a" }), "$dynamicRef"),
            (json!({ "properties": { "a": { "$id": "b" } } }), "$id"),
        ] {
            let refused = SchemaCost::of(&schema).unwrap_err();
            assert!(refused.contains(problem), "{refused}: {schema}");
        }
        assert!(SchemaCost::of(&doubling(5)).is_ok());
    }

    #[test]
    fn data_in_a_schema_is_not_interpreted() {
        let data = json!({ "id": "7", "$id": "7", "$ref": "README.md", "pattern": "(" });
        for keyword in ["examples", "enum"] {
            let schema = json!({ "properties": { "a": { keyword: [data] } } });
            assert!(SchemaCost::of(&schema).is_ok(), "{keyword}");
        }
        for keyword in ["default", "const", "example", "x-internal"] {
            let schema = json!({ "properties": { "a": { keyword: data } } });
            assert!(SchemaCost::of(&schema).is_ok(), "{keyword}");
            let named = json!({ "properties": { keyword: { "$ref": "README.md" } } });
            assert!(SchemaCost::of(&named).is_err(), "a property {keyword}");
        }
        // A reference makes a schema of whatever it points to.
        let referred = json!({ "$ref": "#/default", "default": { "$ref": "README.md" } });
        assert!(SchemaCost::of(&referred).is_err());
    }

    #[test]
    fn id_is_a_keyword_in_draft_4_only() {
        let with_id = |draft: &str| {
            let inner = json!({ "id": "https://example.com/a" });
            let schema = json!({ "$schema": draft, "properties": { "a": inner } });
            SchemaCost::of(&schema)
        };
        assert!(with_id("http://json-schema.org/draft-04/schema#").is_err());
        assert!(with_id("http://json-schema.org/draft-07/schema#").is_ok());
        let inner = json!({ "$schema": "http://json-schema.org/draft-04/schema", "id": "a" });
        assert!(SchemaCost::of(&json!({ "not": inner })).is_err());
    }

    #[test]
    fn names_of_properties_are_not_keywords() {
        let schema = json!({
            "$id": "https://example.com/s",
            "properties": { "$ref": { "type": "string" }, "pattern": {}, "id": {} },
        });
        assert_eq!(SchemaCost::of(&schema).map(|size| size.depth), Ok(4));
    }

    proptest! {
        #[test]
        fn a_schema_with_more_parts_has_a_lower_payload_limit(one in 1..2_000_usize, other in 1..2_000_usize) {
            let max = |parts| SchemaCost { parts, depth: 1 }.payload_bytes_max();
            prop_assert!(max(one.min(other)) >= max(one.max(other)));
            prop_assert!(max(one) >= WORK_MAX / PARTS_MAX);
        }
    }
}
