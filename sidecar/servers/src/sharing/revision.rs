//! What revision 2026-07-28 does differently from the revisions with a handshake.

use serde_json::{Value, json};

use super::rpc::Rpc;

pub const LISTEN: &str = "subscriptions/listen";
pub const DISCOVER: &str = "server/discover";
pub const ACKNOWLEDGED: &str = "notifications/subscriptions/acknowledged";
pub const UPDATED: &str = "notifications/resources/updated";
pub const FILTER: &[&str] = &["params", "notifications"];
pub const SUBSCRIPTION: &str = "io.modelcontextprotocol/subscriptionId";
pub const CAPABILITIES: &str = "io.modelcontextprotocol/clientCapabilities";
const VERSION: &str = "io.modelcontextprotocol/protocolVersion";
/// The last revision that has `initialize`.
pub const LAST_WITH_HANDSHAKE: &str = "2025-11-25";
/// The capabilities that have a list which can change.
pub const LISTS: [&str; 3] = ["tools", "prompts", "resources"];

/// Whether the request is of revision 2026-07-28 or later.
pub fn is_stateless(request: &Rpc) -> bool {
    request.raw(&["params", "_meta", VERSION]).is_some()
}

/// Removes the fields that a server refuses after a handshake.
pub fn downgrade(request: Rpc) -> Rpc {
    let keys = [VERSION, CAPABILITIES, "io.modelcontextprotocol/clientInfo"];
    keys.iter().fold(request, |request, key| {
        request.without(&["params", "_meta", key])
    })
}

/// Adds the fields that the result of a stateless request must have.
pub fn upgrade(mut response: Rpc, method: &str) -> Rpc {
    if method.ends_with("/list") || [DISCOVER, "resources/read"].contains(&method) {
        response = response
            .with(&["result", "ttlMs"], 0)
            .with(&["result", "cacheScope"], "private");
    }
    response.with(&["result", "resultType"], "complete")
}

/// Names the server of the handshake in a result, as a stateless server does.
pub fn sign(mut response: Rpc, handshake: &Rpc) -> Rpc {
    if response.raw(&["result", "_meta"]).is_none() {
        response = response.with(&["result", "_meta"], json!({}));
    }
    let path = &["result", "_meta", "io.modelcontextprotocol/serverInfo"];
    response.with(path, handshake.get(&["result", "serverInfo"]))
}

/// Turns a response to `initialize` into one to `server/discover`.
pub fn discovery(handshake: &Rpc) -> Rpc {
    sign(upgrade(handshake.clone(), DISCOVER), handshake)
        .without(&["result", "protocolVersion"])
        .without(&["result", "serverInfo"])
        .with(&["result", "supportedVersions"], ["2026-07-28"])
}

/// Returns the older one of the host's revision and the server's.
pub fn negotiate(initialize: &Rpc, of_server: &str) -> String {
    let of_host = initialize.get(&["params", "protocolVersion"]);
    of_host
        .as_str()
        .unwrap_or(of_server)
        .min(of_server)
        .to_owned()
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
        let uris = (
            "resourceSubscriptions".to_owned(),
            &capabilities["resources"]["subscribe"],
        );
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
        self.filter["resourceSubscriptions"]
            .as_array()
            .into_iter()
            .flatten()
    }

    /// Marks a notification as one of this subscription.
    pub fn stamp(&self, notification: Rpc) -> Rpc {
        notification.with(&["params", "_meta"], json!({ SUBSCRIPTION: self.id }))
    }
}
