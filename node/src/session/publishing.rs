//! Publishing: the ways in which a session sends messages.

use std::sync::Arc;

use tidings_identity::NodeId;
use tidings_membership::{MemberId, Pattern, Topic};

use super::receipt::{Dispatch, Receipt};
use super::session_error::BroadcastError;
use super::{Session, SessionState};
use crate::assured::Assured;
use crate::assured::outcome::AssuredOptions;
use crate::assured::quorum::{count_receivers, members_min};
use crate::batch::Batch;
use crate::broker::Reach;
use crate::broker::batch_limit::BatchLimit;
use crate::broker::envelope::Recipients;
use crate::broker::outgoing::Publisher;
use crate::changes::is_change;
use crate::flow::congestion::Congestion;
use crate::last_values::keep::{KEEP_HEADER, Keep, KeepError};
use crate::message::{ExtrasSlot, Message};
use crate::routing::inbox_locations::is_inbox;
use crate::routing::peer_handle::PeerHandle;

/// How a session publishes a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BroadcastOptions {
    /// The recipients of the message. Default [everyone](Audience::Everyone).
    pub to: Audience,
    /// Whether the session's own subscriptions receive nothing. Default false. A
    /// [member](Audience::Member) that is named receives the message in any case.
    pub skip_own: bool,
}

/// The recipients of a message, among the members of its topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Audience {
    /// Every member on every node.
    #[default]
    Everyone,
    /// The members on the publisher's node. The message never leaves it.
    ThisNode,
    /// The members on this node.
    Node(NodeId),
    /// This member only, on whatever node it is. The message keeps its order among all that the
    /// session publishes. If the membership ends while the message is under way, nobody receives it.
    Member(MemberId),
}

impl Session {
    /// Sends a message to every subscriber of its topic on every node, once for each membership.
    ///
    /// # Errors
    /// See [`BroadcastError`]; nobody has received the message then.
    pub fn broadcast(&self, message: Message) -> Result<Receipt, BroadcastError> {
        self.state.publish(message, false, Reach::Everywhere)
    }

    /// Like [`broadcast`](Self::broadcast), with options: to one node or member only, or not to this
    /// session itself.
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast), and when the named node is not live or this node does not
    /// show the named member.
    pub fn broadcast_with(
        &self,
        message: Message,
        options: BroadcastOptions,
    ) -> Result<Receipt, BroadcastError> {
        let skip_own = options.skip_own;
        match options.to {
            Audience::Everyone => self.state.publish(message, skip_own, Reach::Everywhere),
            Audience::ThisNode => self.state.publish(message, skip_own, Reach::ThisNode),
            Audience::Node(node) => self.publish_to(&node, message, skip_own),
            Audience::Member(member) => self.publish_to_member(member, message),
        }
    }

    /// Publishes a message like [`broadcast_with`](Self::broadcast_with), followed by copies of it
    /// with other payloads. This is several times as fast as a call for each.
    ///
    /// Returns the sum of the receipts, and how many payloads of `more` it has published. It stops
    /// before a payload that would be refused or that might find no room, and after 64 KiB. It may
    /// publish none of them. Call it again for the rest, after waiting for [room](Self::room).
    ///
    /// # Errors
    /// As [`broadcast_with`](Self::broadcast_with) for `first`; nothing is published then.
    pub fn broadcast_batch<'a>(
        &self,
        mut first: Message,
        more: impl IntoIterator<Item = &'a [u8]>,
        options: BroadcastOptions,
    ) -> Result<(Receipt, usize), BroadcastError> {
        let state = &*self.state;
        let mut more = more.into_iter().peekable();
        if more.peek().is_none() || options.to != Audience::Everyone || !state.may_batch(&first) {
            return Ok((self.broadcast_with(first, options)?, 0));
        }
        state.check(&first)?;
        first.extras = ExtrasSlot::default();
        let (node, routes) = (&state.node, &*state.routes);
        let matching = routes.matching(&first.topic);
        state.stamp_if_asked(&mut first);
        let first = Arc::new(first);
        let (headers, bytes_max) = (first.headers.as_block().len(), state.payload_bytes_max());
        let more = more.take_while(|payload| {
            headers + payload.len() <= bytes_max
                && node
                    .schemas
                    .check(&routes.scope, &first.topic, payload)
                    .is_ok()
        });
        let publisher = state.publisher(&first, options.skip_own);
        let more = BatchLimit::of_publisher(&matching, publisher, &first).take(&first, more);
        let (routes, batch) = (
            (routes, &matching),
            Batch::new(&first, &more).sent_by(state.named_sender()),
        );
        state.count_usage(&first.topic, batch.len(), || batch.size_bytes());
        let dispatch = node
            .broker
            .broadcast(routes, publisher, Reach::Everywhere, &batch);
        Ok((state.settle(dispatch), more.len()))
    }

    /// Removes the [kept](Message::kept) message of a topic on all nodes. Subscribers get nothing.
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast).
    pub fn clear_kept(&self, topic: &Topic) -> Result<(), BroadcastError> {
        let mut message = Message::new(topic.clone(), "");
        message.headers.set(KEEP_HEADER, "clear");
        self.broadcast(message).map(drop)
    }

    /// [`broadcast_with`](Self::broadcast_with) and `skip_own`.
    #[doc(hidden)]
    pub fn broadcast_from(&self, message: Message) -> Result<Receipt, BroadcastError> {
        self.state.publish(message, true, Reach::Everywhere)
    }

    /// [`broadcast_with`](Self::broadcast_with) to [`Audience::ThisNode`].
    #[doc(hidden)]
    pub fn local_broadcast(&self, message: Message) -> Result<Receipt, BroadcastError> {
        self.state.publish(message, false, Reach::ThisNode)
    }

    /// [`broadcast_with`](Self::broadcast_with) to [`Audience::ThisNode`] and `skip_own`.
    #[doc(hidden)]
    pub fn local_broadcast_from(&self, message: Message) -> Result<Receipt, BroadcastError> {
        self.state.publish(message, true, Reach::ThisNode)
    }

    /// [`broadcast_with`](Self::broadcast_with) to an [`Audience::Node`].
    #[doc(hidden)]
    pub fn direct(&self, to: &NodeId, message: Message) -> Result<Receipt, BroadcastError> {
        self.publish_to(to, message, false)
    }

    /// [`broadcast_with`](Self::broadcast_with) to an [`Audience::Node`] and `skip_own`.
    #[doc(hidden)]
    pub fn direct_from(&self, to: &NodeId, message: Message) -> Result<Receipt, BroadcastError> {
        self.publish_to(to, message, true)
    }

    /// [`broadcast_with`](Self::broadcast_with) to an [`Audience::Member`].
    #[doc(hidden)]
    pub fn send_to(&self, member: MemberId, message: Message) -> Result<Receipt, BroadcastError> {
        self.publish_to_member(member, message)
    }

    /// Publishes the node's answer to a request of the agent, to the subscribers on this node only.
    /// The topic may be one that the session may subscribe to, even if it may not publish there.
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast).
    #[doc(hidden)]
    pub fn answered_by_node(&self, mut answer: Message) -> Result<Receipt, BroadcastError> {
        if let Some(grant) = &self.state.grant
            && !grant.subscribes(&Pattern::from(&answer.topic), None)
        {
            grant.publish(&answer.topic)?;
        }
        self.state.check(&answer)?;
        answer.extras = ExtrasSlot::default();
        Ok(self.state.deliver(answer, false, Reach::ThisNode))
    }

    fn publish_to(
        &self,
        to: &NodeId,
        mut message: Message,
        skips_itself: bool,
    ) -> Result<Receipt, BroadcastError> {
        if *to == self.state.node.node {
            return self.state.publish(message, skips_itself, Reach::ThisNode);
        }
        let _span = self.state.accept(&mut message)?;
        self.state.stamp(&mut message);
        let message = Arc::new(message);
        let remote = self.state.node.broker.remote(to);
        let remote = remote.ok_or_else(|| BroadcastError::UnknownNode { node: to.clone() })?;
        Ok(self.state.send(&message, &remote, Recipients::Node))
    }

    fn publish_to_member(
        &self,
        member: MemberId,
        mut message: Message,
    ) -> Result<Receipt, BroadcastError> {
        let _span = self.state.accept(&mut message)?;
        self.state.stamp(&mut message);
        let message = Arc::new(message);
        let SessionState { node, routes, .. } = &*self.state;
        let shown = node.membership.view();
        let shown = shown.member(&routes.scope, &message.topic, member);
        let unknown = || BroadcastError::UnknownMember {
            member,
            topic: message.topic.clone(),
        };
        let on = shown.ok_or_else(unknown)?.node;
        if on != node.node {
            // The peer may have gone down since the view was made.
            let remote = node.broker.remote(&on).ok_or_else(unknown)?;
            let recipients = Recipients::Member(member);
            return Ok(self.state.send(&message, &remote, recipients));
        }
        let publisher = self.state.publisher(&message, false);
        let broker = &node.broker;
        let dispatch = broker.send_to_member(routes, publisher, member, &message);
        Ok(self.state.settle(dispatch))
    }

    /// Like [`broadcast`](Self::broadcast), and reports the outcome of the message for
    /// every member that this node shows now.
    ///
    /// The returned future is ready as soon as each member has taken the message, or
    /// acknowledged it if the options ask for that, or can do so no longer. It is ready
    /// at the latest after the timeout. Meanwhile the node sends the message again if
    /// it was lost with a link, and no member receives it twice.
    ///
    /// A repeated message may arrive after others that were published later, but the
    /// assured messages of a session keep their order among each other. An assured
    /// message is never dropped because of [congestion](Congestion). Like any other, it
    /// may ask the session to wait for [room](Self::room).
    ///
    /// A message to nobody is complete, unless it [requires members](Message::requiring_members).
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast), when required members are missing, and when more than 256
    /// queue groups on one other node would receive the message, or too many assured messages are
    /// open. The limits are 256 messages of a session, 4,096 messages and 262,144 members of the
    /// node, and their share of the bytes that may wait on the node.
    pub fn broadcast_assured(
        &self,
        mut message: Message,
        options: AssuredOptions,
    ) -> Result<Assured, BroadcastError> {
        let _span = self.state.accept(&mut message)?;
        let members_min = members_min(&message)?;
        let mut message = self.state.number(message);
        self.state.stamp(&mut message);
        let message = Arc::new(message);
        let SessionState { node, routes, .. } = &*self.state;
        let publisher = Publisher {
            congestion: Congestion::Ask,
            ..self.state.publisher(&message, false)
        };
        let view = node.membership.view();
        let topic = Pattern::from(&message.topic);
        let members = view.members(&routes.scope, &topic);
        let count = count_receivers(&members);
        if count < members_min {
            return Err(BroadcastError::TooFewMembers {
                members: count,
                min: members_min,
            });
        }
        let members = (members, &*view);
        let (accepted, dispatch) = node
            .broker
            .broadcast_assured(routes, publisher, &message, options, members)?;
        self.state.settle(dispatch);
        let tracker = Arc::clone(&node.broker.assured_tracker);
        Ok(Assured::new(tracker, accepted, options))
    }

    /// Waits until there is room for the next message. Returns at once if there is room.
    ///
    /// Publishing itself never waits. A publisher that awaits `room` after each message
    /// whose receipt says [`must_wait`](Receipt::must_wait) is slowed to the speed of its slowest
    /// subscriber on any node, or of the slowest link. None of its messages is dropped
    /// for lack of room as long as its subscribers read. This is certain only if their
    /// mailboxes can hold what is under way to them: up to half of `publish_window_bytes`
    /// ([`Limits`](crate::Limits)) for each publisher on another node.
    ///
    /// The call waits only while a subscriber reads, and for each of them at most
    /// `publish_wait_max`. After that, the overflow policy of the slow subscriber decides.
    /// A mailbox that drops its oldest messages never makes a publisher wait. A publisher
    /// whose messages are [dropped](Congestion::Drop) on congestion never waits either.
    pub async fn room(&self) {
        let wait_max = self.state.node.limits.publish_wait_max.get();
        self.state.full_queues.room(wait_max).await;
    }
}

impl SessionState {
    fn publisher(&self, message: &Message, skips_itself: bool) -> Publisher {
        Publisher {
            session: self.id,
            skips_itself,
            congestion: self.congestion.of(message),
            wait_max: self.node.limits.publish_wait_max.get(),
        }
    }

    fn publish(
        &self,
        mut message: Message,
        skips_itself: bool,
        reach: Reach,
    ) -> Result<Receipt, BroadcastError> {
        let keep = Keep::of(&message)?;
        let has_own_rules = || is_inbox(&message.topic) || is_change(&message.topic);
        if keep.is_some() && (matches!(reach, Reach::ThisNode) || has_own_rules()) {
            return Err(KeepError::Audience.into());
        }
        let _span = self.admit_message(&mut message, keep)?;
        if matches!(reach, Reach::Everywhere) && is_change(&message.topic) {
            message = self.number(message);
        }
        match keep {
            Some(keep) => self.keep(message, skips_itself, keep),
            None => Ok(self.deliver(message, skips_itself, reach)),
        }
    }

    #[cold]
    fn keep(
        &self,
        message: Message,
        skips_itself: bool,
        keep: Keep,
    ) -> Result<Receipt, BroadcastError> {
        let publisher = self.publisher(&message, skips_itself);
        let mut message = match keep {
            Keep::Clear => Message::new(message.topic, ""),
            Keep::For(_) => message,
        };
        self.stamp(&mut message);
        let broker = &self.node.broker;
        Ok(self.settle(broker.broadcast_kept(&self.routes, publisher, message, keep)?))
    }

    /// Broadcasts a chunk of a stream. It is no message of the agent, so no rate counts it.
    pub(crate) fn publish_chunk(&self, chunk: Message) {
        let is_allowed = self
            .grant
            .as_ref()
            .is_none_or(|own| own.publishes(&chunk.topic));
        if is_allowed && self.check(&chunk).is_ok() {
            self.deliver(chunk, false, Reach::Everywhere);
        }
    }

    #[inline(always)]
    fn deliver(&self, mut message: Message, skips_itself: bool, reach: Reach) -> Receipt {
        let publisher = self.publisher(&message, skips_itself);
        let broker = &self.node.broker;
        let routes = (&*self.routes, &self.routes.matching(&message.topic));
        // After the lookup, so that every subscriber in the routes has had time to ask.
        self.stamp_if_asked(&mut message);
        let message = Arc::new(message);
        let batch = Batch::single(&message).sent_by(self.named_sender());
        self.settle(broker.broadcast(routes, publisher, reach, &batch))
    }

    /// Sends a message to these recipients on one peer.
    fn send(&self, message: &Arc<Message>, remote: &PeerHandle, recipients: Recipients) -> Receipt {
        let publisher = self.publisher(message, false);
        let (broker, routes) = (&self.node.broker, &self.routes);
        self.settle(broker.send_to_peer(routes, publisher, remote, recipients, message))
    }

    /// Returns the receipt of a message. [`Session::room`] waits for its full queues from now on.
    #[inline]
    fn settle(&self, dispatch: Dispatch) -> Receipt {
        if !dispatch.full_queues.is_empty() {
            self.full_queues.add(dispatch.full_queues);
        }
        dispatch.receipt
    }

    /// Adds a change number if the message is on a topic of MCP server changes.
    fn number(&self, message: Message) -> Message {
        let Self { node, routes, .. } = self;
        node.broker.changes.number(&routes.scope, message)
    }
}
