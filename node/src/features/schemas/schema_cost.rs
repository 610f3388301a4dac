use std::collections::HashMap;

use jsonschema::Draft;
use serde_json::Value;

/// The cost of checking a payload against a schema. Each reference counts as much as
/// the part that it refers to, unless it leads back into that part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SchemaCost {
    parts: usize,
    depth: usize,
    is_recursive: bool,
}

/// Measures a schema.
struct Measure<'a> {
    root: &'a Value,
    /// The parts that were referred to, by JSON pointer.
    referred: HashMap<&'a str, Referred>,
    /// How many of the enclosing keywords apply to a member or item of their value.
    descents: usize,
    has_unevaluated: bool,
}

#[derive(Clone, Copy)]
enum Referred {
    /// It is being measured, since this number of descents.
    Open(usize),
    Measured(SchemaCost),
}

impl SchemaCost {
    /// Measures a schema. The error says why the schema cannot be used.
    pub(crate) fn of(schema: &Value) -> Result<Self, String> {
        let mut measure = Measure {
            root: schema,
            referred: HashMap::from([("#", Referred::Open(0))]),
            descents: 0,
            has_unevaluated: false,
        };
        let cost = measure.value(schema, Content::Schema(Draft::default()))?;
        if cost.is_recursive && measure.has_unevaluated {
            // They check each level again, so the cost doubles with each.
            return Err("it is recursive and has unevaluatedProperties or unevaluatedItems".into());
        }
        Ok(cost)
    }

    /// Whether the schema refers to a part from within that part.
    pub(crate) fn is_recursive(&self) -> bool {
        self.is_recursive
    }

    /// The longest payload whose check is affordable, whatever its content.
    pub(crate) fn payload_bytes_max(&self) -> usize {
        WORK_MAX / self.parts.max(1)
    }

    fn and(self, other: Self) -> Result<Self, String> {
        let size = Self {
            parts: self.parts.saturating_add(other.parts),
            depth: self.depth.max(other.depth + 1),
            is_recursive: self.is_recursive || other.is_recursive,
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
        let mut size = SINGLE;
        for item in value.as_array().into_iter().flatten() {
            size = size.and(self.value(item, content)?)?;
        }
        for (name, member) in value.as_object().into_iter().flatten() {
            let inner = match content {
                Content::Schema(draft) => {
                    let draft = draft.detect(value);
                    if let Some(keyword_cost) = self.keyword(name, member, draft, value)? {
                        size = size.and(keyword_cost)?;
                    }
                    Content::of(name, draft)
                }
                Content::Named(draft) => Content::Schema(draft),
                Content::Data => Content::Data,
            };
            let descends = matches!(content, Content::Schema(_)) && descends(name);
            self.descents += usize::from(descends);
            size = size.and(self.value(member, inner)?)?;
            self.descents -= usize::from(descends);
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
            ("unevaluatedItems" | "unevaluatedProperties", _) => {
                self.has_unevaluated = true;
                return Ok(None);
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
            Some(Referred::Measured(size)) => return Ok(*size),
            Some(Referred::Open(descents)) if *descents < self.descents => return Ok(RECURSION),
            Some(Referred::Open(_)) => {
                return Err(format!(
                    "{pointer:?} in it refers to itself for the same value, so a check would never end"
                ));
            }
            None => {}
        }
        let path = pointer.strip_prefix('#');
        let path = path.filter(|path| path.starts_with('/') && !path.contains('%'));
        let target = path.and_then(|path| self.root.pointer(path));
        let target = target.ok_or_else(|| {
            format!("it refers to {pointer:?}; a reference must point into the schema itself, as \"#/$defs/name\"")
        })?;
        self.referred.insert(pointer, Referred::Open(self.descents));
        let size = self.value(target, Content::Schema(draft))?;
        self.referred.insert(pointer, Referred::Measured(size));
        Ok(size)
    }
}

/// Whether the schemas under this keyword apply to other values than the present one.
fn descends(keyword: &str) -> bool {
    !IN_PLACE.contains(&keyword) && !IN_PLACE_BY_NAME.contains(&keyword)
}

/// The keywords with a schema, or a list of them, for the present value.
pub(super) const IN_PLACE: [&str; 7] = ["allOf", "anyOf", "oneOf", "not", "if", "then", "else"];
/// The keywords with named schemas for the present value.
pub(super) const IN_PLACE_BY_NAME: [&str; 2] = ["dependencies", "dependentSchemas"];
const SINGLE: SchemaCost = SchemaCost {
    parts: 1,
    depth: 1,
    is_recursive: false,
};
const RECURSION: SchemaCost = SchemaCost {
    is_recursive: true,
    ..SINGLE
};
/// The most parts that a schema may have.
const PARTS_MAX: usize = 2_000;
/// The deepest nesting that a schema may have.
const DEPTH_MAX: usize = 64;
/// The size that a regular expression counts for.
const PATTERN: SchemaCost = SchemaCost {
    parts: PATTERN_PARTS,
    ..SINGLE
};
pub(super) const PATTERN_PARTS: usize = 50;
/// The largest product of a schema's parts and a payload's bytes. In the worst case,
/// each part is checked against each value of the payload.
pub(super) const WORK_MAX: usize = 4_000_000;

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
            (json!({ "$ref": "#" }), "itself"),
            (
                json!({ "items": { "$ref": "#" }, "unevaluatedItems": false }),
                "unevaluated",
            ),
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
            let max = |parts| SchemaCost { parts, ..SINGLE }.payload_bytes_max();
            prop_assert!(max(one.min(other)) >= max(one.max(other)));
            prop_assert!(max(one) >= WORK_MAX / PARTS_MAX);
        }
    }
}
