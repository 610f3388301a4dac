//! The permissions of a session, and the consequences when they change.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use tidings_membership::{QueueGroup, Scope};

use super::{Session, SessionState, Subscription};
use crate::core::access::compiled_permissions::Target;
use crate::core::access::grant::Disallowed;
use crate::core::access::handle::{Access, Holder};
use crate::core::access::permissions::Denied;
use crate::core::mailbox::delivery::RecvError;
use crate::features::operations::Operation;

impl Session {
    /// Returns the access of the session.
    pub fn access(&self) -> &Access {
        &self.state.access
    }

    /// Checks that the session may see what is in this scope, or in the whole cluster
    /// if `scope` is none.
    ///
    /// # Errors
    /// When the permissions do not allow it. The refusal is counted and logged.
    pub fn sees(&self, scope: Option<&Scope>) -> Result<(), Denied> {
        let SessionState { node, routes, .. } = &*self.state;
        let counters = &node.broker.counters;
        self.state.access.sees(&routes.scope, scope, counters)
    }

    /// Waits for a [change](Access::change) of the permissions, and returns the
    /// memberships that ended because of it; none if all may stay. It returns each of
    /// them once, and may combine several changes. Cancelling the call loses nothing.
    pub async fn disallowed(&self) -> Vec<Disallowed> {
        match &self.state.grant {
            // Boxed, so that the future of an unrestricted session stays small.
            Some(grant) => Box::pin(grant.disallowed()).await,
            None => pending().await,
        }
    }
}

impl SessionState {
    /// Checks that the session has the rights for an operation. A refusal is counted and logged.
    pub(super) fn authorise(&self, operation: &Operation, on: Target<'_>) -> Result<(), Denied> {
        let counters = &self.node.broker.counters;
        self.access.authorise(operation.needs, Some(on), counters)
    }
}

impl Holder for SessionState {
    /// Ends the memberships that are no longer allowed. A membership that is made
    /// meanwhile is either checked against the new permissions or found here.
    fn review(&self) {
        let Some(grant) = &self.grant else { return };
        self.review_claims(grant);
        #[cfg(feature = "jobs")]
        if self.has_worked.load(SeqCst) {
            let jobs = &self.node.features.jobs;
            jobs.review_session(self.id.number(), grant);
        }
        let subscriptions = self.subscriptions.lock();
        let allows = |subscription: &Subscription| {
            grant.subscribes(
                &subscription.pattern,
                subscription.queue.as_ref().map(QueueGroup::as_str),
            )
        };
        let disallowed = subscriptions
            .made
            .iter()
            .filter(|(_, subscription)| !allows(subscription));
        let disallowed: Vec<_> = disallowed.map(|(member, _)| *member).collect();
        drop(subscriptions);
        let ended = disallowed.into_iter();
        let ended = ended.filter_map(|member| Some((self.take(member)?, member)));
        let ended: Vec<_> = ended.collect();
        self.end_memberships(&ended);
        grant.record_ended(ended.into_iter().map(|(subscription, member)| Disallowed {
            member,
            pattern: subscription.pattern,
        }));
    }

    fn update_sender(&self) {
        self.sender.rcu(|_| {
            self.access
                .sender(&self.node.broker.node, self.agent.as_ref())
        });
    }

    fn withdraw(self: Arc<Self>) {
        // The agent may come back with other credentials.
        self.suspend();
        self.end(RecvError::Withdrawn);
    }
}
