//! Changes in the cluster as server-sent events.

use axum::extract::State;
use axum::response::Response;
use axum::response::sse::Event;
use futures::StreamExt;
use futures::stream::{iter, unfold};
use serde::Deserialize;
use tidings::view::WatchFilter;
use tidings::{Pattern, Scope};
use tokio::time::Instant;

use super::events::{self, HEARTBEAT};
use crate::api::WatchAnswer;
use crate::common::caller::Caller;
use crate::common::watch_feed::WatchFeed;
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::state::HttpState;

#[derive(Debug, Deserialize)]
pub(super) struct WatchQuery {
    topic: Option<Pattern>,
    scope: Option<Scope>,
    #[serde(default)]
    nodes: bool,
}

/// Nothing is queued: the next changes are computed once the caller has taken the last ones.
pub(super) async fn watch(
    State(state): State<HttpState>,
    caller: Caller,
    Query(query): Query<WatchQuery>,
) -> Result<Response, Error> {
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
    let place = state.watchers.acquire(&caller.access)?;
    let feed = WatchFeed::new(&state.node, watched, state.builder);
    let events = unfold((feed, caller, scope), async |(mut feed, caller, scope)| {
        let events = next(&mut feed, &caller, scope.as_ref()).await?;
        Some((iter(events), (feed, caller, scope)))
    });
    Ok(events::response(events.flatten(), place))
}

/// Returns the next events. Returns `None` when the node leaves, or when the caller may no longer see
/// the scope. No scope stands for all scopes.
async fn next(feed: &mut WatchFeed, caller: &Caller, scope: Option<&Scope>) -> Option<Vec<Event>> {
    let next = feed.next(Instant::now() + HEARTBEAT);
    let answers = caller.node.leaving().run_until_cancelled(next).await??;
    caller.check_view(scope).ok()?;
    if answers.is_empty() {
        return Some(vec![Event::DEFAULT_KEEP_ALIVE]);
    }
    let event = |answer: &WatchAnswer| Event::default().event(answer.name()).json_data(answer).ok();
    answers.iter().map(event).collect()
}
