//! Bounds the memory that a parsed request takes. Two bytes
//! of JSON can become a value of forty bytes or more.

use rmcp::model::NumberOrString;

use crate::mcp_json::tokens;

/// The request has more values than any sensible one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the request has more than {VALUES_MAX} values")]
pub(crate) struct TooManyValues;

/// Estimates the bytes that the values in this JSON take once they are parsed.
pub(crate) fn parsed_bytes(json: &[u8]) -> Result<usize, TooManyValues> {
    let values = count_values(json);
    let bytes = (values <= VALUES_MAX).then_some(values * VALUE_BYTES);
    bytes.ok_or(TooManyValues)
}

/// Counts the values in valid JSON: one, and one more
/// after each `[`, `{`, `:` and `,` outside of strings.
fn count_values(json: &[u8]) -> usize {
    let precedes_value = |token: &&[u8]| matches!(token, [b'[' | b'{' | b':' | b',']);
    1 + tokens(json).filter(precedes_value).count()
}

/// Whether a request's id or progress token is too long. The node repeats it in each notification.
pub(crate) fn is_too_long(id: &NumberOrString) -> bool {
    matches!(id, NumberOrString::String(id) if id.len() > ID_BYTES_MAX)
}

const ID_BYTES_MAX: usize = 1 << 10;
/// Enough to listen to the maximum number of resources,
/// and few enough to parse without delaying others.
const VALUES_MAX: usize = 20_000;
/// The memory of one parsed value, rounded up.
const VALUE_BYTES: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_one_value_however_long_and_each_of_a_list_is_one() {
        let text = format!(r#"{{"a":"{}"}}"#, r#"[,:{\"\\"#.repeat(VALUES_MAX));
        assert!(parsed_bytes(text.as_bytes()).unwrap() < 1_000);
        let list = |n| format!("[{}]", vec!["0"; n].join(","));
        assert!(parsed_bytes(list(VALUES_MAX - 1).as_bytes()).is_ok());
        for item in ["0", "[]", "{}", "\"\"", "\"\\\"\"", "{\"a\":0}"] {
            let many = format!("[{}]", vec![item; VALUES_MAX].join(","));
            assert_eq!(parsed_bytes(many.as_bytes()), Err(TooManyValues), "{item}");
        }
    }
}
