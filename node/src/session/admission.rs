//! Decides whether a session may publish a message: by permissions, limits, schemas and rates.

use std::sync::atomic::Ordering::Relaxed;

use tidings_membership::Topic;
use tokio::time::Instant;

use super::SessionState;
use super::session_error::BroadcastError;
use crate::changes::is_change;
use crate::last_values::keep::{Keep, KeepError};
use crate::message::{ExtrasSlot, Message};
use crate::rates::{Exceeded, Publication};
use crate::routing::inbox_locations::is_inbox;
use crate::spans::OpenSpan;

impl SessionState {
    /// Admits a message on a way that keeps none. The caller holds its span until it is handed over.
    pub(super) fn accept(
        &self,
        message: &mut Message,
    ) -> Result<Option<OpenSpan<'_>>, BroadcastError> {
        match Keep::of(message)? {
            Some(_) => Err(KeepError::Audience.into()),
            None => self.admit_message(message, None),
        }
    }

    /// Like [`accept`](Self::accept), for a message whose wish to be kept the caller has read.
    #[inline]
    pub(super) fn admit_message(
        &self,
        message: &mut Message,
        keep: Option<Keep>,
    ) -> Result<Option<OpenSpan<'_>>, BroadcastError> {
        // A received message that is published again has those of its first way.
        message.extras = ExtrasSlot::default();
        if let Some(grant) = &self.grant {
            grant.publish(&message.topic)?;
        }
        match keep {
            Some(Keep::Clear) => self.check_limits(message)?,
            _ => self.check(message)?,
        }
        let broker = &self.node.broker;
        if broker.rates.any() {
            self.take_rate(&message.topic)?;
        }
        self.count_usage(&message.topic, 1, || message.size_bytes());
        let (scope, sender) = (&self.routes.scope, || self.sender.load_full());
        let tracer = broker.tracer.get();
        Ok(tracer.and_then(|tracer| tracer.publish(scope, message, sender)))
    }

    /// Whether copies of this message need no admission of their own, apart from their payloads.
    pub(super) fn may_batch(&self, first: &Message) -> bool {
        let (broker, topic) = (&self.node.broker, &first.topic);
        !is_change(topic)
            && self.grant.as_ref().is_none_or(|own| own.publishes(topic))
            && Keep::of(first) == Ok(None)
            && !broker.rates.apply_to(self.publication(topic))
            && !broker.tracer.get().is_some_and(|own| own.may_trace(first))
    }

    /// Counts published messages, if anybody has asked for the node's usage.
    #[inline]
    pub(super) fn count_usage(
        &self,
        topic: &Topic,
        messages: usize,
        bytes: impl FnOnce() -> usize,
    ) {
        let Some(usage) = self.node.usage.get() else {
            return;
        };
        let (bytes, identity) = (bytes(), self.access.name().to_owned());
        let mut usage = usage.lock();
        usage.identities.add(identity, messages, bytes);
        if !is_inbox(topic) {
            usage
                .topics
                .add((self.routes.scope.clone(), topic.clone()), messages, bytes);
        }
    }

    #[cold]
    fn take_rate(&self, topic: &Topic) -> Result<(), BroadcastError> {
        let broker = &self.node.broker;
        let taken = broker.rates.take(self.publication(topic), Instant::now);
        taken.map_err(
            |Exceeded {
                 rate,
                 retry_after,
                 is_first,
             }| {
                broker.counters.denied_rate.fetch_add(1, Relaxed);
                if is_first {
                    self.log_loop(topic, rate);
                }
                BroadcastError::RateExceeded { rate, retry_after }
            },
        )
    }

    fn publication<'a>(&'a self, topic: &'a Topic) -> Publication<'a> {
        Publication {
            scope: &self.routes.scope,
            topic,
            agent: self.agent.as_ref(),
            access: &self.access,
            session: self.id.number(),
        }
    }

    pub(super) fn payload_bytes_max(&self) -> usize {
        let max = self.node.limits.payload_bytes_max.get();
        let grant = self.grant.as_ref();
        grant.map_or(max, |own| own.payload_bytes_max(max))
    }

    /// Checks a message against the limits and the schemas of its topic.
    #[inline(always)]
    pub(super) fn check(&self, message: &Message) -> Result<(), BroadcastError> {
        self.check_limits(message)?;
        let Self { node, routes, .. } = self;
        node.schemas
            .check(&routes.scope, &message.topic, &message.payload)
    }

    #[inline]
    fn check_limits(&self, message: &Message) -> Result<(), BroadcastError> {
        let (bytes, max) = (message.size_bytes(), self.payload_bytes_max());
        if bytes > max {
            return Err(BroadcastError::PayloadTooLarge { bytes, max });
        }
        let max = self.node.limits.topic_bytes_max.get();
        let bytes = message.topic.as_str().len();
        if bytes > max {
            return Err(BroadcastError::TopicTooLong { bytes, max });
        }
        if self.node.has_stopped() || self.ended.load(Relaxed) {
            return Err(BroadcastError::Ended);
        }
        Ok(())
    }
}
