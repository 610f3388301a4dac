//! The parts of a session's API that only gateways need.

use std::sync::atomic::Ordering::Relaxed;

use tidings_membership::{Metadata, Pattern, Profile, QueueGroup};
use tidings_transport::BudgetShare;

use super::Session;
use super::errors::{BroadcastError, SubscribeError};
use crate::core::access::compiled_permissions::Target;
use crate::core::access::operations::WORK;
use crate::core::access::permissions::Denied;

/// Methods for [gateways](crate::gateway).
impl Session {
    /// Checks that the session may send the node a request with this subject, a topic
    /// or pattern: it needs the permission to publish there.
    ///
    /// # Errors
    /// When the permissions do not allow it. The refusal is counted and logged.
    pub fn may_ask(&self, subject: &Pattern) -> Result<(), BroadcastError> {
        match &self.state.grant {
            Some(grant) => Ok(grant.publish_all(subject)?),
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
            Some(grant) => Ok(grant.subscribe(subject, None)?),
            None => Ok(()),
        }
    }

    /// Checks that the session may [work](Self::work) on the jobs of these topics.
    ///
    /// # Errors
    /// When its rights do not allow it. The refusal is counted and logged.
    pub fn may_work(&self, topics: &Pattern) -> Result<(), Denied> {
        let target = Target {
            topics,
            is_own_job: false,
        };
        let counters = &self.state.node.broker.counters;
        self.state.access.authorise(&WORK, Some(target), counters)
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

    /// Leaves the session out of [lists of agents](crate::Node::agents). This is for sessions that
    /// stand for no agent, such as one that a gateway shares among its callers.
    pub fn unlist(&self) {
        self.state.is_listed.store(false, Relaxed);
    }

    /// Reserves a part of the bytes that may wait on the node (`waiting_bytes_max` of [`Limits`](crate::config::Limits)).
    /// For callers that buffer data for the session outside its mailbox, as gateways do.
    pub fn hold(&self) -> BudgetShare {
        self.state.node.budget.part()
    }
}
