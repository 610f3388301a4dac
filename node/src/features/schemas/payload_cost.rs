//! Bounds the work of checking one payload, where the sizes of the schema and the payload say too little.
//!
//! A recursive schema may check a value twice as often with each level of the payload, whereas a long list of numbers
//! meets few parts of its schema. This module walks the payload as a validator would that takes every branch, and counts.

use serde_json::{Map, Value};

use super::schema_cost::{IN_PLACE, IN_PLACE_BY_NAME, PATTERN_PARTS, WORK_MAX};

/// Returns whether checking the payload stays within the limit of work.
pub(super) fn is_affordable(schema: &Value, payload: &Value) -> bool {
    let mut walk = Walk {
        root: schema,
        work_left: WORK_MAX,
        depth: 0,
        alternatives: 0,
    };
    walk.visit(schema, payload).is_some()
}

struct Walk<'a> {
    root: &'a Value,
    work_left: usize,
    /// The number of schemas that are being visited.
    depth: usize,
    /// The number of those schemas with `anyOf` or `oneOf`. To explain an error, the validator
    /// checks their alternatives a second time.
    alternatives: usize,
}

impl Walk<'_> {
    /// Visits a schema or a list of schemas. Returns none once a limit is exceeded.
    fn visit(&mut self, schema: &Value, value: &Value) -> Option<()> {
        self.spend(1)?;
        self.depth = Some(self.depth + 1).filter(|depth| *depth <= DEPTH_MAX)?;
        for listed in items(schema) {
            self.visit(listed, value)?;
        }
        for (keyword, content) in members(schema) {
            let has_alternatives = usize::from(matches!(&**keyword, "anyOf" | "oneOf"));
            self.alternatives += has_alternatives;
            self.apply(keyword, content, schema, value)?;
            self.alternatives -= has_alternatives;
        }
        self.depth -= 1;
        Some(())
    }

    fn apply(
        &mut self,
        keyword: &str,
        content: &Value,
        schema: &Value,
        value: &Value,
    ) -> Option<()> {
        match keyword {
            "$ref" => {
                let pointer = content.as_str()?.strip_prefix('#')?;
                self.visit(self.root.pointer(pointer)?, value)
            }
            _ if IN_PLACE.contains(&keyword) => self.visit(content, value),
            _ if IN_PLACE_BY_NAME.contains(&keyword) => {
                members(content).try_for_each(|(_, named)| self.visit(named, value))
            }
            "properties" => members(value).try_for_each(|(name, member)| match content.get(name) {
                Some(named) => self.visit(named, member),
                None => self.spend(1),
            }),
            "additionalProperties" => {
                members(value).try_for_each(|(name, member)| match schema["properties"].get(name) {
                    Some(_) => self.spend(1),
                    None => self.visit(content, member),
                })
            }
            "patternProperties" => members(value).try_for_each(|(name, member)| {
                members(content).try_for_each(|(_, named)| {
                    self.spend(PATTERN_PARTS * name.len())?;
                    self.visit(named, member)
                })
            }),
            "propertyNames" => {
                members(value).try_for_each(|(name, _)| self.visit(content, &name.as_str().into()))
            }
            "prefixItems" | "items" if content.is_array() => {
                let mut pairs = items(content).zip(items(value));
                pairs.try_for_each(|(listed, item)| self.visit(listed, item))
            }
            "items" | "additionalItems" | "contains" => {
                items(value).try_for_each(|item| self.visit(content, item))
            }
            "pattern" => self.spend(PATTERN_PARTS * value.as_str().map_or(0, str::len)),
            "format" | "minLength" | "maxLength" => self.spend(value.as_str().map_or(0, str::len)),
            // Their work depends on all other keywords.
            "unevaluatedItems" | "unevaluatedProperties" => None,
            "uniqueItems" => self.spend(size(value)),
            "const" | "enum" | "required" | "dependentRequired" => self.spend(size(content)),
            _ => self.spend(1),
        }
    }

    fn spend(&mut self, work: usize) -> Option<()> {
        let work = work.max(1).checked_mul(1 + self.alternatives)?;
        self.work_left = self.work_left.checked_sub(work)?;
        Some(())
    }
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flat_map(Map::iter)
}

/// Returns the work of comparing a value with another.
fn size(value: &Value) -> usize {
    let parts = items(value).chain(members(value).map(|(_, member)| member));
    1 + value.as_str().map_or(0, str::len) / 8 + parts.map(size).sum::<usize>()
}

/// Enough for the deepest JSON that is parsed, with an optional reference on each level.
const DEPTH_MAX: usize = 640;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn nested(levels: usize) -> Value {
        (0..levels).fold(json!({}), |inner, _| json!({ "next": inner }))
    }

    #[test]
    fn deep_list_is_affordable_unless_each_level_is_checked_twice() {
        let optional = json!({ "anyOf": [{ "$ref": "#" }, { "type": "null" }] });
        let list = json!({ "properties": { "next": optional } });
        assert!(is_affordable(&list, &nested(120)));
        let doubling = json!({ "allOf": [list, list] });
        assert!(is_affordable(&doubling, &nested(8)));
        assert!(!is_affordable(&doubling, &nested(40)));
    }

    #[test]
    fn circle_of_references_for_one_value_is_not_affordable() {
        let circle = json!({ "allOf": [{ "$ref": "#" }] });
        assert!(!is_affordable(&circle, &json!(1)));
    }
}
