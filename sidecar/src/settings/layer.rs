use serde_json::Value as Json;
use tidings_servers::address::unquoted;

/// The settings of one source.
#[derive(Debug)]
pub(crate) struct Layer {
    /// The source, as error messages name it.
    pub(crate) source: String,
    /// The settings, in the form of a settings file.
    pub(crate) values: Json,
}

impl Layer {
    /// Creates the layer of a source with one setting. The
    /// key of a setting in a table has dots: `gossip.interval`.
    pub(crate) fn single(source: String, key: &str, value: Json) -> Self {
        let in_table = |value, part| Json::from_iter([(part, value)]);
        let values = key.rsplit('.').fold(value, in_table);
        Self { source, values }
    }
}

/// Puts these values over others. An empty text or list sets nothing:
/// scripts and templates write one where they have no value.
pub(crate) fn merge(below: &mut Json, above: &Json) {
    match (below, above) {
        (Json::Object(below), Json::Object(above)) => {
            for (key, value) in above {
                merge(below.entry(key).or_insert(Json::Null), value);
            }
        }
        (below, above) if !is_empty(above) => *below = above.clone(),
        _ => {}
    }
}

pub(crate) fn is_empty(value: &Json) -> bool {
    match value {
        Json::String(text) => unquoted(text).is_empty(),
        Json::Array(items) => items.iter().all(is_empty),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_layer_replaces_the_settings_that_it_has() {
        let mut merged = json!({ "a": { "b": 1, "c": 2 }, "list": [1, 2], "d": "x" });
        merge(&mut merged, &json!({ "a": { "c": 3 }, "list": [3] }));
        let layer = Layer::single("here".into(), "a.e.f", 4.into());
        merge(&mut merged, &layer.values);
        let expected = json!({ "a": { "b": 1, "c": 3, "e": { "f": 4 } }, "list": [3], "d": "x" });
        assert_eq!(merged, expected);
        for nothing in [json!([]), json!(""), json!(["''", " "])] {
            merge(&mut merged, &json!({ "d": nothing, "list": nothing }));
            assert_eq!(merged, expected, "{nothing}");
        }
    }
}
