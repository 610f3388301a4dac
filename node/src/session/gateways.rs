//! The parts of a session's API that only gateways need.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tidings_bounds::accounts::Account;
use tidings_membership::{Metadata, Pattern, Profile, QueueGroup, Topic};
use tidings_transport::BudgetShare;

use super::errors::{BroadcastError, SubscribeError};
use super::{Session, SessionState};
use crate::core::access::compiled_permissions::Target;
use crate::core::access::grant::Grant;
use crate::core::access::permissions::Denied;
use crate::core::broker::Reach;
use crate::core::broker::receipt::Receipt;
use crate::core::message::Message;
use crate::core::routing::inbox_locations::is_inbox;
use crate::features::operations::WORK;

/// Methods for [gateways](crate::gateway).
impl Session {
    /// Checks that the session may send the node a request with this subject, a topic
    /// or pattern: it needs the permission to publish there.
    ///
    /// # Errors
    /// When the permissions do not allow it. The refusal is counted and logged.
    pub fn may_ask(&self, subject: &Pattern) -> Result<(), BroadcastError> {
        match &self.state.grant {
            Some(grant) => Ok(grant.ask(subject)?),
            None => Ok(()),
        }
    }

    /// Checks that the session may listen to what the node reports under this subject:
    /// it needs the permission to subscribe to it.
    ///
    /// # Errors
    /// When the permissions do not allow it. The refusal is counted and logged.
    pub fn may_listen(&self, subject: &Pattern) -> Result<(), SubscribeError> {
        match &self.state.grant {
            Some(grant) => Ok(grant.listen(subject)?),
            None => Ok(()),
        }
    }

    /// Checks that the session may [work](Self::work) on the jobs of these topics.
    ///
    /// # Errors
    /// When its rights do not allow it. The refusal is counted and logged.
    pub fn may_work(&self, topics: &Pattern) -> Result<(), Denied> {
        self.state.authorise(&WORK, Target::of(topics))
    }

    /// Returns the size of the largest message that the session may publish, headers included.
    pub fn payload_bytes_max(&self) -> usize {
        self.state.payload_bytes_max()
    }

    /// Checks that the session may make one more subscription like this, and makes none.
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe). A denied permission is counted and logged.
    pub fn may_subscribe(
        &self,
        pattern: &Pattern,
        queue: Option<QueueGroup>,
    ) -> Result<(), SubscribeError> {
        let profile = Profile {
            agent: self.state.agent.clone(),
            queue,
            metadata: Metadata::default(),
        };
        let subscriptions = self.state.subscriptions.lock();
        let (mut count, mut bytes) = (subscriptions.made.len(), subscriptions.share.bytes());
        let admitted = self
            .state
            .admit_subscription(pattern, &profile, &mut count, &mut bytes);
        admitted.map(drop)
    }

    /// Returns the [tags](crate::SubscribeOptions::tag) of the session's subscriptions that get the messages of
    /// this topic outside a queue group. It does not read the session's other subscriptions.
    pub fn tags_of(&self, topic: &Topic) -> Vec<u64> {
        let routes = self.state.routes.read();
        let matching = routes.matching(topic);
        let own = matching
            .local()
            .filter(|subscriber| subscriber.session == self.state.id);
        own.map(|subscriber| subscriber.tag).collect()
    }

    /// Leaves the session out of [lists of agents](crate::Node::agents). This is for sessions that
    /// stand for no agent, such as one that a gateway shares among its callers.
    pub fn unlist(&self) {
        self.state.is_listed.store(false, Relaxed);
    }

    /// Reserves a part of the bytes that may wait on the node (`waiting_bytes_max` of [`Limits`](crate::config::Limits)).
    /// For callers that buffer data for the session outside its mailbox, as gateways do.
    pub fn hold(&self) -> BudgetShare {
        self.state.budget.part()
    }

    /// Returns the account that pays for the session. A gateway charges it for whatever else it holds for the client.
    pub fn account(&self) -> &Arc<Account> {
        self.state.account()
    }

    /// Delivers the node's answer to a request of the agent. For [gateways](crate::gateway).
    ///
    /// The session's own subscriptions get it. Other subscribers on this node get it only if the session may
    /// publish on its topic, and the answer then counts towards its rates. If a session has permissions, an
    /// answer on a reply inbox never reaches other subscribers of `_INBOX.>`, and nobody else at all if the
    /// session itself listens there.
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast), but permission to subscribe to the topic is enough.
    pub fn answered_by_node(&self, mut answer: Message) -> Result<Receipt, BroadcastError> {
        let state = &*self.state;
        if let Some(grant) = &state.grant
            && !grant.subscribes(&(&answer.topic).into(), None)
        {
            grant.publish(&answer.topic)?;
        }
        state.check(&answer, &answer.payload)?;
        state.stamp(&mut answer);
        Ok(match &state.grant {
            Some(grant) => state.answer_within(grant, answer),
            None => state.broadcast_unchecked(answer, Reach::ThisNode),
        })
    }
}

impl SessionState {
    // The caller names the reply topic. That must not let it publish more than it could by itself, and must
    // not let others read what only the caller may see.
    fn answer_within(&self, grant: &Grant, answer: Message) -> Receipt {
        let topic = answer.topic.clone();
        let may_publish = || grant.publishes(&topic) && self.take_rate(&topic).is_ok();
        let (is_listening, has_others) = {
            let routes = self.routes.read();
            let matching = routes.matching(&topic);
            let sessions = || matching.all_local().map(|subscriber| subscriber.session);
            (
                sessions().any(|id| id == self.id),
                sessions().any(|id| id != self.id),
            )
        };
        // NATS users also give each client a prefix such as `_INBOX_ann`.
        let is_private = is_inbox(&topic) || is_listening && topic.as_str().starts_with("_INBOX");
        match is_private {
            true if has_others && !is_listening && may_publish() => {
                self.send_unchecked(answer, |subscriber| subscriber.is_private)
            }
            false if has_others && may_publish() => {
                self.broadcast_unchecked(answer, Reach::ThisNode)
            }
            _ => self.send_unchecked(answer, |subscriber| subscriber.session == self.id),
        }
    }
}
