//! Keeps a host's `subscriptions/listen` open while the node restarts.

use std::cell::Cell;
use std::time::Duration;

use serde_json::{Value, json};
use tidings_servers::sharing::revision::ACKNOWLEDGED;
use tokio::time::timeout;

use super::agent::Agent;

/// Passes the request on to each node to which the agent attaches, and returns the final response.
pub(super) async fn listen(
    agent: &Agent,
    request: &Value,
    send: impl Fn(&Value) -> anyhow::Result<()>,
) -> anyhow::Result<Value> {
    let is_acknowledged = Cell::new(false);
    let notify = |message: &Value| {
        if message["method"] == ACKNOWLEDGED && is_acknowledged.replace(true) {
            return updates(&message["params"]).try_for_each(|update| send(&update));
        }
        send(message)
    };
    loop {
        let detached = agent.connection().await;
        let ended = agent.call(request, None, &notify).await;
        let is_refused = ended
            .as_ref()
            .is_ok_and(|response| response.get("error").is_some());
        if is_refused || timeout(DETACH_MAX, detached).await.is_err() {
            return ended;
        }
    }
}

/// Reports every resource of a repeated acknowledgement as changed, because MCP cannot report a gap.
fn updates(acknowledged: &Value) -> impl Iterator<Item = Value> {
    let uris = acknowledged["notifications"]["resourceSubscriptions"].as_array();
    uris.into_iter().flatten().map(move |uri| {
        let params = json!({ "_meta": acknowledged["_meta"], "uri": uri });
        json!({ "jsonrpc": "2.0", "method": "notifications/resources/updated", "params": params })
    })
}

/// If the agent is still attached this long after a subscription has ended, the node has ended it on purpose.
const DETACH_MAX: Duration = Duration::from_secs(5);
