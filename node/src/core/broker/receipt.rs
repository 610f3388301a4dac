use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::core::flow::full_queues::BlockingQueue;

/// The immediate result of publishing a message, on the node that took it.
///
/// It does not say that anybody has received the message yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct Receipt {
    /// The number of subscriptions on this node that took the message.
    pub local: usize,
    /// The number of other live nodes to which it was handed.
    pub nodes: usize,
    /// The number of nodes that are down, and that get it if they return within the [hold](crate::config::LinksConfig::hold).
    #[serde(default)]
    pub held: usize,
    /// The number of subscriptions on this node, and of other
    /// nodes, for which it was dropped because a queue was full.
    ///
    /// They are counted in [`Stats`](crate::monitoring::Stats).
    pub dropped: usize,
    #[serde(skip)]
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
