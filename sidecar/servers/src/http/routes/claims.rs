//! Claims over HTTP. A response of server-sent events is the claim, and further requests renew or check it.

use std::future::ready;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures::future::BoxFuture;
use futures::stream::{once, unfold};
use futures::{FutureExt, StreamExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidings::claims::{ClaimError, ClaimOptions, ClaimReason, ClaimTtl, ForcedRelease};
use tidings::config::{Count, Overflow};
use tidings::gateway::InboxItem;
use tidings::{AgentName, Inbox, Scope, SessionOptions, Topic};
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;

use super::body;
use super::events::{self, HEARTBEAT, event};
use super::messages::MissedMessagesEvent;
use crate::api::message::MessageEvent;
use crate::api::{ClaimEnd, ClaimNotice};
use crate::callers::caller::Caller;
use crate::http::claimants::ClaimGuard;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::server::Connection;
use crate::http::state::HttpState;
use crate::interface::route::Route;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ClaimQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// The time within which the holder must renew the claim, from 1 s to an hour. Without it, the claim
    /// lasts as long as the connection.
    ttl: Option<ClaimTtl>,
    /// By default, the claim needs a majority of the cluster's voters. With 1, each side of a partition may have a
    /// holder. A greater number needs the majority, and also so many live nodes.
    min_nodes: Option<Count<0, 1_024>>,
    /// Whether to wait as a standby if the claim is taken.
    #[schemars(extend("default" = true))]
    wait: Option<bool>,
    /// The claimant's name in lists of claims.
    agent: Option<AgentName>,
    /// Why you want the claim, which others see. It is cut to one line of 200 bytes.
    reason: Option<ClaimReason>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReleaseQuery {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
}

/// The caller has joined the line.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ClaimingEvent {
    /// Names this claim in `/v1/claims/{token}/renew`.
    token: String,
    /// The time for which a renewal makes the claim safe.
    ttl_ms: u64,
}

/// The state of a renewed claim.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct RenewedAnswer {
    /// Whether the caller holds the claim. Otherwise it is a standby.
    held: bool,
}

/// The events for one claimant.
struct ClaimEvents {
    claim: ClaimGuard,
    lost: BoxFuture<'static, ClaimError>,
    inbox: Inbox,
    phase: Phase,
}

/// The state of a claim, as far as its events have told it.
enum Phase {
    Standby,
    Held,
    /// The response stays open until this time, so that the caller can release the claim by closing it.
    Ended(Instant),
}

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new(
        "POST /v1/topics/{topic}/claims",
        "claims",
        "claimTopic",
        "Claim a topic",
    )
    .describe(
        "The response is the claim, and closing its connection releases it. With `ttl`, renew the \
         claim within that time from the event `held` on. A standby need not renew.",
    )
    .query::<ClaimQuery>()
    .parameter::<Topic>("topic", "The topic, percent-encoded.")
    .answers(
        200,
        "The event `claiming`, and then `held` or `refused`. The holder gets `message` and \
         `missed` events. After `lost`, stop the work and then close the connection.",
    )
    .event::<ClaimingEvent>("claiming")
    .event::<ClaimNotice>("held")
    .event::<ClaimNotice>("refused")
    .event::<ClaimNotice>("lost")
    .event::<MessageEvent>("message")
    .event::<MissedMessagesEvent>("missed")
    .answers(409, "The claim is taken, and `wait` is false.")
    .json::<ClaimEnd>();
    table.add(route, claim);

    let route = Route::new(
        "POST /v1/claims/{token}/renew",
        "claims",
        "renewClaim",
        "Renew a claim",
    )
    .describe("The request must reach the claimant's node, with the claimant's identity.")
    .parameter::<String>("token", "The token in the `claiming` event.")
    .answers(
        200,
        "A held claim is safe for a TTL from the moment at which the request was sent.",
    )
    .json::<RenewedAnswer>()
    .refuses(
        404,
        "The claim's response has ended, or the token belongs to another node or identity.",
    )
    .answers(409, "The claim is lost.")
    .json::<ClaimEnd>();
    table.add(route, renew);

    let route = Route::new(
        "POST /v1/topics/{topic}/claims/release",
        "claims",
        "forceRelease",
        "Force the release of a claim",
    )
    .describe(
        "The holder gets 5 s to stop, and standbys no longer wait for claimants whose nodes are down. \
         A holder that is frozen or cut off may then work beside its successor.",
    )
    .query::<ReleaseQuery>()
    .parameter::<Topic>("topic", "The topic, percent-encoded.")
    .answers(200, "The live nodes have been asked.")
    .json::<ForcedRelease>();
    table.add(route, force_release);
}

async fn force_release(
    State(state): State<HttpState>,
    caller: Caller,
    Path(topic): Path<Topic>,
    Query(query): Query<ReleaseQuery>,
) -> Result<Json<ForcedRelease>, Error> {
    let scope = caller.readable_scope(query.scope)?;
    warn!(%scope, %topic, identity = caller.identity(), "an operator releases a claim");
    Ok(Json(state.node.force_release(scope, topic).await))
}

async fn claim(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path(topic): Path<Topic>,
    Query(query): Query<ClaimQuery>,
    body: Body,
) -> Result<Response, Error> {
    let place = caller.long_request_slot()?;
    let opened = state.node.session(query.session_options(&caller)?);
    let (session, inbox) = opened.map_err(Error::unavailable)?;
    session.show_senders();
    // hyper notices a closed connection at once only if the request was read to its end.
    body::read(
        &connection,
        session.hold(),
        body,
        session.payload_bytes_max(),
    )
    .await?;
    let options = query.claim_options();
    let claim = match session.stand_by(&topic, options.clone()) {
        Ok(claim) => claim,
        Err(error) => return Ok(refusal(&error)),
    };
    let _open = Arc::clone(&connection).keep_open();
    if !options.needs_renewal {
        connection.demand_acknowledgements();
    }
    let lost = claim.lost().boxed();
    let claim = state
        .claimants
        .add(session, claim, options.ttl.get(), connection);
    if !options.waits
        && let Err(error) = claim.held().await
    {
        return Ok(refusal(&error));
    }
    let claiming = ClaimingEvent {
        token: claim.token.clone(),
        ttl_ms: claim.ttl.as_millis() as u64,
    };
    let first = event("claiming", &json!(claiming));
    let events = ClaimEvents {
        claim,
        lost,
        inbox,
        phase: Phase::Standby,
    };
    let rest = unfold(events, async |mut events| {
        let next = timeout(HEARTBEAT, events.next()).await;
        Some((next.unwrap_or(Some(Event::DEFAULT_KEEP_ALIVE))?, events))
    });
    Ok(events::response(once(ready(first)).chain(rest), place))
}

async fn renew(
    State(state): State<HttpState>,
    caller: Caller,
    Path(token): Path<String>,
) -> Result<Response, Error> {
    let renewed = state.claimants.renew(&token, &caller.access);
    Ok(match renewed.ok_or_else(unknown_claim)? {
        Ok(fence) => Json(RenewedAnswer {
            held: fence.is_some(),
        })
        .into_response(),
        Err(error) => conflict(&error),
    })
}

impl ClaimQuery {
    fn session_options(&self, caller: &Caller) -> Result<SessionOptions, Error> {
        let mut options = SessionOptions {
            scope: caller.publish_scope(self.scope.clone())?,
            access: caller.access.clone(),
            agent: self.agent.clone(),
            ..SessionOptions::default()
        };
        // As with every HTTP subscriber, publishers do not wait for a slow one.
        options.mailbox.overflow = Overflow::DropOldest;
        Ok(options)
    }

    fn claim_options(&self) -> ClaimOptions {
        let mut options = ClaimOptions::default();
        options.ttl = self.ttl.unwrap_or(options.ttl);
        options.min_nodes = self.min_nodes.unwrap_or(options.min_nodes);
        options.waits = self.wait.unwrap_or(options.waits);
        options.reason = self.reason.clone();
        options.needs_renewal = self.ttl.is_some();
        options
    }
}

impl ClaimEvents {
    /// Returns the next event, or none at the end of the response. Cancelling the call loses nothing.
    async fn next(&mut self) -> Option<Event> {
        consume_budget().await;
        match self.phase {
            Phase::Standby => Some(self.next_of_standby().await),
            Phase::Held => Some(self.next_of_holder().await),
            Phase::Ended(until) => {
                sleep_until(until).await;
                None
            }
        }
    }

    async fn next_of_standby(&mut self) -> Event {
        match self.claim.held_everywhere().await {
            Ok(fence) => {
                self.phase = Phase::Held;
                event("held", &json!(ClaimNotice::Held { fence }))
            }
            Err(error) => {
                self.phase = Phase::Ended(Instant::now());
                event("refused", &json!(ClaimNotice::of_end(&error, false)))
            }
        }
    }

    async fn next_of_holder(&mut self) -> Event {
        let reason = tokio::select! {
            biased;
            reason = &mut self.lost => reason,
            delivery = self.inbox.recv() => match delivery {
                Ok(delivery) => return delivered(delivery.into()),
                Err(_) => ClaimError::Ended,
            },
        };
        self.phase = Phase::Ended(match reason {
            ClaimError::Expired => Instant::now(),
            _ => Instant::now() + self.claim.ttl,
        });
        event("lost", &json!(ClaimNotice::of_end(&reason, true)))
    }
}

fn delivered(item: InboxItem) -> Event {
    match item {
        InboxItem::Message(message) => event("message", &json!(MessageEvent::new(&message))),
        InboxItem::Missed(count) => {
            let messages = Some(count);
            event("missed", &json!(MissedMessagesEvent { messages }))
        }
    }
}

fn refusal(error: &ClaimError) -> Response {
    let status = match error {
        ClaimError::Taken(_) | ClaimError::Superseded(_) | ClaimError::Expired => {
            return conflict(error);
        }
        ClaimError::Denied(_) => StatusCode::FORBIDDEN,
        ClaimError::Invalid(_) => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    Error::new(status, error)
        .with_code(error.code())
        .into_response()
}

fn conflict(error: &ClaimError) -> Response {
    (StatusCode::CONFLICT, Json(ClaimEnd::new(error))).into_response()
}

fn unknown_claim() -> Error {
    let problem = "no claim of yours on this node has this token: the claim is lost, or its connection has ended";
    Error::new(StatusCode::NOT_FOUND, problem).with_code("unknown")
}
