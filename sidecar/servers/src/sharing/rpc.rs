//! A JSON-RPC message that stays text, so that a large result is cheap and its numbers keep all digits.

use std::borrow::Cow;
use std::collections::BTreeMap;

use memchr::memchr_iter;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use crate::mcp_json;

/// A request has an id and a method, a response only an id, and a notification only a method.
#[derive(Debug, Clone)]
pub struct Rpc {
    text: String,
    pub id: Option<Value>,
    pub method: Option<String>,
}

/// A [path](Rpc::get) is a list of keys into these.
type Object<'a> = BTreeMap<String, &'a RawValue>;

/// An object whose values stay text, for several changes in one pass over a message.
#[derive(Debug, Default, Serialize)]
pub struct Fields<'a>(BTreeMap<String, Cow<'a, RawValue>>);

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

    /// Answers a text that is not a valid request, with its id if it has one.
    pub fn refusal(text: &str) -> Self {
        let mut refusal = Self {
            text: mcp_json::refusal(text.as_bytes()),
            id: None,
            method: None,
        };
        refusal.id = Some(refusal.get(&["id"]));
        refusal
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
        if !self.may_have(path) {
            return None;
        }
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
        match self.may_have(path) {
            true => self.edited(path, None),
            false => self,
        }
    }

    /// Rules out most missing fields without parsing. A key may also be spelt with escapes.
    pub(super) fn may_have(&self, path: &[&str]) -> bool {
        let text = self.text.as_bytes();
        let hides_letter = |index: usize| matches!(text.get(index + 1), Some(b'u' | b'/'));
        path.last().is_none_or(|key| self.text.contains(key))
            || memchr_iter(b'\\', text).any(hides_letter)
    }

    /// Sets a field of `params._meta`, and creates those objects if necessary.
    pub fn with_meta(self, key: &str, value: impl Serialize) -> Self {
        self.change_meta(|meta| meta.set(key, value))
    }

    /// Changes `params._meta`, unless `params` is a list, which has no place for it.
    pub fn change_meta(self, change: impl FnOnce(&mut Fields<'_>)) -> Self {
        self.change(|message| {
            if !message.text("params").starts_with('[') {
                message.change("params", |params| params.change("_meta", change));
            }
        })
    }

    /// Changes the result, if there is one.
    pub fn change_result(self, change: impl FnOnce(&mut Fields<'_>)) -> Self {
        self.change(|message| {
            if message.text("result").starts_with('{') {
                message.change("result", change);
            }
        })
    }

    /// Changes the fields of the message, other than its id and its method.
    pub fn change(mut self, change: impl FnOnce(&mut Fields<'_>)) -> Self {
        let mut fields = Fields::parse(&self.text);
        change(&mut fields);
        self.text = serde_json::to_string(&fields).expect("the fields are JSON");
        self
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

impl<'a> Fields<'a> {
    /// Anything but an object has no fields.
    pub fn parse(text: &'a str) -> Self {
        let fields = object(text).into_iter().flatten();
        Self(fields.map(|(key, raw)| (key, Cow::Borrowed(raw))).collect())
    }

    pub fn keys(&self) -> impl ExactSizeIterator<Item = &String> {
        self.0.keys()
    }

    pub fn raw(&self, key: &str) -> Option<&RawValue> {
        self.0.get(key).map(Cow::as_ref)
    }

    /// Returns the text of a field, which is empty if the field is missing.
    pub fn text(&self, key: &str) -> &str {
        self.raw(key).map_or("", RawValue::get)
    }

    /// Returns a field as [`Rpc::get`] does.
    pub fn get(&self, key: &str) -> Value {
        small(self.text(key)).unwrap_or_default()
    }

    pub fn set(&mut self, key: &str, value: impl Serialize) {
        if let Ok(raw) = to_raw_value(&value) {
            self.0.insert(key.to_owned(), Cow::Owned(raw));
        }
    }

    pub fn remove(&mut self, key: &str) -> Option<Cow<'a, RawValue>> {
        self.0.remove(key)
    }

    pub fn retain(&mut self, keeps: impl Fn(&str) -> bool) {
        self.0.retain(|key, _| keeps(key));
    }

    /// Changes the object in a field. A field that is missing or not an object starts empty.
    pub fn change(&mut self, key: &str, change: impl FnOnce(&mut Fields<'_>)) {
        let old = self.remove(key);
        let mut inner = Fields::parse(old.as_deref().map_or("{}", RawValue::get));
        change(&mut inner);
        self.set(key, inner);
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
    serde_json::from_str(text).ok().or_else(|| {
        // Some servers accept half a surrogate pair in a key, so it must not hide the other fields.
        let valid: &RawValue = serde_json::from_str(text).ok()?;
        let fields: BTreeMap<LossyKey, &RawValue> = serde_json::from_str(valid.get()).ok()?;
        Some(fields.into_iter().map(|(key, raw)| (key.0, raw)).collect())
    })
}

/// A key that becomes U+FFFD if it is not valid Unicode.
#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "Box<RawValue>")]
struct LossyKey(String);

impl From<Box<RawValue>> for LossyKey {
    fn from(raw: Box<RawValue>) -> Self {
        Self(serde_json::from_str(raw.get()).unwrap_or_else(|_| char::REPLACEMENT_CHARACTER.into()))
    }
}

fn small(text: &str) -> Option<Value> {
    (text.len() <= VALUE_BYTES_MAX).then(|| serde_json::from_str(text).ok())?
}

/// Bounds the ids, tokens and filters that are remembered for a request.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// The requests that a session may have open, and the resources to which it may subscribe.
pub const REQUESTS_MAX: usize = 1024;
pub const TOO_MANY: &str = "the session has too many open requests or subscriptions";

pub const METHOD_NOT_FOUND: i32 = -32601;
pub const INVALID_PARAMS: i32 = -32602;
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
