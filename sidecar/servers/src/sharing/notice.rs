//! Tells the model that its server is new, in the next result of a tool.
//!
//! Hosts do not show notifications or `_meta` to the model. Some show only the `structuredContent` of a
//! result that has it, so the notice also goes there, unless the tool's schema might forbid that.

use std::collections::{HashMap, HashSet};
use std::mem::take;

use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::revision::DISCOVER;
use super::rpc::{REQUESTS_MAX, Rpc};

#[derive(Debug, Default)]
pub(super) struct Notice {
    /// The text that the model has not read yet.
    text: Option<String>,
    /// Whether the session has had a tool call, and so may have state.
    has_called: bool,
    /// Whether the host may have had another caller. A host that is new asks for the tools before it calls one.
    may_have_predecessor: bool,
    /// The pending requests whose responses matter, by id.
    watched: HashMap<Value, Watched>,
    /// The first [`REQUESTS_MAX`] listed tools whose structured results may have further fields.
    extensible: HashSet<Value>,
}

#[derive(Debug)]
enum Watched {
    List,
    Call { is_extensible: bool },
}

impl Notice {
    /// Sees each message of the host, including a handshake that only candidates get.
    pub(super) fn on_host(&mut self, message: &Rpc) {
        self.may_have_predecessor &= !(message.is("tools/list") || message.is(DISCOVER));
    }

    pub(super) fn on_request(&mut self, id: &Value, request: &Rpc) {
        if request.is("tools/list") {
            self.watched.insert(id.clone(), Watched::List);
        } else if request.is("tools/call") {
            self.has_called = true;
            if take(&mut self.may_have_predecessor) {
                self.text = Some(FIRST_CALL.into());
            }
            if self.text.is_some() {
                let is_extensible = self.extensible.contains(&request.get(&["params", "name"]));
                self.watched
                    .insert(id.clone(), Watched::Call { is_extensible });
            }
        }
    }

    pub(super) fn assume_predecessor(&mut self) {
        self.may_have_predecessor = true;
    }

    pub(super) fn on_cancelled(&mut self, id: &Value) {
        self.watched.remove(id);
    }

    pub(super) fn on_response(&mut self, id: &Value, response: Rpc) -> Rpc {
        match self.watched.remove(id) {
            Some(Watched::Call { is_extensible }) => return self.add_to(response, is_extensible),
            Some(Watched::List) => self.learn_tools(&response),
            None => {}
        }
        response
    }

    pub(super) fn on_end(&mut self, reason: &str) {
        self.watched.clear();
        if take(&mut self.has_called) {
            self.text = Some(format!(
                "Notice from Tidings: this call ran in a new server session, because the previous \
                 one has ended ({reason}). Assume that the server has lost its state from earlier \
                 calls, such as open pages or logins."
            ));
        }
    }

    fn learn_tools(&mut self, response: &Rpc) {
        for tool in items(response, &["result", "tools"]).unwrap_or_default() {
            let tool: Value = serde_json::from_str(tool.get()).unwrap_or_default();
            let name = &tool["name"];
            let is_short = name
                .as_str()
                .is_some_and(|name| name.len() <= NAME_BYTES_MAX);
            if !allows_more_fields(&tool["outputSchema"]) {
                self.extensible.remove(name);
            } else if is_short && self.extensible.len() < REQUESTS_MAX {
                self.extensible.insert(name.clone());
            }
        }
    }

    fn add_to(&mut self, mut response: Rpc, is_extensible: bool) -> Rpc {
        let Some(text) = &self.text else {
            return response;
        };
        // Not every host shows an error to the model, so the next result repeats the notice.
        if let Value::String(error) = response.get(ERROR) {
            return response.with(ERROR, format!("{error}\n{text}"));
        }
        let Some(mut content) = items(&response, CONTENT) else {
            return response;
        };
        content.extend(to_raw_value(&json!({ "type": "text", "text": text })).ok());
        if is_extensible {
            response = response.with(&["result", "structuredContent", "tidingsNotice"], text);
        }
        self.text = None;
        response.with(CONTENT, content)
    }
}

fn items(message: &Rpc, path: &[&str]) -> Option<Vec<Box<RawValue>>> {
    serde_json::from_str(message.raw(path)?).ok()
}

/// Errs towards false, because clients reject a result that does not fit its schema.
fn allows_more_fields(schema: &Value) -> bool {
    let mut keywords = schema.as_object().into_iter().flatten();
    keywords.all(|(keyword, value)| match keyword.as_str() {
        "type" | "properties" | "required" | "title" | "description" | "$schema" | "$defs" => true,
        "additionalProperties" => *value == true || *value == json!({}),
        other => other.starts_with("x-"),
    })
}

const FIRST_CALL: &str = "Notice from Tidings: this is the first call of its server session. The server may lack the \
     state of any earlier calls, such as open pages or logins.";
const CONTENT: &[&str] = &["result", "content"];
const ERROR: &[&str] = &["error", "message"];
/// The longest name of a tool that the specification recommends.
const NAME_BYTES_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_never_breaks_the_schema_of_a_result() {
        let mut notice = Notice::default();
        let mut in_new_session = |method, name, result| {
            let id = Value::from(1);
            notice.on_end("gone");
            notice.on_request(&id, &Rpc::notification(method, json!({ "name": name })));
            let response = notice.on_response(&id, Rpc::result(&id, result));
            response.text().matches("Notice from").count()
        };
        let strict = json!({ "name": "strict", "outputSchema": { "additionalProperties": false } });
        in_new_session(
            "tools/list",
            "",
            json!({ "tools": [strict, { "name": "open" }] }),
        );
        let result = json!({ "content": [], "structuredContent": {} });
        let tools = ["open", "open", "strict", "unlisted"];
        let counts = tools.map(|name| in_new_session("tools/call", name, result.clone()));
        assert_eq!(counts, [0, 2, 1, 1]);
    }
}
