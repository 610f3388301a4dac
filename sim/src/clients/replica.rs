//! Replicas of an MCP server on hosts, each with a client that listens at it.

use std::time::Duration;

use tidings::Node;
use tidings::config::Time;
use tidings::view::Event;
use tidings_mcp::{Change, Notifier, NotifierOptions, ServerName, Uri};
use tokio::time::sleep;

use crate::journal::{Journal, TraceEvent};
use crate::name;
use crate::plan::RESOURCES;

/// Makes the host a replica, with a client that listens for all resources until the node leaves.
pub(crate) async fn listen(node: Node, host: usize, journal: Journal) {
    let mut options = NotifierOptions::default();
    options.scope = name::replica_scope();
    options.everywhere_within = Time::of_ms::<5_000>();
    // Not every node knew the subscription in time, so there is no replica.
    let Ok(notifier) = Notifier::start_with(&node, server(), options).await else {
        return;
    };
    let promise = notifier.promise();
    let listener = journal.truth(|truth| truth.listeners);
    journal.record(TraceEvent::Listening { listener, host });
    sleep(ACKNOWLEDGING).await;
    let Ok(mut listening) = notifier.listener((0..RESOURCES).map(change), Some(promise)) else {
        return journal.record_violation(format!("changes: host {host} refuses a listener"));
    };
    while let Some(notified) = listening.next().await {
        let resource = (0..RESOURCES).find(|resource| change(*resource) == notified);
        match resource {
            Some(resource) => journal.record(TraceEvent::Told { listener, resource }),
            None => journal.record_violation(format!(
                "changes: listener {listener} was told of {notified:?}"
            )),
        }
    }
    // The node is leaving.
    journal.record(TraceEvent::ListeningEnded { listener });
}

/// Returns whether an event is about the memberships
/// of replicas, which the ground truth leaves out.
pub(crate) fn is_of_replicas(event: &Event) -> bool {
    matches!(event, Event::Joined { scope, .. } | Event::Updated { scope, .. } | Event::Left { scope, .. } if *scope == name::replica_scope())
}

pub(crate) fn server() -> ServerName {
    "weather".parse().expect("it is the name of a server")
}

pub(crate) fn change(resource: u32) -> Change {
    let uri = Uri::parse(&format!("r:{resource}"));
    Change::Resource(uri.expect("it is short"))
}

/// The time between a client's acknowledgement and the moment when it begins to listen.
const ACKNOWLEDGING: Duration = Duration::from_millis(50);
