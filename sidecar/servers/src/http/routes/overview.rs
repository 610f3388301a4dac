//! The overview of the cluster as server-sent events, cut down to what the caller may see.

use axum::extract::State;
use axum::response::Response;
use axum::response::sse::Event;
use futures::stream::unfold;
use tidings::access::Visibility;
use tidings::{Pattern, Scope};
use tokio::sync::watch;

use super::events;
use super::topic::ScopeQuery;
use crate::api::OverviewAnswer;
use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::overview::Latest;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::{ErrorBody, Route};

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /v1/overview",
        "cluster",
        "followOverview",
        "Follow nodes, links and the busiest topics",
    )
    .describe(
        "Serves the data of the dashboard and of `tidings top`. A slow caller skips events. \
         The scope selects only the topics. A caller that may see everything and names no \
         scope gets all scopes.",
    )
    .query::<ScopeQuery>()
    .answers(200, "One `overview` event every second.")
    .event::<OverviewAnswer>("overview")
    .event::<ErrorBody>("busy");
    table.add(route, follow);
}

async fn follow(
    State(state): State<HttpState>,
    caller: Caller,
    Query(ScopeQuery { scope }): Query<ScopeQuery>,
) -> Result<Response, Error> {
    let scope = caller.readable_scopes(scope)?;
    let place = caller.long_request_slot()?;
    let viewer = Viewer {
        scope,
        latest: state.overviews.watch(),
        caller,
    };
    let events = unfold(viewer, async |mut viewer| {
        Some((viewer.next().await?, viewer))
    });
    Ok(events::response(events, place))
}

struct Viewer {
    caller: Caller,
    /// The scope whose topics the caller gets. `None` stands for all scopes.
    scope: Option<Scope>,
    latest: watch::Receiver<Latest>,
}

impl Viewer {
    /// Returns the next event; none when the node leaves or the caller has lost its permission.
    async fn next(&mut self) -> Option<Event> {
        let leaving = self.caller.node.leaving();
        let overview = loop {
            let changed = leaving.run_until_cancelled(self.latest.changed());
            changed.await?.ok()?;
            if let Some(overview) = self.latest.borrow_and_update().clone() {
                break overview;
            }
        };
        self.caller.check_view(self.scope.as_ref()).ok()?;
        let (caller, scope) = (self.caller.clone(), self.scope.clone());
        let build = move || serde_json::to_string(&visible(&overview, &caller, scope.as_ref()));
        let building = self.caller.long_answers.build_when_free(build);
        let data = building.await.ok()?.ok()?;
        Some(Event::default().event("overview").data(data))
    }
}

/// A caller that may not read metrics gets what `/v1/nodes` shows of nodes and links, and the rates
/// of the topics that `/v1/topics` lists for it.
fn visible(all: &OverviewAnswer, caller: &Caller, scope: Option<&Scope>) -> OverviewAnswer {
    let mut overview = all.clone();
    overview.identity = caller.identity();
    let topics = &mut overview.topics;
    topics.retain(|rate| scope.is_none_or(|scope| rate.scope == *scope));
    if caller.access.sight() != Visibility::Everything {
        let view = caller.node.view();
        topics.retain(|rate| view.topic(&rate.scope, &Pattern::from(&rate.topic)).members > 0);
        for node in &mut overview.nodes {
            node.metrics = None;
        }
        for link in &mut overview.links {
            link.sent_per_s = None;
        }
        // Their order would tell which links are busy.
        let links = &mut overview.links;
        links.sort_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
    }
    overview
}
