use std::sync::Arc;

use crate::core::flow::full_queues::BlockingQueue;

/// The number of mailboxes and links that took a message. This does not say that
/// anybody has received it yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// Subscriptions on this node whose mailbox took the message.
    pub local: usize,
    /// Other live nodes whose link took the message.
    pub nodes: usize,
    /// Other nodes that are down, and for which the message is held. Each gets it if it returns
    /// within its [hold](crate::config::LinksConfig::hold).
    pub held: usize,
    /// Subscriptions on this node, and other nodes, for which the message was dropped
    /// because there was no room. They are counted in [`Stats`](crate::monitoring::Stats).
    pub dropped: usize,
    pub(crate) must_wait: bool,
}

impl Receipt {
    /// Whether the publisher should wait for [room](crate::Session::room) before its
    /// next message, so that none has to be dropped.
    pub fn must_wait(&self) -> bool {
        self.must_wait
    }
}

/// The delivery of one message so far.
#[derive(Debug, Default)]
pub(crate) struct Dispatch {
    pub(crate) receipt: Receipt,
    /// The number of peers for which the message was handed to a link, or dropped instead.
    pub(crate) peers: u64,
    /// The mailboxes and windows that ask the publisher to wait.
    pub(crate) full_queues: Vec<Arc<dyn BlockingQueue>>,
}
