//! Claimants, and clients that send requests to the holders.

use std::time::Duration;

use tidings::claims::{Claim, ClaimError};
use tidings::{Inbox, Message, Node, Session};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::clients::session::open_unrecorded;
use crate::journal::claim_event::ClaimEvent;
use crate::journal::{Journal, TraceEvent};
use crate::plan;
use crate::plan::claimant::{AfterHold, ClaimantPlan};

/// The longest wait for a holder's reply.
pub(crate) const REPLY_WAIT: Duration = Duration::from_secs(1);

/// The claimants that a plan has started.
#[derive(Debug, Default)]
pub(crate) struct Claimants {
    pub(crate) planned: Vec<ClaimantPlan>,
    /// Cancelled when the simulation is about to end. From then on, holders keep their claims.
    pub(crate) closing: CancellationToken,
}

pub(crate) struct Claimant {
    pub(crate) node: Node,
    pub(crate) plan: ClaimantPlan,
    pub(crate) journal: Journal,
    pub(crate) closing: CancellationToken,
}

impl Claimant {
    pub(crate) async fn run(self) {
        for _ in 0..self.plan.times {
            if self.closing.is_cancelled() || self.claim().await.is_none() {
                return;
            }
            sleep(Duration::from_millis(self.plan.pause_ms)).await;
        }
    }

    /// Makes one claim in a new session. Returns none if the node has begun to leave.
    async fn claim(&self) -> Option<()> {
        let number = self
            .journal
            .truth(|truth| truth.run(self.plan.host).map(|_| truth.step))?;
        let (session, mut inbox) = open_unrecorded(&self.node)?;
        let options = self.plan.options().expect("a plan's options were checked");
        self.record(number, ClaimEvent::Entered(self.plan.clone()));
        match session.stand_by(&plan::topic(&self.plan.topic), options) {
            Err(error) => self.record_loss(number, &error),
            Ok(mut claim) => match self.hold(number, &mut claim, &session, &mut inbox).await {
                Ok(()) if self.plan.then == AfterHold::Disconnect => {
                    self.record(number, ClaimEvent::FellSilent);
                    claim.abandon();
                    return Some(());
                }
                Ok(()) => {}
                Err(error) => {
                    self.record_loss(number, &error);
                    if claim.member().is_some() {
                        ignore_requests(&mut inbox, Duration::from_millis(self.plan.stop_ms)).await;
                    }
                }
            },
        }
        self.record(number, ClaimEvent::Released);
        Some(())
    }

    /// Waits for the claim, and holds it for the planned time.
    async fn hold(
        &self,
        number: u64,
        claim: &mut Claim,
        session: &Session,
        inbox: &mut Inbox,
    ) -> Result<(), ClaimError> {
        let mut hold_until = None;
        let mut must_check = true;
        loop {
            let was_held = claim.member().is_some();
            if self.plan.is_remote {
                session.renew_claims();
            }
            // A check also renews the node's own claims, which would hide that the node fails to do so.
            if must_check || self.plan.is_remote {
                claim.check()?;
            }
            self.record(number, ClaimEvent::Renewed);
            let now = Instant::now();
            if claim.member().is_some() && !was_held {
                self.record(number, ClaimEvent::Held(claim.fence()));
                hold_until = self.plan.hold_ms.map(|ms| now + Duration::from_millis(ms));
            }
            if hold_until.take_if(|until| *until <= now).is_some() && !self.closing.is_cancelled() {
                if self.plan.then != AfterHold::Freeze {
                    return Ok(());
                }
                self.record(number, ClaimEvent::FellSilent);
                ignore_requests(inbox, 3 * self.plan.ttl()).await;
                continue;
            }
            let due = hold_until
                .into_iter()
                .fold(now + self.plan.ttl() / 5, Instant::min);
            must_check = tokio::select! {
                biased;
                () = claim.changed() => true,
                () = sleep_until(due) => due.elapsed() > Duration::from_millis(1),
                Ok(request) = inbox.recv() => {
                    let _ = session.answer(&request, number.to_string());
                    true
                }
            };
        }
    }

    fn record_loss(&self, number: u64, error: &ClaimError) {
        let code = error.code().into();
        let rival = error.holder().and_then(|holder| holder.fence);
        self.record(number, ClaimEvent::Lost { code, rival });
    }

    fn record(&self, claim: u64, event: ClaimEvent) {
        self.journal.record(TraceEvent::Claim { claim, event });
    }
}

/// Discards requests for some time. The run may end meanwhile, and all mailboxes must then be empty.
async fn ignore_requests(inbox: &mut Inbox, time: Duration) {
    let until = Instant::now() + time;
    while let Ok(Ok(_)) = timeout_at(until, inbox.recv()).await {}
    sleep_until(until).await;
}

/// Sends a request on a claimed topic, and records who has answered.
pub(crate) async fn ask_holder(node: Node, host: usize, topic: String, journal: Journal) {
    let Some((session, _inbox)) = open_unrecorded(&node) else {
        return;
    };
    let began = Instant::now();
    let reply = session
        .request(Message::new(plan::topic(&topic), ""), REPLY_WAIT)
        .await;
    journal.record(TraceEvent::HolderAsked {
        host,
        topic,
        claim: reply
            .ok()
            .and_then(|reply| str::from_utf8(&reply.payload).ok()?.parse().ok()),
        took_ms: began.elapsed().as_millis() as u64,
    });
}
