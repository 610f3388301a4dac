//! Reads the parts of a message that a JSON parser loses: the id of an MCP message that it rejects, the digits
//! of long numbers, and deeply nested values. It is public only for the `tidings` program.

use std::collections::BTreeMap;
use std::iter::from_fn;

use memchr::{memchr2, memmem};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// The top level of a message that may not be valid JSON.
#[derive(Debug, Default)]
pub struct Envelope<'a> {
    /// The id as its sender wrote it.
    pub id: Option<&'a RawValue>,
    pub is_json_rpc: bool,
    pub is_response: bool,
}

impl<'a> Envelope<'a> {
    pub fn read(message: &'a [u8]) -> Self {
        let mut envelope = Self::default();
        let mut depth = 0;
        let mut before: [&[u8]; 2] = [b"", b""];
        for token in tokens(message).filter(|token| !token[0].is_ascii_whitespace()) {
            match (depth, before) {
                (0, _) if token != b"{" => break,
                (1, [br#""id""#, b":"]) => envelope.id = serde_json::from_slice(token).ok(),
                (1, [br#""jsonrpc""#, b":"]) => envelope.is_json_rpc = true,
                (1, [br#""result""# | br#""error""#, b":"]) => envelope.is_response = true,
                _ => {}
            }
            match token {
                b"{" | b"[" => depth += 1,
                b"}" | b"]" => depth -= 1,
                _ => {}
            }
            before = [before[1], token];
        }
        envelope
    }

    pub fn request_id(&self) -> Option<&'a RawValue> {
        self.id.filter(|_| !self.is_response)
    }
}

/// Returns the error response to a message that is not a valid request. It repeats the id if at all
/// possible, because a host ignores a response without one and keeps waiting.
pub fn refusal(message: &[u8]) -> String {
    let parsed = match tokens(message).count() <= EXPLAINED_TOKENS_MAX {
        true => serde_json::from_slice::<Value>(message).map(drop),
        false => serde_json::from_slice::<&RawValue>(message).map(drop),
    };
    let error = match parsed {
        Ok(()) => json!({ "code": INVALID_REQUEST, "message": NOT_A_REQUEST }),
        Err(error) => json!({ "code": PARSE_ERROR, "message": describe(&error) }),
    };
    let id = Envelope::read(message).request_id();
    let id = id.unwrap_or(RawValue::NULL);
    format!(r#"{{"jsonrpc":"2.0","id":{id},"error":{error}}}"#)
}

fn describe(error: &serde_json::Error) -> String {
    let problem = format!("the message is not valid JSON: {error}");
    match problem.contains("hex escape") {
        true => problem + "; a text has half of a surrogate pair, such as an emoji that was cut",
        false => problem,
    }
}

/// Whether parsing may have changed this id, so that its sender would not recognise the response.
pub fn is_rounded(id: &Value) -> bool {
    id.is_f64() && id.as_f64().is_some_and(|id| id.abs() >= EXACT_MAX)
}

/// Replaces the JSON payload of a tool call with its text, which means the same to the node's tools
/// and keeps all digits. Returns `None` if the message needs no change.
pub fn with_exact_payload(message: &[u8]) -> Option<Vec<u8>> {
    let may_be_rounded = |token: &[u8]| {
        is_number(token) && (token.len() > 18 || !token[1..].iter().all(u8::is_ascii_digit))
    };
    if !tokens(message).any(may_be_rounded) {
        return None;
    }
    let call: Request<ToolCall<'_>> = serde_json::from_slice(message).ok()?;
    let payload = call.params.arguments.payload.get().as_bytes();
    if !tokens(payload).any(may_be_rounded) {
        return None;
    }
    let text = serde_json::to_vec(&compact(payload)?).ok()?;
    Some(replace_part(message, payload, &text))
}

/// Removes the parameters that are `null`, because rmcp refuses them. Some clients send `"arguments": null` to call a
/// tool without arguments. Returns `None` if the message needs no change.
pub(crate) fn without_null_params(message: &[u8]) -> Option<Vec<u8>> {
    memmem::find(message, b"null")?;
    let request: Request<&RawValue> = serde_json::from_slice(message).ok()?;
    let written = request.params.get().as_bytes();
    let mut params: BTreeMap<String, &RawValue> = serde_json::from_slice(written).ok()?;
    let count = params.len();
    params.retain(|_, value| value.get() != "null");
    if params.len() == count {
        return None;
    }
    let text = serde_json::to_vec(&params).ok()?;
    Some(replace_part(message, written, &text))
}

fn replace_part(message: &[u8], part: &[u8], text: &[u8]) -> Vec<u8> {
    let range = message
        .subslice_range(part)
        .expect("the parser borrows from the message");
    [&message[..range.start], text, &message[range.end..]].concat()
}

#[derive(Deserialize)]
struct Request<P> {
    params: P,
}

#[derive(Deserialize)]
struct ToolCall<'a> {
    #[serde(borrow)]
    arguments: Arguments<'a>,
}

#[derive(Deserialize)]
struct Arguments<'a> {
    #[serde(borrow)]
    payload: &'a RawValue,
}

/// Parses the answer of a node with a higher limit on nesting. The answer may wrap a client's
/// metadata or payload, which can itself be nested as deeply as the parser's default limit allows.
pub fn parse_answer<T: DeserializeOwned>(json: impl AsRef<[u8]>) -> serde_json::Result<T> {
    let json = json.as_ref();
    let mut depths = tokens(json).scan(0, |depth, token| {
        *depth += i32::from(matches!(token, b"{" | b"[")) - i32::from(matches!(token, b"}" | b"]"));
        Some(*depth)
    });
    let mut parser = serde_json::Deserializer::from_slice(json);
    if depths.all(|depth| depth <= ANSWER_DEPTH_MAX) {
        parser.disable_recursion_limit();
    }
    let answer = T::deserialize(&mut parser)?;
    parser.end().map(|()| answer)
}

/// Formats JSON like every other payload. The parser sees only the index of each number.
fn compact(json: &[u8]) -> Option<String> {
    let mut numbers = Vec::new();
    let mut indexed = Vec::new();
    for token in tokens(json) {
        if is_number(token) {
            indexed.extend(numbers.len().to_string().bytes());
            numbers.push(token);
        } else {
            indexed.extend(token);
        }
    }
    let formatted = serde_json::from_slice::<Value>(&indexed).ok()?.to_string();
    let mut exact = Vec::new();
    for token in tokens(formatted.as_bytes()) {
        exact.extend_from_slice(match is_number(token) {
            true => numbers.get(serde_json::from_slice::<usize>(token).ok()?)?,
            false => token,
        });
    }
    String::from_utf8(exact).ok()
}

/// Splits any bytes into strings, numbers, words and single bytes. No token is empty.
pub(crate) fn tokens(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_in_word = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    from_fn(move || {
        let length = match rest.first()? {
            b'"' => string_length(rest).unwrap_or(rest.len()),
            _ => rest.iter().take_while(is_in_word).count().max(1),
        };
        rest.split_off(..length)
    })
}

fn string_length(text: &[u8]) -> Option<usize> {
    let mut index = 1;
    loop {
        index += memchr2(b'"', b'\\', text.get(index..)?)?;
        if text[index] == b'"' {
            return Some(index + 1);
        }
        index += 2;
    }
}

fn is_number(token: &[u8]) -> bool {
    matches!(token[0], b'-' | b'0'..=b'9')
}

const ANSWER_DEPTH_MAX: i32 = 128 + 16;
const PARSE_ERROR: i32 = -32700;
pub(crate) const INVALID_REQUEST: i32 = -32600;
const NOT_A_REQUEST: &str = "a request must be a JSON object with `jsonrpc` set to \"2.0\", a string or \
    a 64-bit integer as `id`, a string as `method`, and the `params` of that method";
/// Below 2^53, a float holds every integer exactly.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;
/// Of a longer message, a refusal checks only the syntax, because parsed values take much memory.
const EXPLAINED_TOKENS_MAX: usize = 200_000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn refusal_of_any_text_is_json(text in r#"([{}\[\]:,"\\ 1e.-]|"id":|\\ud83d|é){0,30}"#) {
            prop_assert!(RawValue::from_string(refusal(text.as_bytes())).is_ok());
            let call = format!(r#"{{"params":{{"arguments":{{"payload":[1.0,{text}]}}}}}}"#);
            if let Some(exact) = with_exact_payload(call.as_bytes()) {
                prop_assert!(serde_json::from_slice::<&RawValue>(&exact).is_ok());
            }
        }
    }
}
