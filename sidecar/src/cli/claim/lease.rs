//! Renews a claim, knows until when it is safe, and resumes it on a new connection.

use std::time::Duration;

use anyhow::{Context, anyhow};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tidings::claims::{ClaimOptions, ClaimReason};
use tidings::{Message, ResumeKey, Topic};
use tidings_servers::address::Address;
use tidings_servers::api::{ClaimEnd, ClaimNotice};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cli::client::connection::Client;
use crate::cli::client::failover::Failover;
use crate::cli::client::retry::{is_temporary, temporary};
use crate::cli::output;

/// A topic, and the options with which it is claimed.
pub(super) struct Request<'a> {
    pub(super) topic: &'a Topic,
    /// Without one, the node keeps the claim while this process is frozen.
    pub(super) ttl: Option<Duration>,
    pub(super) min_nodes: Option<u16>,
    pub(super) waits: bool,
    pub(super) reason: Option<&'a ClaimReason>,
}

/// A claim that is held or awaited. After an error, it can only be released.
pub(super) struct Lease<'a> {
    request: &'a Request<'a>,
    failover: &'a mut Failover,
    pub(super) server: Address,
    pub(super) client: Client,
    pub(super) ttl: Duration,
    /// How long before the end of its safe time an unconfirmed claim counts as lost.
    pub(super) margin: Duration,
    fence: Option<u64>,
    /// When the last renewal that the node has confirmed was sent.
    renewed_at: Instant,
    /// When the unanswered PING was sent.
    pinged_at: Option<Instant>,
    outage: Option<Outage>,
    /// When this process was last seen running.
    awake_at: Instant,
    /// The end of the time that the node has to confirm the claim after this process has thawed.
    asks_until: Option<Instant>,
}

/// The time between the end of the holder's connection and the resumption of its claim.
struct Outage {
    since: Instant,
    /// When the present connection has asked for the claim. None while there is no connection.
    asked_at: Option<Instant>,
}

pub(super) enum Event {
    Held {
        fence: u64,
    },
    /// The standby waits for this reason, and not for a holder.
    Waiting {
        reason: String,
    },
    Renewed,
    /// The claim is renewed on a new connection.
    Resumed,
    Message(Message),
}

/// The node has refused the claim, or has taken it away.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.error)]
pub(super) struct Ended(ClaimEnd);

impl Ended {
    /// Whether the node has ended the claim for a reason that does not rule out another attempt.
    pub(super) fn may_pass(error: &anyhow::Error) -> bool {
        const CODES: [&str; 6] = [
            "forced",
            "expired",
            "superseded",
            "too_few_nodes",
            "draining",
            "ended",
        ];
        let ended = error.downcast_ref();
        ended.is_some_and(|Self(end)| CODES.contains(&end.code.as_str()))
    }

    pub(super) fn has_code(error: &anyhow::Error, code: &str) -> bool {
        error
            .downcast_ref()
            .is_some_and(|Self(end)| end.code == code)
    }
}

impl Request<'_> {
    /// Joins the claim's queue, and returns the time at which its first TTL began.
    pub(super) async fn join_line(&self, client: &mut Client) -> anyhow::Result<Instant> {
        client.require("claims")?;
        // The time for authentication must not count towards the TTL.
        client.flush().await?;
        let joined_at = Instant::now();
        self.subscribe(client, ",explain=true").await?;
        client.flush().await?;
        // A draining node has to fail here, so that the next node is tried.
        match client.early.front().cloned().map(event_of) {
            Some(Err(error)) if Ended::may_pass(&error) => Err(temporary(error)),
            Some(Err(error)) => Err(error),
            _ => Ok(joined_at),
        }
    }

    /// Resumes a claim only to release it, because its successor would otherwise wait for the TTL.
    pub(super) async fn give_back(&self, client: &mut Client, fence: u64) -> anyhow::Result<()> {
        if client.can_resume {
            self.subscribe(client, &format!(",resume={fence}")).await?;
            client.send().await?;
            let _ = timeout(GIVE_BACK_MAX, client.next()).await;
            client.unsubscribe_last(None).await?;
            client.flush().await?;
            client.early.clear();
        }
        Ok(())
    }

    async fn subscribe(&self, client: &mut Client, more_options: &str) -> anyhow::Result<()> {
        let Self { topic, waits, .. } = self;
        let ttl = self.ttl.map(|ttl| format!(",ttl={}ms", ttl.as_millis()));
        let min_nodes = self.min_nodes.map(|min| format!(",min_nodes={min}"));
        let chosen: String = ttl.into_iter().chain(min_nodes).collect();
        let reason = self.reason.map_or_else(String::new, |reason| {
            format!(
                ",reason={}",
                utf8_percent_encode(reason.as_str(), NON_ALPHANUMERIC)
            )
        });
        let subject = format!("$TIDINGS.claim.wait={waits}{chosen}{reason}{more_options}.{topic}");
        client.subscribe(&subject.parse()?, None).await
    }
}

impl<'a> Lease<'a> {
    pub(super) fn new(
        request: &'a Request<'a>,
        failover: &'a mut Failover,
        (server, client, joined_at): (Address, Client, Instant),
    ) -> Self {
        Self {
            request,
            failover,
            server,
            client,
            ttl: request.ttl.unwrap_or(ClaimOptions::default().ttl.get()),
            margin: Duration::ZERO,
            fence: None,
            renewed_at: joined_at,
            pinged_at: None,
            outage: None,
            awake_at: Instant::now(),
            asks_until: None,
        }
    }

    /// Whether the node keeps the claim while this process is frozen.
    pub(super) fn outlasts_freeze(&self) -> bool {
        self.request.ttl.is_none()
    }

    /// Returns the earliest time at which a successor can start, unless the node considers the
    /// connection closed.
    pub(super) fn safe_until(&self) -> Instant {
        self.renewed_at + self.ttl
    }

    fn overdue_at(&self) -> Instant {
        let given_up_at = self
            .outage
            .as_ref()
            .map(|outage| outage.since + ResumeKey::OUTAGE_MAX);
        let unconfirmed_at = self.safe_until() - self.margin;
        let overdue_at = unconfirmed_at.max(self.asks_until.unwrap_or(unconfirmed_at));
        given_up_at.into_iter().fold(overdue_at, Instant::min)
    }

    /// Fails if the node's last confirmation is too old, unless the node has had no time to answer since a freeze.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        let now = Instant::now();
        let has_thawed = now - std::mem::replace(&mut self.awake_at, now) > FREEZE_MIN;
        if has_thawed && self.outlasts_freeze() && self.fence.is_some() && self.outage.is_none() {
            self.asks_until = Some(now + ANSWER_MAX);
        }
        match now < self.overdue_at() {
            true => Ok(()),
            false => Err(temporary(anyhow!("the claim was not confirmed in time"))),
        }
    }

    /// Waits until the claim is held, and returns the fencing number.
    pub(super) async fn held(&mut self, on_wait: impl Fn(&str)) -> anyhow::Result<u64> {
        loop {
            match self.next().await? {
                Event::Held { fence } => return Ok(*self.fence.insert(fence)),
                Event::Waiting { reason } => on_wait(&reason),
                Event::Renewed | Event::Resumed | Event::Message(_) => {}
            }
        }
    }

    /// Renews the claim until something happens. Fails when the claim has ended. Cancelling the call loses nothing.
    pub(super) async fn next(&mut self) -> anyhow::Result<Event> {
        loop {
            let step = timeout_at(self.overdue_at(), self.step()).await;
            // A process that thaws finds input which is no longer true.
            self.check()?;
            let event = match step.unwrap_or(Ok(None)) {
                Err(error) if is_temporary(&error) && self.can_resume() => {
                    self.detach(&error);
                    continue;
                }
                Err(error) if self.outage.is_some() => {
                    self.fence = None;
                    self.outage = None;
                    return Err(temporary(anyhow!("the claim cannot be resumed: {error:#}")));
                }
                event => event?,
            };
            if let Some(Event::Held { .. }) = event
                && let Some(Outage { asked_at, .. }) = self.outage.take()
            {
                self.renewed_at = asked_at.unwrap_or(self.renewed_at);
                output::write_stderr(format_args!(
                    "resumed {} at {}",
                    self.request.topic, self.server
                ));
                return Ok(Event::Resumed);
            }
            if let Some(event) = event {
                return Ok(event);
            }
            if let Some(pinged_at) = self.pinged_at.take_if(|_| !self.client.awaits_pong()) {
                self.renewed_at = pinged_at;
                return Ok(Event::Renewed);
            }
        }
    }

    fn can_resume(&self) -> bool {
        self.fence.is_some() && self.client.can_resume
    }

    fn detach(&mut self, error: &anyhow::Error) {
        self.failover.leave(&self.server, &self.client);
        self.pinged_at = None;
        let outage = self.outage.get_or_insert_with(|| {
            output::write_stderr(format_args!("resuming {}: {error:#}", self.request.topic));
            Outage {
                since: Instant::now(),
                asked_at: None,
            }
        });
        outage.asked_at = None;
    }

    /// Connects again or sends a PING if that is due, or else handles the node's next operation.
    async fn step(&mut self) -> anyhow::Result<Option<Event>> {
        if let Some(Outage { asked_at: None, .. }) = self.outage {
            return self.reconnect().await.map(|()| None);
        }
        if let Some(message) = self.client.early.pop_front() {
            return event_of(message);
        }
        let now = Instant::now();
        let ping_at = self.renewed_at + self.ttl / 5;
        let wake_at = match self.pinged_at {
            _ if self.outage.is_some() => self.overdue_at(),
            _ if self.client.should_move() => {
                return self.leave_node().await;
            }
            Some(_) => self.overdue_at(),
            None if now < ping_at => ping_at,
            None => {
                self.pinged_at = Some(now);
                return self.client.ping().await.map(|()| None);
            }
        };
        self.client.send().await?;
        // A longer wait would look like a freeze.
        let wake_at = wake_at.min(now + FREEZE_MIN / 2);
        let received = timeout_at(wake_at, self.client.receive()).await;
        received.unwrap_or(Ok(None))?.map_or(Ok(None), event_of)
    }

    async fn leave_node(&mut self) -> anyhow::Result<Option<Event>> {
        if self.fence.is_some() {
            self.client.announce_move().await?;
        }
        Err(temporary(anyhow!("the node is draining")))
    }

    /// Reconnects and asks to resume the claim. The request is sent only after the connection is
    /// stored in this lease. Otherwise cancelling this call would drop the connection, and so
    /// release the claim.
    async fn reconnect(&mut self) -> anyhow::Result<()> {
        let connecting = self
            .failover
            .connect_once(async |client| client.flush().await);
        let (server, client, ()) = match connecting.await {
            Err(error) if is_temporary(&error) => {
                sleep(RECONNECT_PAUSE).await;
                return Ok(());
            }
            connected => connected?,
        };
        (self.server, self.client) = (server, client);
        let (Some(fence), Some(outage), true) =
            (self.fence, &mut self.outage, self.client.can_resume)
        else {
            return Err(anyhow!("the node at {} is too old", self.server));
        };
        outage.asked_at = Some(Instant::now());
        self.request
            .subscribe(&mut self.client, &format!(",resume={fence}"))
            .await
    }

    /// Releases the claim, and waits briefly for the node to confirm, so that the next command of a
    /// script finds the claim free. If that fails, closing the connection releases the claim.
    /// Returns the fencing number if the cluster may still keep the claim for this agent to resume.
    pub(super) async fn release(&mut self) -> Option<u64> {
        let resumed = async { while self.outage.is_some() && self.next().await.is_ok() {} };
        let _ = timeout(GIVE_BACK_MAX, resumed).await;
        let released = async {
            self.client.unsubscribe_last(None).await?;
            self.client.flush().await
        };
        let is_confirmed = matches!(timeout(Duration::from_secs(1), released).await, Ok(Ok(())));
        self.fence
            .filter(|_| self.outage.is_some() || !is_confirmed)
    }
}

fn event_of(message: Message) -> anyhow::Result<Option<Event>> {
    if message.topic.as_str() != ClaimNotice::SUBJECT {
        return Ok(Some(Event::Message(message)));
    }
    const MALFORMED: &str = "cannot parse the node's notice";
    let notice: Value = serde_json::from_slice(&message.payload).context(MALFORMED)?;
    // Newer nodes may send other events. `extended` concerns only clients that publish.
    if !matches!(
        notice["event"].as_str(),
        Some("held" | "waiting" | "refused" | "lost")
    ) {
        return Ok(None);
    }
    match serde_json::from_value(notice).context(MALFORMED)? {
        ClaimNotice::Held { fence } => Ok(Some(Event::Held { fence })),
        ClaimNotice::Waiting { reason, .. } => Ok(Some(Event::Waiting { reason })),
        ClaimNotice::Refused(end) | ClaimNotice::Lost(end) => Err(Ended(end).into()),
        _ => Ok(None),
    }
}

/// A shorter freeze leaves enough of the default TTL for a renewal.
const FREEZE_MIN: Duration = Duration::from_millis(1_500);
/// How long the node may take to confirm a claim after a freeze of this process.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The TTL may be as short as a second.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Long enough for a node to restart, or to notice the crash of a peer.
const GIVE_BACK_MAX: Duration = Duration::from_secs(5);
