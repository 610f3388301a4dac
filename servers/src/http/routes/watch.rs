//! Changes in the cluster as server-sent events.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::Response;
use axum::response::sse::Event;
use futures::StreamExt;
use futures::stream::{iter, unfold};
use serde::Deserialize;
use tidings::view::WatchFilter;
use tidings::{Pattern, Scope};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::events::{self, HEARTBEAT};
use crate::api::WatchAnswer;
use crate::common::caller::Caller;
use crate::common::watch_feed::WatchFeed;
use crate::http::error::Error;
use crate::http::state::HttpState;

#[derive(Debug, Deserialize)]
pub(super) struct WatchQuery {
    topic: Option<Pattern>,
    scope: Option<Scope>,
    #[serde(default)]
    nodes: bool,
}

pub(super) async fn watch(
    State(state): State<HttpState>,
    caller: Caller,
    query: Result<Query<WatchQuery>, QueryRejection>,
) -> Result<Response, Error> {
    let Query(query) = query?;
    if query.nodes && (query.topic.is_some() || query.scope.is_some()) {
        let problem = "nodes: cannot be combined with a topic or a scope";
        return Err(Error::bad_request(problem));
    }
    let (watched, scope) = match query.topic {
        _ if query.nodes => (WatchFilter::Nodes, Some(caller.readable_scope(None)?)),
        Some(topic) => {
            let scope = caller.readable_scope(query.scope)?;
            (WatchFilter::Topic(scope.clone(), topic), Some(scope))
        }
        None => match caller.readable_scopes(query.scope)? {
            Some(scope) => (WatchFilter::Scope(scope.clone()), Some(scope)),
            None => (WatchFilter::Everything, None),
        },
    };
    let place = state.watchers.acquire()?;
    let watcher = WatchEvents {
        caller,
        scope,
        watching: WatchFeed::new(&state.node, watched, state.builder),
        _place: place,
    };
    let events = unfold(watcher, async |mut watcher| {
        Some((watcher.next().await?, watcher))
    });
    Ok(events::response(events.flat_map(iter)))
}

/// The events for one caller.
///
/// Nothing is queued: the next changes are computed once the caller has taken the last ones. Half
/// of the connections may watch or wait. One more gets status 503.
struct WatchEvents {
    caller: Caller,
    /// The scope that the caller has to be allowed to see. `None` stands for all scopes.
    scope: Option<Scope>,
    watching: WatchFeed,
    _place: OwnedSemaphorePermit,
}

impl WatchEvents {
    /// Returns the next events. Returns `None` when the node
    /// leaves or the caller may no longer see what it watches.
    async fn next(&mut self) -> Option<Vec<Event>> {
        let leaving = self.caller.node.leaving().clone();
        let next = self.watching.next(Instant::now() + HEARTBEAT);
        let answers = leaving.run_until_cancelled(next).await??;
        self.caller.check_view(self.scope.as_ref()).ok()?;
        if answers.is_empty() {
            return Some(vec![Event::DEFAULT_KEEP_ALIVE]);
        }
        let event = |answer: &WatchAnswer| {
            let data = serde_json::to_string(answer).expect("names and numbers always serialise");
            Event::default().event(answer.name()).data(data)
        };
        Some(answers.iter().map(event).collect())
    }
}
