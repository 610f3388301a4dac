use std::ops::Range;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use serde_json::{Value, json};

use super::format::{ListRange, flag, format_time};
use crate::common::caller::Caller;
use crate::gateway::{ConnectionRecord, Subscription, subscriptions};
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::state::HttpState;

#[derive(Debug, Deserialize)]
pub(super) struct SubszQuery {
    #[serde(flatten)]
    range: ListRange,
    #[serde(default, deserialize_with = "flag")]
    subs: bool,
}

/// Reports the subscriptions of clients.
pub(super) async fn subsz(
    _: Caller,
    State(state): State<HttpState>,
    Query(query): Query<SubszQuery>,
) -> Result<Json<Value>, Error> {
    let mut answer = summary(&state);
    if query.subs {
        let range = query.range.bounded();
        let asked = subscriptions(parts(&state, range)).await;
        answer["total"] = answer["num_subscriptions"].clone();
        answer["offset"] = range.offset.into();
        answer["limit"] = range.limit.into();
        let list = asked.iter().flat_map(|(record, of_client)| {
            of_client.iter().map(|one| {
                let mut subscription = describe_subscription(record.id, one);
                subscription["account"] = record.scope().into();
                subscription
            })
        });
        answer["subscriptions_list"] = list.collect();
    }
    Ok(Json(answer))
}

fn summary(state: &HttpState) -> Value {
    let subscriptions = state.clients.totals().subscriptions;
    let recipients = state.node.stats().broadcast_recipients;
    let broadcasts: u64 = recipients.buckets.iter().map(|(_, count)| count).sum();
    let fanout = recipients.sum / (broadcasts.max(1) as f64);
    json!({
        "server_id": state.id(),
        "now": format_time(state.node.unix_time()),
        "num_subscriptions": subscriptions,
        "num_cache": 0,
        "num_inserts": 0,
        "num_removes": 0,
        "num_matches": broadcasts,
        "cache_hit_rate": 0.0,
        "max_fanout": 0,
        "avg_fanout": fanout,
    })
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
pub(super) fn describe_subscription(client: u64, subscription: &Subscription) -> Value {
    let mut description = json!({
        "subject": subscription.pattern.as_str(),
        "sid": subscription.sid,
        "msgs": subscription.delivered,
        "cid": client,
    });
    if let Some(queue) = &subscription.queue {
        description["qgroup"] = queue.as_str().into();
    }
    if let Some(max) = subscription.max {
        description["max"] = max.into();
    }
    description
}
