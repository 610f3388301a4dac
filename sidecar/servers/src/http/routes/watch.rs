//! Changes in the cluster as server-sent events.

use axum::extract::State;
use axum::response::Response;
use axum::response::sse::Event;
use futures::StreamExt;
use futures::stream::{iter, unfold};
use schemars::JsonSchema;
use serde::Deserialize;
use tidings::access::Denied;
use tidings::view::WatchFilter;
use tidings::{Pattern, Scope};
use tokio::time::Instant;

use super::events::{self, HEARTBEAT};
use crate::api::WatchAnswer;
use crate::callers::caller::Caller;
use crate::callers::watch_feed::WatchFeed;
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::{ErrorBody, Route};

#[derive(Debug, Deserialize, JsonSchema)]
struct WatchQuery {
    /// Watches the members of this topic or pattern only, in `scope` or else in the caller's own scope.
    topic: Option<Pattern>,
    /// Limits the answer to one scope. Without it, a caller that may see everything gets all scopes, and
    /// any other caller gets its own.
    scope: Option<Scope>,
    /// Watches nodes only. Cannot be combined with `topic` or `scope`.
    #[serde(default)]
    nodes: bool,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /v1/watch",
        "cluster",
        "watch",
        "Watch nodes and members change",
    )
    .describe(
        "The node queues nothing for a watcher. A slow caller gets the net difference since \
         the last events that it read.",
    )
    .query::<WatchQuery>()
    .answers(
        200,
        "One or more `snapshot` events, then one event for each change. The field `event` \
         repeats the event's name. Events have no IDs: a new connection begins with a new \
         snapshot.",
    )
    .event::<WatchAnswer>("snapshot")
    .event::<WatchAnswer>("joined")
    .event::<WatchAnswer>("updated")
    .event::<WatchAnswer>("left")
    .event::<WatchAnswer>("node-up")
    .event::<WatchAnswer>("node-down")
    .event::<WatchAnswer>("gap")
    .event::<ErrorBody>("busy");
    table.add(route, watch);
}

/// Nothing is queued: the next changes are computed once the caller has taken the last ones.
async fn watch(
    State(state): State<HttpState>,
    caller: Caller,
    Query(query): Query<WatchQuery>,
) -> Result<Response, Error> {
    if query.nodes && (query.topic.is_some() || query.scope.is_some()) {
        let problem = "nodes: cannot be combined with a topic or a scope";
        return Err(Error::bad_request(problem));
    }
    let watched = match query.topic {
        _ if query.nodes => WatchFilter::Nodes,
        Some(topic) => {
            WatchFilter::Topic(query.scope.unwrap_or_else(|| caller.home.clone()), topic)
        }
        None => match caller.readable_scopes(query.scope)? {
            Some(scope) => WatchFilter::Scope(scope),
            None => WatchFilter::Everything,
        },
    };
    check_view(&caller, &watched)?;
    let place = caller.long_request_slot()?;
    let feed = WatchFeed::new(&state.node, watched.clone(), state.builder).seen_by(&caller.access);
    let events = unfold(
        (feed, caller, watched),
        async |(mut feed, caller, watched)| {
            let events = next(&mut feed, &caller, &watched).await?;
            Some((iter(events), (feed, caller, watched)))
        },
    );
    Ok(events::response(events.flatten(), place))
}

fn check_view(caller: &Caller, watched: &WatchFilter) -> Result<(), Denied> {
    match watched {
        WatchFilter::Topic(scope, topic) => caller
            .scope_of_members(Some(scope.clone()), topic)
            .map(drop),
        WatchFilter::Scope(scope) => caller.check_view(Some(scope)),
        WatchFilter::Nodes => caller.check_view(Some(&caller.home)),
        _ => caller.check_view(None),
    }
}

/// Returns the next events. Returns `None` when the node leaves, or when the caller may no longer see them.
async fn next(feed: &mut WatchFeed, caller: &Caller, watched: &WatchFilter) -> Option<Vec<Event>> {
    let next = feed.next(Instant::now() + HEARTBEAT);
    let answers = caller.node.leaving().run_until_cancelled(next).await??;
    check_view(caller, watched).ok()?;
    if answers.is_empty() {
        return Some(vec![Event::DEFAULT_KEEP_ALIVE]);
    }
    let event = |answer: &WatchAnswer| Event::default().event(answer.name()).json_data(answer).ok();
    answers.iter().map(event).collect()
}
