//! The claims of a client. Any input renews those with a TTL, and a quiet client gets a PING in time.
//! The node itself renews the others, for as long as the connection stands.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tidings::Session;
use tidings::claims::{Claim, ClaimOptions};
use tokio::time::{Instant, Sleep, sleep};

/// A subscription to this prefix, optional settings and a topic claims that topic.
pub(super) const CLAIM_PREFIX: &str = "$TIDINGS.claim.";

/// A silent client gets further PINGs, so that a proxy keeps its connection, and notices if its machine is gone.
const INTERVALS_PER_PING: u32 = 8;

/// Takes no memory while the client has no claim. The session bounds their number.
#[derive(Default)]
pub(crate) struct ClientClaims(Option<Box<Open>>);

struct Open {
    /// A lost claim stays until the client unsubscribes.
    by_sid: HashMap<Box<str>, Entry>,
    changes: FuturesUnordered<BoxFuture<'static, ClaimEvent>>,
    /// A part of the shortest TTL.
    interval: Duration,
    timer: Pin<Box<Sleep>>,
    /// How often the interval has passed since the client's last input.
    silent_intervals: u32,
    /// The number of claims for which the client has set no TTL.
    without_ttl: usize,
    is_held_back: bool,
    confirmed_at: Instant,
}

pub(super) struct Entry {
    pub(super) claim: Claim,
    pub(super) options: ClaimOptions,
    /// Whether the client wants to know why it waits.
    pub(super) is_explained: bool,
}

pub(crate) enum ClaimEvent {
    /// The claim with this `sid` and tag has changed.
    Changed(Box<str>, u64),
    PingDue,
    /// The client [is silent](ClientClaims::is_silent), and another interval has passed.
    StillSilent,
    RenewalDue,
}

impl ClientClaims {
    /// Cancelling the call loses nothing.
    pub(crate) fn next(&mut self) -> impl Future<Output = ClaimEvent> {
        poll_fn(|cx| self.poll_next(cx))
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<ClaimEvent> {
        let Some(open) = &mut self.0 else {
            return Poll::Pending;
        };
        if let Poll::Ready(Some(event)) = open.changes.poll_next_unpin(cx) {
            return Poll::Ready(event);
        }
        while open.timer.as_mut().poll(cx).is_ready() {
            open.timer.as_mut().reset(Instant::now() + open.interval);
            if std::mem::take(&mut open.is_held_back) {
                return Poll::Ready(ClaimEvent::RenewalDue);
            }
            open.silent_intervals = open.silent_intervals.saturating_add(1);
            match (open.silent_intervals, open.without_ttl) {
                (1, _) => return Poll::Ready(ClaimEvent::PingDue),
                (_, 0) => {}
                (count, _) if count % INTERVALS_PER_PING == 0 => {
                    return Poll::Ready(ClaimEvent::PingDue);
                }
                _ => return Poll::Ready(ClaimEvent::StillSilent),
            }
        }
        Poll::Pending
    }

    /// Notes input from the client.
    pub(crate) fn hear(&mut self, session: &Session) {
        if let Some(open) = &mut self.0 {
            session.renew_claims();
            open.silent_intervals = 0;
        }
    }

    /// Whether the client has a claim without a TTL, which only the end of its connection takes away.
    pub(crate) fn last_with_connection(&self) -> bool {
        self.0.as_ref().is_some_and(|open| open.without_ttl > 0)
    }

    /// Whether the client has such a claim, and has left a PING unanswered. It is blocked, or its machine is gone.
    pub(crate) fn is_silent(&self) -> bool {
        let is_silent = |open: &Open| open.without_ttl > 0 && open.silent_intervals > 1;
        self.0.as_deref().is_some_and(is_silent)
    }

    /// Notes that the node does not read the client for now. A slow subscriber must not depose it that way.
    pub(crate) fn hold_back(&mut self) {
        if let Some(open) = &mut self.0 {
            open.is_held_back = true;
        }
    }

    /// Renews the claims for a confirmation to the client. Returns the time since the last confirmation.
    pub(super) fn confirm(&mut self, session: &Session) -> Option<Duration> {
        let open = self.0.as_mut()?;
        let now = Instant::now();
        session.renew_claims();
        open.timer.as_mut().reset(now + open.interval);
        Some(now - std::mem::replace(&mut open.confirmed_at, now))
    }

    /// Returns the `sid` of a claim, preferably a held one, whose subscription the client certainly reads.
    pub(super) fn any_sid(&self) -> Option<Box<str>> {
        let claims = &self.0.as_ref()?.by_sid;
        let held = claims.iter().find(|(_, entry)| entry.claim.is_held());
        Some(held.or(claims.iter().next())?.0.clone())
    }

    /// Ends the claims of a connection. If the client did not close the connection, it may still
    /// believe that it holds its claims, so they are abandoned instead of released. A claim with
    /// `min_nodes` above 1 is always abandoned, because a proxy may have closed only the node's
    /// side of the connection.
    pub(crate) fn end_all(&mut self, is_closed_by_client: bool) {
        let all = self.0.take().into_iter();
        for entry in all.flat_map(|open| open.by_sid.into_values()) {
            if !is_closed_by_client || entry.options.min_nodes.get() > 1 {
                entry.claim.abandon();
            }
        }
    }

    pub(super) fn add(&mut self, sid: &str, entry: Entry) {
        let ttl = entry.options.ttl.get();
        let open = self.0.get_or_insert_with(|| {
            Box::new(Open {
                by_sid: HashMap::new(),
                changes: FuturesUnordered::new(),
                interval: ttl,
                timer: Box::pin(sleep(ttl)),
                silent_intervals: 0,
                without_ttl: 0,
                is_held_back: false,
                confirmed_at: Instant::now(),
            })
        });
        open.without_ttl += usize::from(!entry.options.needs_renewal);
        open.by_sid.insert(sid.into(), entry);
        open.interval = open.interval.min(ttl / 4);
        open.confirmed_at = Instant::now();
        open.timer.as_mut().reset(open.confirmed_at + open.interval);
        self.watch(sid.into());
    }

    /// Asks for an event at the claim's next change.
    pub(super) fn watch(&mut self, sid: Box<str>) {
        if let Some(open) = &mut self.0
            && let Some(Entry { claim, options, .. }) = open.by_sid.get(&sid)
        {
            let tag = options.tag;
            // Without tokio's budget, no change can stay hidden when the client's PING is answered.
            let changed = tokio::task::unconstrained(claim.changed());
            open.changes.push(Box::pin(async move {
                changed.await;
                ClaimEvent::Changed(sid, tag)
            }));
        }
    }

    pub(super) fn get(&mut self, sid: &str, tag: u64) -> Option<&mut Entry> {
        let entry = self.0.as_mut()?.by_sid.get_mut(sid)?;
        (entry.options.tag == tag).then_some(entry)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn has(&self, sid: &str) -> bool {
        self.0
            .as_ref()
            .is_some_and(|open| open.by_sid.contains_key(sid))
    }

    /// Takes a claim out. Dropping it releases it.
    pub(super) fn remove(&mut self, sid: &str) -> Option<Claim> {
        let open = self.0.as_mut()?;
        let Entry { claim, options, .. } = open.by_sid.remove(sid)?;
        open.without_ttl -= usize::from(!options.needs_renewal);
        self.0.take_if(|open| open.by_sid.is_empty());
        Some(claim)
    }
}
