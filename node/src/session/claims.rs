//! Claims: a session's place in the line for a topic, and its subscription while it is the holder.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use tidings_bounds::accounts::{Capacity, Charge, Resource};
use tidings_membership::{MemberId, MembershipQuota, Profile, Topic};

use super::errors::SubscribeError;
use super::{ClaimUsage, Session, SessionState, SubscribeOptions};
use crate::core::access::grant::Grant;
use crate::core::access::permissions::Denied;
use crate::features::claims::error::ClaimError;
use crate::features::claims::options::ClaimOptions;
use crate::features::claims::service::{ClaimKey, Entered};
use crate::features::claims::ticket::{Name, Ticket};
use crate::features::claims::wait::ClaimWait;

/// A session's claim on a topic, which it holds or waits for. Dropping it releases the claim.
///
/// The holder is subscribed to the topic, so the session's inbox gets the topic's messages and requests.
/// After a [loss](Self::lost), a successor waits until this value is dropped or the TTL has passed. So
/// stop the work first, and then drop it.
#[derive(Debug)]
#[must_use = "dropping a claim releases it"]
pub struct Claim {
    session: Arc<SessionState>,
    key: ClaimKey,
    topic: Topic,
    tag: u64,
    entered: Entered,
    /// The fencing number and the subscription, once the claim has been held.
    held: Option<(u64, MemberId)>,
    is_abandoned: bool,
}

impl Session {
    /// Waits until the session is the only holder of a topic. Cancelling the call leaves the line.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::{Config, Message, Node, SessionOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (session, mut inbox) = node.session(SessionOptions::default())?;
    /// let claim = session.claim(&"planner".parse()?).await?;
    /// session.broadcast(Message::new("planner".parse()?, "plan my day"))?;
    /// tokio::select! {
    ///     reason = claim.lost() => println!("no longer the planner: {reason}"),
    ///     delivery = inbox.recv() => println!("planning {:?}", delivery?),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ClaimError`].
    pub async fn claim(&self, topic: &Topic) -> Result<Claim, ClaimError> {
        self.claim_with(topic, ClaimOptions::default()).await
    }

    /// Like [`claim`](Self::claim), with options.
    ///
    /// # Errors
    /// See [`ClaimError`].
    pub async fn claim_with(
        &self,
        topic: &Topic,
        options: ClaimOptions,
    ) -> Result<Claim, ClaimError> {
        loop {
            let mut claim = self.stand_by(topic, options.clone())?;
            match claim.held().await {
                // A standby that was frozen has only lost its place in the line.
                Err(ClaimError::Expired) if !options.needs_renewal && options.resumes.is_none() => {
                }
                held => return held.map(|_| claim),
            }
        }
    }

    /// Joins the line for a topic, and returns at once. [`Claim::held`] waits for the session's turn.
    ///
    /// # Errors
    /// See [`ClaimError`].
    pub fn stand_by(&self, topic: &Topic, mut options: ClaimOptions) -> Result<Claim, ClaimError> {
        let state = &self.state;
        options.mark = state.mark.get().copied();
        #[cfg(feature = "jobs")]
        if state.node.claims.is_draining() {
            options.is_for_job = state.router().has_attempts(state.id.number());
        }
        let pattern = topic.into();
        // Ending the session and reviewing its rights take this lock too, so neither misses the claim.
        let mut usage = state.claims.lock();
        let member = state
            .admit_subscription(&pattern, &Profile::default(), &mut usage.count(), &mut {
                usage.bytes
            })
            .map_err(refusal)?;
        self.may_work(&pattern)?;
        let key = (state.id.number(), Ticket::id_from(member));
        let name = Name {
            scope: self.scope().clone(),
            topic: topic.clone(),
        };
        let charges = (state.charge_claim()?, Arc::clone(&usage.tickets));
        let entered = state.node.claims.enter(
            key,
            &name,
            state.agent.clone(),
            &options,
            &mut usage.share,
            (state.account(), Box::new(charges)),
        )?;
        usage.bytes += state.bytes_of_claim(topic);
        Ok(Claim {
            session: Arc::clone(state),
            key,
            topic: name.topic,
            tag: options.tag,
            entered,
            held: None,
            is_abandoned: false,
        })
    }

    /// Restarts the TTL of all the session's claims that [need renewal](ClaimOptions::needs_renewal). If
    /// a claim is not lost when this returns, no successor starts within its TTL.
    pub fn renew_claims(&self) {
        self.state.node.claims.renew(self.state.id.number());
    }

    /// Makes a full mailbox drop new messages instead of ending the session, and so its claims. The inbox
    /// reports them as [missed](crate::Delivery::Missed).
    pub fn set_survives_overflow(&self, survives: bool) {
        self.state.mailbox.set_survives_overflow(survives);
    }
}

impl Claim {
    /// Returns the claimed topic.
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Returns the fencing number, or 0 before the claim is held. It is greater than the numbers of all
    /// earlier holders that the reachable nodes know of, and less than 2^53.
    pub fn fence(&self) -> u64 {
        self.held.map_or(0, |(fence, _)| fence)
    }

    /// Returns the holder's subscription, once the claim is held.
    pub fn member(&self) -> Option<MemberId> {
        self.held.map(|(_, member)| member)
    }

    /// Whether the session holds the claim now. The answer is right even just after a pause of the process.
    pub fn is_held(&self) -> bool {
        self.session.node.claims.expire();
        self.held.is_some() && self.entered.status.borrow().is_ok()
    }

    /// Waits until the session holds the claim, and returns the fencing number. Cancelling the call keeps
    /// the place in the line.
    ///
    /// # Errors
    /// When the session does not get the claim, or has lost it.
    pub async fn held(&mut self) -> Result<u64, ClaimError> {
        loop {
            match self.check()? {
                Some(fence) => return Ok(fence),
                None => self.changed().await,
            }
        }
    }

    /// Like [`held`](Self::held), but returns none instead of waiting.
    ///
    /// # Errors
    /// As [`held`](Self::held).
    pub fn check(&mut self) -> Result<Option<u64>, ClaimError> {
        self.session.node.claims.expire();
        let fence = self.entered.status.borrow_and_update().clone()?;
        if let (Some(fence), None) = (fence, self.held) {
            self.held = Some((fence, self.subscribe()?));
        }
        Ok(fence)
    }

    /// Returns why this standby waits although no live node holds the claim. Only the first standby of each
    /// node has a reason.
    pub fn wait(&self) -> Option<ClaimWait> {
        self.session.node.claims.wait_of(self.key)
    }

    /// Resolves when [`check`](Self::check) or [`wait`](Self::wait) has a new result, or the claim has ended.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut status = self.entered.status.clone();
        async move { _ = status.changed().await }
    }

    /// Resolves when the claim has ended, and returns why.
    pub fn lost(&self) -> impl Future<Output = ClaimError> + Send + use<> {
        let mut status = self.entered.status.clone();
        async move {
            let ended = status.wait_for(Result::is_err).await.ok();
            ended
                .and_then(|ended| ended.clone().err())
                .unwrap_or(ClaimError::Ended)
        }
    }

    /// Ends the claim, but lets a successor wait for the rest of the TTL. A gateway calls this if it cannot
    /// be sure that its client knows of the end.
    pub fn abandon(mut self) {
        self.is_abandoned = self.held.is_some();
    }

    fn subscribe(&self) -> Result<MemberId, ClaimError> {
        let claims = &self.session.node.claims;
        let options = SubscribeOptions {
            tag: self.tag,
            ..SubscribeOptions::default()
        };
        let subscribed = self
            .session
            .subscribe(&[&(&self.topic).into()], options)
            .remove(0);
        let member = subscribed
            .map_err(refusal)
            .inspect_err(|error| claims.revoke(self.key, error.clone()))?;
        let session = Arc::downgrade(&self.session);
        claims.attach(
            self.key,
            Box::new(move || _ = session.upgrade().map(|session| session.unsubscribe(member))),
        );
        Ok(member)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let session = &self.session;
        // A successor on this node must not share messages with this holder.
        if let Some(member) = self.member() {
            let _ = session.unsubscribe(member);
        }
        match self.is_abandoned || session.is_suspended.load(SeqCst) {
            true => session.node.claims.revoke(self.key, ClaimError::Ended),
            false => session.node.claims.release(self.key),
        }
        let mut usage = session.claims.lock();
        usage.bytes -= session.bytes_of_claim(&self.topic);
        usage.share.give_back(
            &session.routes.scope,
            &self.entered.line,
            &self.entered.profile,
        );
    }
}

impl SessionState {
    pub(super) fn end_claims(&self) {
        self.revoke_claims(|_| Some(ClaimError::Ended));
    }

    /// Revokes the claims that the session's new rights do not allow.
    pub(super) fn review_claims(&self, grant: &Grant) {
        self.revoke_claims(|name| {
            let topic = (&name.topic).into();
            let subscribing = (!grant.subscribes(&topic, None)).then_some(Denied::Subscribe);
            subscribing
                .or(grant.work(&topic).err())
                .map(ClaimError::Denied)
        });
    }

    /// Abandoned claims outlive their sessions, so an identity gets twice as many as its sessions can have.
    fn charge_claim(&self) -> Result<Charge, ClaimError> {
        let sessions_max = self.access.sessions_max().unwrap_or(usize::MAX);
        let max = sessions_max.saturating_mul(2 * self.subscriptions_max());
        let charge =
            self.account()
                .charge(Resource::Claims, 1, Capacity::UNLIMITED.for_account(max));
        charge.map_err(|_| ClaimError::Full(format!("the identity has {max} claims, including those whose TTL has yet to pass, which is its limit")))
    }

    fn bytes_of_claim(&self, topic: &Topic) -> usize {
        MembershipQuota::bytes_of(&self.routes.scope, &topic.into(), &Profile::default())
    }

    fn revoke_claims(&self, reason: impl Fn(&Name) -> Option<ClaimError>) {
        if self.claims.lock().count() > 0 {
            self.node.claims.revoke_of(self.id.number(), reason);
        }
    }
}

impl ClaimUsage {
    fn count(&self) -> usize {
        Arc::strong_count(&self.tickets) - 1
    }
}

fn refusal(error: SubscribeError) -> ClaimError {
    match error {
        SubscribeError::Denied(denied) => denied.into(),
        SubscribeError::Ended => ClaimError::Ended,
        SubscribeError::Join(error) => ClaimError::Full(error.to_string()),
        error => ClaimError::Full(error.to_string()),
    }
}
