use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use schemars::JsonSchema;
use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer, Serialize};
use tidings::{Pattern, Scope};

use super::format::{ListRange, flag, format_duration, format_time, number};
use super::subsz::{NatsSubscription, describe_subscription};
use crate::callers::caller::Caller;
use crate::gateway::{Clients, ConnectionSnapshot, Subscription, subscriptions};
use crate::http::error::Error;
use crate::http::extract::Query;
use crate::http::route_table::RouteTable;
use crate::http::state::HttpState;
use crate::interface::route::Route;

#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ConnzQuery {
    /// The sort key. `stop` and `reason` require `state=closed`.
    #[schemars(extend("default" = "cid"))]
    sort: Sort,
    #[serde(flatten)]
    range: ListRange,
    /// The connections to list. `any` and `all` mean the same.
    #[schemars(extend("default" = "open"))]
    state: Which,
    /// With `true`, lists up to 1,024 subjects of each connection. With `detail`, also says how many
    /// messages each subscription has received.
    #[schemars(with = "String")]
    subs: Listed,
    /// Lists only the connection with this ID.
    #[serde(deserialize_with = "one")]
    cid: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct Connz {
    /// The node's name and incarnation.
    server_id: String,
    #[schemars(extend("format" = "date-time"))]
    now: String,
    /// Connections in this answer.
    num_connections: usize,
    /// Connections that match the query.
    total: usize,
    offset: usize,
    limit: usize,
    connections: Vec<NatsConnection>,
}

/// A connection under the field names of the NATS server.
#[serde_with::skip_serializing_none]
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct NatsConnection {
    cid: u64,
    kind: &'static str,
    r#type: &'static str,
    ip: String,
    port: u16,
    start: String,
    last_activity: String,
    stop: Option<String>,
    reason: Option<&'static str>,
    rtt: Option<String>,
    uptime: String,
    idle: String,
    pending_bytes: usize,
    in_msgs: u64,
    out_msgs: u64,
    in_bytes: u64,
    out_bytes: u64,
    subscriptions: usize,
    name: Option<Box<str>>,
    lang: Option<Box<str>>,
    version: Option<Box<str>>,
    /// The client's scope.
    account: Option<Scope>,
    subscriptions_list: Option<Vec<Pattern>>,
    subscriptions_list_detail: Option<Vec<NatsSubscription>>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "GET /connz",
        "monitoring",
        "getConnz",
        "List the connections of NATS clients",
    )
    .lenient()
    .query::<ConnzQuery>()
    .answers(200, "The connections.")
    .json::<Connz>();
    table.add(route, connz);
}

fn one<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    number(deserializer).map(Some)
}

/// The level of detail for the subscriptions of each connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Listed {
    #[default]
    Nothing,
    Subjects,
    Details,
}

impl<'de> Deserialize<'de> for Listed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text.eq_ignore_ascii_case("detail") {
            return Ok(Self::Details);
        }
        Ok(match flag(text.into_deserializer())? {
            true => Self::Subjects,
            false => Self::Nothing,
        })
    }
}

/// The sort key of connections. Unless stated otherwise, the highest value comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Sort {
    /// In the order in which they connected.
    #[default]
    Cid,
    /// Like `Cid`.
    Start,
    Subs,
    Pending,
    MsgsTo,
    MsgsFrom,
    BytesTo,
    BytesFrom,
    /// The most recently active first.
    Last,
    /// The longest inactive first.
    Idle,
    Uptime,
    /// In the order in which they disconnected.
    Stop,
    Reason,
    Rtt,
}

impl Sort {
    fn compare(self, a: &ConnectionSnapshot, b: &ConnectionSnapshot) -> Ordering {
        match self {
            Self::Cid | Self::Start => Ordering::Equal,
            Self::Subs => b.subscriptions.cmp(&a.subscriptions),
            Self::Pending => b.pending_bytes.cmp(&a.pending_bytes),
            Self::MsgsTo => b.counts.out_msgs.cmp(&a.counts.out_msgs),
            Self::MsgsFrom => b.counts.in_msgs.cmp(&a.counts.in_msgs),
            Self::BytesTo => b.counts.out_bytes.cmp(&a.counts.out_bytes),
            Self::BytesFrom => b.counts.in_bytes.cmp(&a.counts.in_bytes),
            Self::Rtt => b.round_trip.cmp(&a.round_trip),
            Self::Last => b.active.cmp(&a.active),
            Self::Idle => a.active.cmp(&b.active),
            Self::Uptime => a.started.cmp(&b.started),
            Self::Stop => a.stopped.cmp(&b.stopped),
            Self::Reason => a.reason.cmp(&b.reason),
        }
    }
}

/// Which connections to list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline, extend("enum" = ["open", "closed", "any", "all"]))]
enum Which {
    #[default]
    Open,
    Closed,
    #[serde(alias = "all")]
    Any,
}

/// Lists the connections of clients.
async fn connz(
    _: Caller,
    State(state): State<HttpState>,
    Query(query): Query<ConnzQuery>,
) -> Result<Json<Connz>, Error> {
    let is_of_gone = matches!(query.sort, Sort::Stop | Sort::Reason);
    if is_of_gone && query.state != Which::Closed {
        return Err(Error::bad_request(
            "sort by stop or reason only with state=closed",
        ));
    }
    let (builder, range) = (state.builder.clone(), query.range.bounded());
    let clients = state.clients.clone();
    let select = move || {
        let all = sorted(&clients, &query);
        (all.len(), range.of(all))
    };
    let (total, page) = builder.build(select).await?;
    let subscriptions = match query.subs {
        Listed::Nothing => BTreeMap::new(),
        Listed::Subjects | Listed::Details => subscriptions_of(&page, &state.clients).await,
    };
    let answer = move || {
        let now = state.node.unix_time();
        let connections = page.into_iter().map(|snapshot| {
            let id = snapshot.id;
            let mut connection = describe(snapshot, now);
            if let Some(list) = subscriptions.get(&id).map(|list| list.iter()) {
                if query.subs == Listed::Details {
                    let details = list.map(|one| describe_subscription(id, one));
                    connection.subscriptions_list_detail = Some(details.collect());
                } else {
                    let subjects = list.map(|one| one.pattern.clone());
                    connection.subscriptions_list = Some(subjects.collect());
                }
            }
            connection
        });
        Json(Connz {
            server_id: state.id(),
            now: format_time(now),
            num_connections: connections.len(),
            total,
            offset: range.offset,
            limit: range.limit,
            connections: connections.collect(),
        })
    };
    Ok(builder.build(answer).await?)
}

/// Returns the subscriptions of those clients on a page that have any.
async fn subscriptions_of(
    page: &[ConnectionSnapshot],
    clients: &Clients,
) -> BTreeMap<u64, Vec<Subscription>> {
    let ids: BTreeSet<_> = page.iter().map(|snapshot| snapshot.id).collect();
    let open = clients.open().into_iter();
    let open = open.filter(|record| ids.contains(&record.id));
    let parts = open.map(|record| (record, 0..SUBSCRIPTIONS_MAX));
    let all = subscriptions(parts.collect()).await.into_iter();
    let all = all.filter(|(_, list)| !list.is_empty());
    all.map(|(record, list)| (record.id, list)).collect()
}

/// Returns the connections that the query asks for, in its order.
fn sorted(clients: &Clients, query: &ConnzQuery) -> Vec<ConnectionSnapshot> {
    let mut all: Vec<ConnectionSnapshot> = Vec::new();
    if query.state != Which::Closed {
        all.extend(clients.open().iter().map(|record| record.snapshot()));
    }
    if query.state != Which::Open {
        all.extend(clients.gone());
    }
    all.retain(|snapshot| query.cid.is_none_or(|cid| snapshot.id == cid));
    all.sort_unstable_by(|a, b| query.sort.compare(a, b).then(a.id.cmp(&b.id)));
    all
}

fn describe(snapshot: ConnectionSnapshot, now: Duration) -> NatsConnection {
    let end = snapshot.stopped.unwrap_or(now);
    NatsConnection {
        cid: snapshot.id,
        kind: "Client",
        r#type: "nats",
        ip: snapshot.peer.ip().to_canonical().to_string(),
        port: snapshot.peer.port(),
        start: format_time(snapshot.started),
        last_activity: format_time(snapshot.active),
        stop: snapshot.stopped.map(format_time),
        reason: snapshot.reason,
        rtt: snapshot
            .round_trip
            .map(|time| format!("{}µs", time.as_micros())),
        uptime: format_duration(end.saturating_sub(snapshot.started)),
        idle: format_duration(end.saturating_sub(snapshot.active)),
        pending_bytes: snapshot.pending_bytes,
        in_msgs: snapshot.counts.in_msgs,
        out_msgs: snapshot.counts.out_msgs,
        in_bytes: snapshot.counts.in_bytes,
        out_bytes: snapshot.counts.out_bytes,
        subscriptions: snapshot.subscriptions,
        name: snapshot.name,
        lang: snapshot.lang,
        version: snapshot.version,
        account: snapshot.scope,
        subscriptions_list: None,
        subscriptions_list_detail: None,
    }
}

/// The maximum number of listed subscriptions of one connection.
const SUBSCRIPTIONS_MAX: usize = 1_024;
