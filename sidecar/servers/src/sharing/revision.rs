//! The differences between revision 2026-07-28 and the revisions with a handshake.

use serde_json::{Value, json};

use super::rpc::{Fields, INVALID_PARAMS, Rpc};

pub const LISTEN: &str = "subscriptions/listen";
pub const DISCOVER: &str = "server/discover";
pub const ACKNOWLEDGED: &str = "notifications/subscriptions/acknowledged";
pub const UPDATED: &str = "notifications/resources/updated";
pub const FILTER: &[&str] = &["params", "notifications"];
pub const SUBSCRIPTION: &str = "io.modelcontextprotocol/subscriptionId";
pub const CAPABILITIES: &str = "io.modelcontextprotocol/clientCapabilities";
pub const VERSION: &str = "io.modelcontextprotocol/protocolVersion";
pub const CLIENT_INFO: &str = "io.modelcontextprotocol/clientInfo";
pub const SERVER_INFO: &str = "io.modelcontextprotocol/serverInfo";
pub const URIS: &str = "resourceSubscriptions";
/// The first revision without `initialize`.
pub const STATELESS: &str = "2026-07-28";
/// The last revision that has `initialize`.
pub const LAST_WITH_HANDSHAKE: &str = "2025-11-25";
const WITH_HANDSHAKE: [&str; 5] = [
    "2024-10-07",
    "2024-11-05",
    "2025-03-26",
    "2025-06-18",
    LAST_WITH_HANDSHAKE,
];
pub const UNSUPPORTED_VERSION: i32 = -32022;
/// The capabilities that have a list which can change.
pub const LISTS: [&str; 3] = ["tools", "prompts", "resources"];

/// Whether the request is of revision 2026-07-28 or later.
pub fn is_stateless(request: &Rpc) -> bool {
    request.raw(&["params", "_meta", VERSION]).is_some()
}

/// Returns the error for a stateless request that lacks a required field or names another revision.
pub fn refusal(request: &Rpc, supported: &[impl AsRef<str>]) -> Option<Rpc> {
    let id = request.request_id().filter(|_| !request.is("initialize"))?;
    let needs_fields = request.is(DISCOVER) || request.is(LISTEN);
    if !needs_fields && !request.may_have(&[VERSION]) && !request.may_have(&[CAPABILITIES]) {
        return None;
    }
    let meta = Fields::parse(request.raw(&["params", "_meta"]).unwrap_or("{}"));
    let has_field = meta.raw(VERSION).or(meta.raw(CAPABILITIES)).is_some();
    let supported: Vec<_> = supported.iter().map(AsRef::as_ref).collect();
    match meta.get(VERSION).as_str() {
        None if !has_field && !needs_fields => None,
        None => Some(missing(id, VERSION)),
        Some(requested) if !supported.contains(&requested) => {
            let error = Rpc::error(id, UNSUPPORTED_VERSION, "unsupported protocol version");
            Some(error.with(
                &["error", "data"],
                json!({ "supported": supported, "requested": requested }),
            ))
        }
        Some(_) => (!meta.text(CAPABILITIES).starts_with('{')).then(|| missing(id, CAPABILITIES)),
    }
}

/// Returns the error for a request that lacks this field of `_meta`.
pub fn missing(id: &Value, key: &str) -> Rpc {
    Rpc::error(
        id,
        INVALID_PARAMS,
        &format!("`_meta` lacks a valid `{key}`"),
    )
}

/// Adds the fields that the result of a stateless request must have.
pub fn upgrade(response: Rpc, method: &str) -> Rpc {
    response.change_result(|result| {
        if method.ends_with("/list") || [DISCOVER, "resources/read"].contains(&method) {
            result.set("ttlMs", 0);
            result.set("cacheScope", "private");
        }
        result.set("resultType", "complete");
    })
}

/// Returns the host's revision if it exists and is not newer than the server's, or else the server's.
pub fn negotiate(initialize: &Rpc, of_server: &str) -> String {
    let of_host = initialize.get(&["params", "protocolVersion"]);
    let known = WITH_HANDSHAKE.into_iter().find(|known| of_host == *known);
    known.unwrap_or(of_server).min(of_server).to_owned()
}

/// Returns the list whose change a notification reports.
pub fn changed_list(notification: &Rpc) -> Option<&str> {
    let method = notification.method.as_deref()?;
    let list = method
        .strip_prefix("notifications/")?
        .strip_suffix("/list_changed")?;
    LISTS.contains(&list).then_some(list)
}

pub fn list_changed(list: &str) -> Rpc {
    Rpc::notification(&format!("notifications/{list}/list_changed"), json!({}))
}

pub fn updated(uri: &Value) -> Rpc {
    Rpc::notification(UPDATED, json!({ "uri": uri }))
}

/// An open `subscriptions/listen`, with the filter that the host was promised.
#[derive(Debug)]
pub struct Listen {
    pub id: Value,
    pub filter: Value,
}

impl Listen {
    /// Keeps the parts of a filter that a server with these capabilities can serve.
    pub fn accept(id: Value, wanted: &Value, capabilities: &Value) -> Self {
        let lists = LISTS.map(|list| {
            (
                format!("{list}ListChanged"),
                &capabilities[list]["listChanged"],
            )
        });
        let uris = (URIS.to_owned(), &capabilities["resources"]["subscribe"]);
        let offered = lists
            .into_iter()
            .chain([uris])
            .filter(|(_, is_offered)| **is_offered == true);
        let filter =
            offered.filter_map(|(key, _)| wanted.get(&key).map(|value| (key, value.clone())));
        Self {
            id,
            filter: filter.collect(),
        }
    }

    pub fn acknowledgement(&self) -> Rpc {
        self.stamp(Rpc::notification(
            ACKNOWLEDGED,
            json!({ "notifications": self.filter }),
        ))
    }

    pub fn has_list(&self, list: &str) -> bool {
        self.filter[format!("{list}ListChanged")] == true
    }

    pub fn uris(&self) -> impl Iterator<Item = &Value> {
        self.filter[URIS].as_array().into_iter().flatten()
    }

    /// Marks a notification as one of this subscription.
    pub fn stamp(&self, notification: Rpc) -> Rpc {
        notification.with(&["params", "_meta"], json!({ SUBSCRIPTION: self.id }))
    }
}
