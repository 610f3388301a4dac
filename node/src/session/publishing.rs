//! The methods with which a session publishes. They all lead to the [send path](super::send_path).

use std::iter;

use tidings_membership::Topic;

use super::Session;
use super::audience::BroadcastOptions;
use super::errors::BroadcastError;
use crate::core::broker::receipt::Receipt;
use crate::core::message::Message;
use crate::features::assured::Assured;
use crate::features::assured::outcome::AssuredOptions;
use crate::features::kept::pending_receipt::PendingReceipt;
use crate::features::kept::request::KEEP_HEADER;

impl Session {
    /// Sends a message to every subscriber of its topic on every node, once for each membership.
    ///
    /// The call never waits, except for a [kept](Message::kept) message on a node with a data directory. It then blocks
    /// its thread until the disk has the message, for up to 5 s. [`broadcast_async`](Self::broadcast_async) awaits that instead.
    ///
    /// # Errors
    /// See [`BroadcastError`].
    pub fn broadcast(&self, message: Message) -> Result<Receipt, BroadcastError> {
        self.broadcast_with(message, BroadcastOptions::default())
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
        let (receipt, _) = self.state.publish(message, iter::empty(), &options)?;
        Ok(receipt.block()?)
    }

    /// Like [`broadcast_with`](Self::broadcast_with), but does not block while a [kept](Message::kept) message is
    /// written. Messages that are under way at the same time share a sync.
    ///
    /// # Errors
    /// As [`broadcast_with`](Self::broadcast_with).
    pub async fn broadcast_async(
        &self,
        message: Message,
        options: BroadcastOptions,
    ) -> Result<Receipt, BroadcastError> {
        let (receipt, _) = self.state.publish(message, iter::empty(), &options)?;
        Ok(receipt.confirmed().await?)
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
        first: Message,
        more: impl IntoIterator<Item = &'a [u8]>,
        options: BroadcastOptions,
    ) -> Result<(Receipt, usize), BroadcastError> {
        let (receipt, count) = self.broadcast_pending(first, more, options)?;
        Ok((receipt.block()?, count))
    }

    /// Like [`broadcast_batch`](Self::broadcast_batch), but leaves waiting for the disk to the caller. For
    /// [gateways](crate::gateway).
    ///
    /// # Errors
    /// As [`broadcast_batch`](Self::broadcast_batch).
    pub fn broadcast_pending<'a>(
        &self,
        first: Message,
        more: impl IntoIterator<Item = &'a [u8]>,
        options: BroadcastOptions,
    ) -> Result<(PendingReceipt, usize), BroadcastError> {
        self.state.publish(first, more.into_iter(), &options)
    }

    /// Removes the [kept](Message::kept) message of a topic on all nodes. Subscribers get nothing.
    /// Like [`broadcast`](Self::broadcast), it blocks until the disk has the change.
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast).
    pub fn clear_kept(&self, topic: &Topic) -> Result<(), BroadcastError> {
        let mut message = Message::new(topic.clone(), "");
        message.headers.set(KEEP_HEADER, "clear");
        self.broadcast(message).map(drop)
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
    /// message is never dropped because of [congestion](crate::Congestion). Like any other, it
    /// may ask the session to wait for [room](Self::room).
    ///
    /// By default a message to nobody is [refused](Message::requiring_members). A member on a node that
    /// is down has the outcome [`NodeLost`](crate::assured::Outcome::NodeLost) for as long as messages are held for it.
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast), when required members are missing, and when more than 256
    /// queue groups on one other node would receive the message, or too many assured messages are
    /// open. The limits are 256 messages of a session, 4,096 messages and 262,144 members of the
    /// node, and their share of the bytes that may wait on the node.
    pub fn broadcast_assured(
        &self,
        message: Message,
        options: AssuredOptions,
    ) -> Result<Assured, BroadcastError> {
        self.state.publish_assured(message, options, false)
    }

    /// Like [`broadcast_assured`](Self::broadcast_assured), but leaves out the session's own members.
    ///
    /// # Errors
    /// As [`broadcast_assured`](Self::broadcast_assured).
    pub fn broadcast_assured_to_others(
        &self,
        message: Message,
        options: AssuredOptions,
    ) -> Result<Assured, BroadcastError> {
        self.state.publish_assured(message, options, true)
    }

    /// Waits until there is room for the next message. Returns at once if there is room.
    ///
    /// Publishing itself never waits for room. A publisher that awaits `room` after each message
    /// whose receipt says [`must_wait`](Receipt::must_wait) is slowed to the speed of its slowest
    /// subscriber on any node, or of the slowest link. None of its messages is dropped
    /// for lack of room as long as its subscribers read. This is certain only if their
    /// mailboxes can hold what is under way to them: up to half of `publish_window_bytes`
    /// ([`Limits`](crate::config::Limits)) for each publisher on another node.
    ///
    /// The call waits only while a subscriber reads, and for each of them at most
    /// `publish_wait_max`. After that, the overflow policy of the slow subscriber decides.
    /// A mailbox that drops its oldest messages never makes a publisher wait. A publisher
    /// whose messages are [dropped](crate::Congestion::Drop) on congestion never waits either.
    pub async fn room(&self) {
        let wait_max = self.state.node.limits.publish_wait_max.get();
        self.state.full_queues.room(wait_max).await;
    }
}
