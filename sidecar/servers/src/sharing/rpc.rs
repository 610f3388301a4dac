//! A JSON-RPC message that stays text, so that a large result is cheap and its numbers keep all digits.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

/// A request has an id and a method, a response only an id, and a notification only a method.
#[derive(Debug, Clone)]
pub struct Rpc {
    text: String,
    pub id: Option<Value>,
    pub method: Option<String>,
}

/// A [path](Rpc::get) is a list of keys into these.
type Object<'a> = BTreeMap<String, &'a RawValue>;

impl Rpc {
    /// Returns the text as the error if it is not JSON-RPC.
    pub fn parse(text: String) -> Result<Self, String> {
        let Some(fields) = object(&text).filter(|fields| fields.contains_key("jsonrpc")) else {
            return Err(text);
        };
        let field = |name| fields.get(name).map(|raw| small(raw.get()));
        let (id, method) = match (field("id"), field("method")) {
            (Some(None), _) => return Err(text),
            (id, Some(Some(Value::String(method)))) => (id.flatten(), Some(method)),
            (id, None) if fields.contains_key("result") || fields.contains_key("error") => {
                (id.flatten(), None)
            }
            _ => return Err(text),
        };
        Ok(Self { text, id, method })
    }

    /// Makes a message from an object with all fields but `jsonrpc`.
    pub fn new(mut fields: Value) -> Self {
        fields["jsonrpc"] = "2.0".into();
        Self {
            text: fields.to_string(),
            id: fields.get("id").cloned(),
            method: fields["method"].as_str().map(str::to_owned),
        }
    }

    pub fn notification(method: &str, params: impl Serialize) -> Self {
        Self::new(json!({ "method": method, "params": params }))
    }

    pub fn result(id: &Value, result: impl Serialize) -> Self {
        Self::new(json!({ "id": id, "result": result }))
    }

    pub fn error(id: &Value, code: i32, message: &str) -> Self {
        Self::new(json!({ "id": id, "error": { "code": code, "message": message } }))
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn is(&self, method: &str) -> bool {
        self.method.as_deref() == Some(method)
    }

    /// Returns the id if this is a request.
    pub fn request_id(&self) -> Option<&Value> {
        self.method.as_ref().and(self.id.as_ref())
    }

    /// Returns the text of the value below these keys.
    pub fn raw(&self, path: &[&str]) -> Option<&str> {
        let mut keys = path.iter();
        keys.try_fold(self.text(), |text, key| {
            Some(object(text)?.remove(*key)?.get())
        })
    }

    /// Returns the value below these keys, or null if it is missing or exceeds [`VALUE_BYTES_MAX`].
    pub fn get(&self, path: &[&str]) -> Value {
        self.raw(path).and_then(small).unwrap_or_default()
    }

    /// Sets a field, if the object that should have it exists.
    pub fn with(self, path: &[&str], value: impl Serialize) -> Self {
        self.edited(path, to_raw_value(&value).ok().as_deref())
    }

    pub fn without(self, path: &[&str]) -> Self {
        self.edited(path, None)
    }

    pub fn with_id(mut self, id: impl Into<Value>) -> Self {
        let id = id.into();
        self.id = Some(id.clone());
        self.with(&["id"], id)
    }

    fn edited(mut self, path: &[&str], value: Option<&RawValue>) -> Self {
        if let Some(edited) = edit(&self.text, path, value) {
            self.text = Box::<str>::from(edited).into();
        }
        self
    }
}

fn edit(text: &str, path: &[&str], value: Option<&RawValue>) -> Option<Box<RawValue>> {
    let (&key, rest) = path.split_first()?;
    let inner;
    let mut fields = object(text)?;
    if !rest.is_empty() {
        inner = edit(fields.get(key)?.get(), rest, value)?;
        fields.insert(key.to_owned(), &inner);
    } else if let Some(value) = value {
        fields.insert(key.to_owned(), value);
    } else {
        fields.remove(key)?;
    }
    to_raw_value(&fields).ok()
}

fn object(text: &str) -> Option<Object<'_>> {
    serde_json::from_str(text).ok()
}

fn small(text: &str) -> Option<Value> {
    (text.len() <= VALUE_BYTES_MAX).then(|| serde_json::from_str(text).ok())?
}

/// Bounds the ids, tokens and filters that are remembered for a request.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// The requests that a session may have open, and the resources to which it may subscribe.
pub const REQUESTS_MAX: usize = 1024;
pub const TOO_MANY: &str = "the session has too many open requests or subscriptions";

pub const PARSE_ERROR: i32 = -32700;
pub const METHOD_NOT_FOUND: i32 = -32601;
pub const INTERNAL_ERROR: i32 = -32603;

pub const CANCELLED: &str = "notifications/cancelled";
pub const CANCELLED_ID: &[&str] = &["params", "requestId"];
pub const URI: &[&str] = &["params", "uri"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_id_replaces_all_ids_and_leaves_the_content_as_it_is() {
        let rest = r#""jsonrpc":"2.0","result":{"z":123456789012345678901234,"a":"\ud83d"}}"#;
        let message = Rpc::parse(format!(r#"{{"id":1,"id":2,{rest}"#)).unwrap();
        assert_eq!(message.with_id(7).text(), format!(r#"{{"id":7,{rest}"#));
    }
}
