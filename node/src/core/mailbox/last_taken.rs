use std::sync::Arc;

use tidings_membership::Topic;
use tokio::time::Instant;

use crate::core::message::Message;
use crate::core::message::sender::Sender;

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
