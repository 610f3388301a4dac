//! Renews a claim on one connection, and knows until when it is safe.

use std::time::Duration;

use anyhow::{Context, anyhow};
use serde_json::Value;
use tidings::{Message, Topic};
use tidings_servers::api::{ClaimEnd, ClaimNotice};
use tokio::time::{Instant, timeout, timeout_at};

use crate::cli::client::connection::Client;
use crate::cli::client::retry::temporary;

/// A claim that is held or awaited. After an error, it can only be released.
pub(super) struct Lease<'a> {
    pub(super) client: &'a mut Client,
    pub(super) ttl: Duration,
    /// How long before the end of its safe time an unconfirmed claim counts as lost.
    pub(super) margin: Duration,
    /// When the last renewal that the node has confirmed was sent.
    renewed_at: Instant,
    /// When the unanswered PING was sent.
    pinged_at: Option<Instant>,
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

/// Subscribes to the subject of a claim with these options, and returns when its first TTL began.
pub(super) async fn join_line(
    client: &mut Client,
    options: &str,
    topic: &Topic,
) -> anyhow::Result<Instant> {
    client.require("claims")?;
    let explain = if client.explains_claims() {
        ",explain=true"
    } else {
        ""
    };
    let subject = format!("$TIDINGS.claim.{options}{explain}.{topic}").parse()?;
    // The time for authentication must not count towards the TTL.
    client.flush().await?;
    let joined_at = Instant::now();
    client.subscribe(&subject, None).await?;
    client.flush().await?;
    // A draining node has to fail here, so that the next node is tried.
    match client.early.front().cloned().map(event_of) {
        Some(Err(error)) if Ended::may_pass(&error) => Err(temporary(error)),
        Some(Err(error)) => Err(error),
        _ => Ok(joined_at),
    }
}

impl<'a> Lease<'a> {
    pub(super) fn new(client: &'a mut Client, ttl: Duration, joined_at: Instant) -> Self {
        Self {
            client,
            ttl,
            margin: Duration::ZERO,
            renewed_at: joined_at,
            pinged_at: None,
        }
    }

    /// Returns the time before which no successor starts, for as long as the connection lasts.
    pub(super) fn safe_until(&self) -> Instant {
        self.renewed_at + self.ttl
    }

    /// Fails if the node's last confirmation is too old.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        match Instant::now() < self.safe_until() - self.margin {
            true => Ok(()),
            false => Err(temporary(anyhow!("the claim was not confirmed in time"))),
        }
    }

    /// Waits until the claim is held, and returns the fencing number.
    pub(super) async fn held(&mut self, on_wait: impl Fn(&str)) -> anyhow::Result<u64> {
        loop {
            match self.next().await? {
                Event::Held { fence } => return Ok(fence),
                Event::Waiting { reason } => on_wait(&reason),
                Event::Renewed | Event::Message(_) => {}
            }
        }
    }

    /// Renews the claim until something happens. Fails when the claim has ended.
    pub(super) async fn next(&mut self) -> anyhow::Result<Event> {
        loop {
            let overdue_at = self.safe_until() - self.margin;
            let step = timeout_at(overdue_at, self.step(overdue_at)).await;
            // A process that thaws finds input which is no longer true.
            self.check()?;
            if let Some(event) = step.unwrap_or(Ok(None))? {
                return Ok(event);
            }
            if let Some(pinged_at) = self.pinged_at.take_if(|_| !self.client.awaits_pong()) {
                self.renewed_at = pinged_at;
                return Ok(Event::Renewed);
            }
        }
    }

    /// Sends a PING if one is due, or else handles the node's next operation.
    async fn step(&mut self, overdue_at: Instant) -> anyhow::Result<Option<Event>> {
        if let Some(message) = self.client.early.pop_front() {
            return event_of(message);
        }
        let now = Instant::now();
        let ping_at = self.renewed_at + self.ttl / 5;
        let wake_at = match self.pinged_at {
            Some(_) => overdue_at,
            None if now < ping_at => ping_at,
            None => {
                self.pinged_at = Some(now);
                return self.client.ping().await.map(|()| None);
            }
        };
        let received = timeout_at(wake_at, self.client.receive()).await;
        received.unwrap_or(Ok(None))?.map_or(Ok(None), event_of)
    }

    /// Waits briefly for the node, so that the next command of a script finds the claim free. If that
    /// fails, the end of the connection releases the claim.
    pub(super) async fn release(self) {
        let released = async {
            self.client.unsubscribe_last(None).await?;
            self.client.flush().await
        };
        let _ = timeout(Duration::from_secs(1), released).await;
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
