//! The first stage of the send path: decides whether a session may publish a message.
//!
//! Every rule for publishing is a step of [`admit`](SessionState::admit), and every rule for payloads
//! is a step of [`check`](SessionState::check). Each is written once, for single messages and
//! batches alike.

use std::sync::atomic::Ordering::Relaxed;

use tidings_membership::Topic;
use tokio::time::Instant;
use tracing::warn;

use super::SessionState;
use super::audience::Audience;
use super::errors::BroadcastError;
use crate::core::limits::ENVELOPE_BYTES_MAX;
use crate::core::message::Message;
use crate::core::routing::inbox_locations::is_inbox;
use crate::features::kept::request::{Keep, KeepError};
use crate::features::mcp_changes::is_change;
use crate::features::rates::Publication;
use crate::features::tool_rules;

/// The decision to publish a message.
pub(super) struct Admission {
    /// Set if the message is to be kept.
    pub(super) keep: Option<Keep>,
    /// Whether a rule has counted or changed this message, so that each further message needs its
    /// own admission.
    pub(super) is_single: bool,
}

impl SessionState {
    /// Applies all rules to a message. Only a plain broadcast to all nodes `may_be_kept`.
    #[inline(always)]
    pub(super) fn admit(
        &self,
        message: &mut Message,
        may_be_kept: bool,
    ) -> Result<Admission, BroadcastError> {
        let topic = &message.topic;
        let keep = Keep::of(message)?;
        if keep.is_some() && (!may_be_kept || is_inbox(topic) || is_change(topic)) {
            return Err(KeepError::Audience.into());
        }
        let mut is_single = false;
        if let Some(grant) = &self.grant {
            if let Some(payload) = tool_rules::restricted_payload(grant, message) {
                message.payload = payload;
                is_single = true;
            } else {
                is_single |= grant.publish(topic)?;
            }
            if let Some(reply_to) = &message.reply_to {
                grant.reply_to(reply_to)?;
            }
            if keep.is_some() {
                grant.store(topic)?;
                self.require_publish(topic)?;
            }
        }
        match keep {
            // Clearing a topic delivers nothing, so no schema applies.
            Some(Keep::Clear) => self.check_limits(message, &message.payload)?,
            _ => self.check(message, &message.payload)?,
        }
        if self.node.features.rates.any() {
            is_single |= self.take_rate(topic)?;
        }
        self.count_usage(topic, 1, || message.size_bytes());
        Ok(Admission { keep, is_single })
    }

    /// Refuses a session that may only reply on this topic. Jobs and kept messages are not replies.
    pub(super) fn require_publish(&self, topic: &Topic) -> Result<(), BroadcastError> {
        match &self.grant {
            Some(grant) if !grant.publishes(topic) => Ok(grant.publish_all(&topic.into())?),
            _ => Ok(()),
        }
    }

    /// Checks the message with this payload against the limits and the schemas of its topic.
    #[inline(always)]
    pub(super) fn check(&self, message: &Message, payload: &[u8]) -> Result<(), BroadcastError> {
        self.check_limits(message, payload)?;
        let schemas = &self.node.features.schemas;
        schemas.check(&self.routes.scope, &message.topic, payload)
    }

    #[inline(always)]
    fn check_limits(&self, message: &Message, payload: &[u8]) -> Result<(), BroadcastError> {
        let bytes = message.headers.as_block().len() + payload.len();
        let max = self.payload_bytes_max();
        if bytes > max {
            return Err(BroadcastError::PayloadTooLarge { bytes, max });
        }
        let bytes = message.topic.as_str().len();
        let max = self.node.limits.topic_bytes_max.get();
        if bytes > max {
            return Err(BroadcastError::TopicTooLong { bytes, max });
        }
        if self.has_ended() {
            return Err(BroadcastError::Ended);
        }
        Ok(())
    }

    /// Refuses an admitted message that exceeds the limit of a node that would get it. A message that `is_stored` as
    /// a kept one or in a history goes to every node.
    #[inline(always)]
    pub(super) fn check_peers(
        &self,
        message: &Message,
        to: &Audience,
        is_stored: bool,
    ) -> Result<(), BroadcastError> {
        match self.fits_all_peers(message, &message.payload) {
            true => Ok(()),
            false => self.check_each_peer(message, to, is_stored),
        }
    }

    /// Whether the message with this payload is certain to be within the limit of every peer.
    #[inline(always)]
    pub(super) fn fits_all_peers(&self, message: &Message, payload: &[u8]) -> bool {
        let frame_bytes = message.headers.as_block().len() + payload.len() + ENVELOPE_BYTES_MAX;
        let transport = self.node.transport.as_ref();
        transport.is_none_or(|transport| frame_bytes <= transport.lowest_frame_limit())
    }

    #[cold]
    fn check_each_peer(
        &self,
        message: &Message,
        to: &Audience,
        is_stored: bool,
    ) -> Result<(), BroadcastError> {
        let (broker, topic) = (&self.node.broker, &message.topic);
        let peers: Vec<_> = match to {
            Audience::Everyone if is_stored => broker.remotes.pin().values().cloned().collect(),
            Audience::Everyone => broker.peers_for(&self.routes, topic),
            Audience::ThisNode => Vec::new(),
            Audience::Node(node) => Vec::from_iter(broker.remote(node)),
            Audience::Member(member) => {
                let view = self.node.membership.view();
                let shown = view.member(&self.routes.scope, topic, *member);
                Vec::from_iter(shown.and_then(|shown| broker.remote(&shown.node)))
            }
        };
        let bytes = message.headers.as_block().len() + message.payload.len();
        let mut limits = peers.iter().map(|remote| {
            let frame_bytes = remote.peer.frame_bytes_max();
            (&remote.node, frame_bytes.saturating_sub(ENVELOPE_BYTES_MAX))
        });
        let Some((node, max)) = limits.find(|(_, max)| bytes > *max) else {
            return Ok(());
        };
        let node = node.clone();
        let error = BroadcastError::TooLargeForNode { node, bytes, max };
        if self.node.logged_peer_limit.record((), ()).is_some() {
            warn!(%topic, %error, "refused a message, because the limits of the nodes differ");
        }
        Err(error)
    }

    #[inline]
    pub(super) fn payload_bytes_max(&self) -> usize {
        let max = self.node.limits.payload_bytes_max.get();
        let grant = self.grant.as_ref();
        grant.map_or(max, |grant| grant.payload_bytes_max(max))
    }

    /// Counts a message towards the rates that apply to it. Returns whether there are any.
    #[cold]
    pub(super) fn take_rate(&self, topic: &Topic) -> Result<bool, BroadcastError> {
        let publication = Publication {
            scope: &self.routes.scope,
            topic,
            agent: self.agent.as_ref(),
            access: &self.access,
            session: self.id.number(),
        };
        let taken = self.node.features.rates.take(publication, Instant::now);
        taken.map_err(|exceeded| {
            self.node.broker.counters.denied_rate.fetch_add(1, Relaxed);
            if exceeded.is_first {
                self.log_loop(topic, exceeded.rate);
            }
            BroadcastError::RateExceeded {
                rate: exceeded.rate,
                retry_after: exceeded.retry_after,
            }
        })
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
        let bytes = bytes();
        let identity = self.access.name().to_owned();
        let mut usage = usage.lock();
        usage.identities.add(identity, messages, bytes);
        if !is_inbox(topic) {
            let scoped_topic = (self.routes.scope.clone(), topic.clone());
            usage.topics.add(scoped_topic, messages, bytes);
        }
    }
}
