use std::ops::Range;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use tidings::{Pattern, QueueGroup};

use super::format::{ListRange, flag, format_time};
use crate::callers::caller::Caller;
use crate::gateway::{ConnectionRecord, Subscription, subscriptions};
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::Route;

#[derive(Debug, Deserialize, JsonSchema)]
struct SubszQuery {
    #[serde(flatten)]
    range: ListRange,
    /// Whether to list the subscriptions.
    #[serde(default, deserialize_with = "flag")]
    subs: bool,
}

/// Statistics under the field names of the NATS server.
#[skip_serializing_none]
#[derive(Default, Serialize, JsonSchema)]
struct Subsz {
    /// The node's name and incarnation.
    server_id: String,
    #[schemars(extend("format" = "date-time"))]
    now: String,
    num_subscriptions: usize,
    num_cache: u64,
    num_inserts: u64,
    num_removes: u64,
    num_matches: u64,
    cache_hit_rate: f64,
    max_fanout: u64,
    avg_fanout: f64,
    total: Option<usize>,
    offset: Option<usize>,
    limit: Option<usize>,
    subscriptions_list: Option<Vec<NatsSubscription>>,
}

/// A subscription of a NATS client.
#[skip_serializing_none]
#[derive(Serialize, JsonSchema)]
pub(super) struct NatsSubscription {
    subject: Pattern,
    sid: Box<str>,
    cid: u64,
    /// Messages delivered to it.
    msgs: u64,
    qgroup: Option<QueueGroup>,
    /// The number of messages after which it ends.
    max: Option<u64>,
    /// The client's scope.
    account: Option<String>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /subsz",
        "monitoring",
        "getSubsz",
        "List the subscriptions of NATS clients",
    )
    .lenient()
    .query::<SubszQuery>()
    .answers(
        200,
        "The number of subscriptions, and optionally their list.",
    )
    .json::<Subsz>();
    let alias = Route {
        path: "/subscriptionsz",
        id: "getSubscriptionsz",
        summary: "Another name for /subsz",
        ..route.clone()
    };
    table.add(route, subsz);
    table.add(alias, subsz);
}

/// Reports the subscriptions of clients.
async fn subsz(
    _: Caller,
    State(state): State<HttpState>,
    Query(query): Query<SubszQuery>,
) -> Result<Json<Subsz>, Error> {
    let mut answer = summary(&state);
    if query.subs {
        let range = query.range.bounded();
        let asked = subscriptions(parts(&state, range)).await;
        answer.total = Some(answer.num_subscriptions);
        answer.offset = Some(range.offset);
        answer.limit = Some(range.limit);
        let list = asked.iter().flat_map(|(record, of_client)| {
            of_client.iter().map(|one| {
                let mut subscription = describe_subscription(record.id, one);
                subscription.account = record.scope().map(str::to_owned);
                subscription
            })
        });
        answer.subscriptions_list = Some(list.collect());
    }
    Ok(Json(answer))
}

fn summary(state: &HttpState) -> Subsz {
    let subscriptions = state.clients.totals().subscriptions;
    let recipients = state.node.stats().broadcast_recipients;
    let broadcasts: u64 = recipients.buckets.iter().map(|(_, count)| count).sum();
    let fanout = recipients.sum / (broadcasts.max(1) as f64);
    Subsz {
        server_id: state.id(),
        now: format_time(state.node.unix_time()),
        num_subscriptions: subscriptions,
        num_matches: broadcasts,
        avg_fanout: fanout,
        ..Subsz::default()
    }
}

/// Returns the part of each client's subscriptions that is in this part of the whole list.
fn parts(state: &HttpState, range: ListRange) -> Vec<(Arc<ConnectionRecord>, Range<usize>)> {
    let (mut skip, mut left) = (range.offset, range.limit);
    let mut parts = Vec::new();
    for record in state.clients.open() {
        let count = record.subscriptions();
        let part = skip..count.min(skip.saturating_add(left));
        skip = skip.saturating_sub(count);
        if !part.is_empty() {
            left -= part.len();
            parts.push((record, part));
        }
    }
    parts
}

/// Describes a subscription of the client with this id.
pub(super) fn describe_subscription(client: u64, subscription: &Subscription) -> NatsSubscription {
    NatsSubscription {
        subject: subscription.pattern.clone(),
        sid: subscription.sid.clone(),
        cid: client,
        msgs: subscription.delivered,
        qgroup: subscription.queue.clone(),
        max: subscription.max,
        account: None,
    }
}
