use std::sync::Arc;

use tidings_membership::{MemberId, QueueGroup, Topic};
use tokio::time::Instant;

use crate::core::message::Message;
use crate::core::message::acknowledger::Acknowledger;
use crate::core::message::sender::Sender;

/// An item that a session receives from its [`Inbox`](crate::Inbox).
#[derive(Debug, Clone)]
pub enum Delivery {
    /// A message for one of the session's subscriptions. If two of them match, the session gets
    /// the message twice.
    Message {
        /// The subscription that the message is for.
        member: MemberId,
        /// The tag that was given with that subscription.
        tag: u64,
        /// The queue group of that subscription, if it is in one.
        queue: Option<QueueGroup>,
        /// The message, shared with its other subscribers on this node.
        message: Arc<Message>,
    },
    /// The number of messages for this session that were lost at this point, because the mailbox
    /// was full. The inbox reports a publisher's losses before any later message of that publisher.
    Missed(u64),
}

impl Delivery {
    /// Returns the handle with which the agent acknowledges the message, if its publisher waits for
    /// that ([`WaitFor::Acknowledged`](crate::assured::WaitFor::Acknowledged)).
    pub fn acknowledger(&self) -> Option<Acknowledger> {
        match self {
            Self::Message {
                member, message, ..
            } => Some(Acknowledger {
                ticket: Arc::clone(message.ticket().0.as_ref()?),
                member: *member,
            }),
            Self::Missed(_) => None,
        }
    }
}

/// The subscription for which a message waits in a mailbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Addressee {
    pub(crate) member: MemberId,
    pub(crate) tag: u64,
    pub(crate) queue: Option<QueueGroup>,
}

/// Why a session receives nothing more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecvError {
    /// The session was dropped, or its agent has resumed one of its jobs on another node.
    #[error("the session has ended")]
    Ended,
    /// The mailbox was full, and its policy is to disconnect.
    #[error("the session was cut off: its mailbox was full, and {missed} messages were lost")]
    Overflow {
        /// The number of messages that were lost with the mailbox.
        missed: u64,
    },
    /// The session's access was withdrawn ([`Access::withdraw`](crate::access::Access::withdraw)).
    #[error("the session has ended: its access was withdrawn")]
    Withdrawn,
    /// The session was [finished](crate::Session::finish).
    #[error("the session was finished")]
    Finished,
    /// The node has stopped.
    #[error("the node has stopped")]
    NodeStopped,
}

/// The last message with a sender that was taken from a mailbox. The log of a loop names it.
#[derive(Debug, Clone)]
pub(crate) struct LastTaken {
    pub(crate) topic: Topic,
    pub(crate) sender: Arc<Sender>,
    pub(crate) at: Instant,
}

impl LastTaken {
    /// Describes a message that is taken now, if it has a sender.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        Some(Self {
            sender: Arc::clone(message.shared_sender()?),
            topic: message.topic.clone(),
            at: Instant::now(),
        })
    }
}
