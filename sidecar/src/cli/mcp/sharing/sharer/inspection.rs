//! Rewrites a caller's message so that it names the verified caller, and so that every server reads
//! it as the sharer does.
//!
//! JSON parsers differ: some take the first of two equal keys, Go's ignores letter case, and those in
//! C end a key at a NUL. So each key on which a decision rests remains only once, in its exact
//! spelling. The arguments of a call stay as they are.

use serde_json::Value;
use serde_json::value::RawValue;
use tidings_servers::sharing::revision::CAPABILITIES;
use tidings_servers::sharing::rpc::{Fields, Rpc};

use crate::cli::mcp::sharing::multiplexer::CALLER;

#[derive(Default)]
pub(super) struct Findings {
    /// The name in a call of a tool, which may be any JSON value.
    pub(super) tool: Option<Value>,
    /// The roots that the caller offers to the server, as JSON.
    pub(super) roots: Vec<String>,
    /// Whether `_meta` has the capabilities of the host.
    pub(super) has_capabilities: bool,
    /// Whether `params` was a list, which MCP does not allow and which cannot name the caller.
    pub(super) is_positional: bool,
}

pub(super) fn inspect(message: Rpc, caller: &RawValue) -> (Rpc, Findings) {
    let mut findings = Findings::default();
    let is_call = resembles(message.method.as_deref().unwrap_or_default(), "tools/call");
    let needs_caller = is_call || message.request_id().is_some();
    let message = message.change(|fields| {
        drop_other_spellings(fields, &["id", "method", "params", "result"]);
        findings.add_roots(fields.text("result"));
        let params = fields.text("params");
        // PHP and Lua write an empty object as `[]`.
        findings.is_positional = params.starts_with('[') && params != "[]";
        if !needs_caller && params.is_empty() {
            return;
        }
        fields.change("params", |params| {
            drop_other_spellings(params, &["name", "_meta", ANSWERS]);
            findings.tool = is_call.then(|| params.get("name"));
            if params.text(ANSWERS).starts_with('{') {
                params.change(ANSWERS, |answers| {
                    answers
                        .keys()
                        .for_each(|key| findings.add_roots(answers.text(key)));
                });
            }
            if needs_caller || params.raw("_meta").is_some() {
                params.change("_meta", |meta| {
                    drop_other_spellings(meta, &[CALLER]);
                    findings.has_capabilities = meta.raw(CAPABILITIES).is_some();
                    meta.set(CALLER, caller);
                });
            }
        });
    });
    (message, findings)
}

impl Findings {
    fn add_roots(&mut self, answer: &str) {
        if answer.starts_with('{') {
            let answer = Fields::parse(answer);
            let keys = answer.keys().filter(|key| resembles(key, "roots"));
            self.roots
                .extend(keys.map(|key| answer.text(key).to_owned()));
        }
    }
}

fn drop_other_spellings(fields: &mut Fields<'_>, keys: &[&str]) {
    fields.retain(|key| keys.contains(&key) || !keys.iter().any(|exact| resembles(key, exact)));
}

/// Compares in upper case, in which the long `ſ` equals `s`.
fn resembles(text: &str, exact: &str) -> bool {
    if text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return text.eq_ignore_ascii_case(exact);
    }
    let letters = text.trim().chars().take_while(|letter| *letter != '\0');
    letters
        .flat_map(char::to_uppercase)
        .eq(exact.chars().map(|letter| letter.to_ascii_uppercase()))
}

/// In revision 2026-07-28, a repeated request carries the answers to the server's questions.
const ANSWERS: &str = "inputResponses";
