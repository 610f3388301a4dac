//! Translates single messages between revision 2026-07-28 and the revisions with a handshake.

use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidings_servers::sharing::revision::{
    self, CAPABILITIES, CLIENT_INFO, DISCOVER, LAST_WITH_HANDSHAKE, SERVER_INFO, STATELESS, VERSION,
};
use tidings_servers::sharing::rpc::{Fields, INTERNAL_ERROR, INVALID_PARAMS, Rpc};

/// A host's description of itself, from `initialize`.
#[derive(Debug, Default)]
pub(super) struct Client {
    capabilities: serde_json::Map<String, Value>,
    info: Value,
}

impl Client {
    pub(super) fn new(initialize: &Rpc) -> Self {
        let initialize =
            initialize
                .clone()
                .without(&["params", "capabilities", "extensions", TASKS]);
        let declared = |name: &str| {
            (
                name.to_owned(),
                initialize.get(&["params", "capabilities", name]),
            )
        };
        let capabilities = ["elicitation", "sampling", "extensions"].map(declared);
        Self {
            capabilities: capabilities
                .into_iter()
                .filter(|(_, value)| value.is_object())
                .collect(),
            info: initialize.get(&["params", "clientInfo"]),
        }
    }

    pub(super) fn answers(&self, method: &str) -> bool {
        match method {
            "elicitation/create" => self.capabilities.contains_key("elicitation"),
            "sampling/createMessage" => self.capabilities.contains_key("sampling"),
            _ => false,
        }
    }

    /// Adds the fields that a stateless server requires.
    pub(super) fn upgrade_request(&self, request: Rpc) -> Rpc {
        request.change_meta(|meta| {
            meta.set(VERSION, STATELESS);
            meta.set(CAPABILITIES, &self.capabilities);
            if self.info["name"].is_string() && self.info["version"].is_string() {
                meta.set(CLIENT_INFO, &self.info);
            }
        })
    }
}

/// Removes the fields that a server refuses after a handshake.
pub(super) fn downgrade_request(request: Rpc) -> Rpc {
    request.change_meta(|meta| {
        for key in [VERSION, CAPABILITIES, CLIENT_INFO] {
            meta.remove(key);
        }
    })
}

/// Makes a response look as if a stateless server had sent it.
pub(super) fn upgrade_response(response: Rpc, method: &str, server_info: &Value) -> Rpc {
    revision::upgrade(response, method)
        .change_result(|result| result.change("_meta", |meta| meta.set(SERVER_INFO, server_info)))
}

/// Replaces the error codes that revision 2026-07-28 forbids.
pub(super) fn upgrade_error(response: Rpc) -> Rpc {
    let path = &["error", "code"];
    match response.get(path).as_i64() {
        Some(RESOURCE_NOT_FOUND) => response.with(path, INVALID_PARAMS),
        Some(URL_ELICITATION_REQUIRED) => response.with(path, INTERNAL_ERROR),
        _ => response,
    }
}

/// Makes the result of a stateless server fit the revisions with a handshake.
pub(super) fn downgrade_result(result: &mut Fields<'_>, method: &str) {
    for key in ["resultType", "ttlMs", "cacheScope"] {
        result.remove(key);
    }
    result.change("_meta", |meta| drop(meta.remove(SERVER_INFO)));
    if result.text("_meta") == "{}" {
        result.remove("_meta");
    }
    // Before 2026, structured content and its schema must be objects.
    if method == "tools/call"
        && !result.text("structuredContent").starts_with('{')
        && let Some(content) = result.remove("structuredContent")
    {
        result.change("structuredContent", |wrapper| {
            wrapper.set("result", content)
        });
    }
    if method == "tools/list"
        && let Ok(tools) = serde_json::from_str::<Vec<Box<RawValue>>>(result.text("tools"))
    {
        let mut tools: Vec<_> = tools.iter().map(|tool| Fields::parse(tool.get())).collect();
        for tool in &mut tools {
            if Fields::parse(tool.text("outputSchema")).get("type") != "object" {
                tool.remove("outputSchema");
            }
        }
        result.set("tools", tools);
    }
}

/// Turns a response to `initialize` into one to `server/discover`.
pub(super) fn discovery(handshake: Rpc, server_info: &Value) -> Rpc {
    upgrade_response(handshake, DISCOVER, server_info).change_result(|result| {
        result.remove("protocolVersion");
        result.remove("serverInfo");
        result.set("supportedVersions", [STATELESS]);
    })
}

/// Turns a response to `server/discover` into one to `initialize`.
pub(super) fn handshake(discovery: Rpc) -> Rpc {
    discovery.change_result(|result| {
        let info = Fields::parse(result.text("_meta"))
            .raw(SERVER_INFO)
            .map(RawValue::to_owned);
        match info {
            Some(info) => result.set("serverInfo", info),
            None => result.set(
                "serverInfo",
                json!({ "name": "unknown", "version": "unknown" }),
            ),
        }
        downgrade_result(result, DISCOVER);
        result.remove("supportedVersions");
        result.set("protocolVersion", LAST_WITH_HANDSHAKE);
    })
}

/// Removes the server's capabilities that cannot be tied to one caller.
pub(super) fn restrict(response: Rpc) -> Rpc {
    response
        .without(&["result", "capabilities", "logging"])
        .without(&["result", "capabilities", "tasks"])
        .without(&["result", "capabilities", "experimental"])
        .without(&["result", "capabilities", "extensions", TASKS])
}

pub(super) const TASKS: &str = "io.modelcontextprotocol/tasks";
const RESOURCE_NOT_FOUND: i64 = -32002;
const URL_ELICITATION_REQUIRED: i64 = -32042;
