use tidings::{MemberId, Pattern, QueueGroup};

/// A subscription of a client.
#[derive(Debug, Clone)]
pub(crate) struct Subscription {
    /// The client's own name for it.
    pub(crate) sid: Box<str>,
    pub(crate) pattern: Pattern,
    pub(crate) queue: Option<QueueGroup>,
    pub(crate) member: MemberId,
    /// The number of messages that the client has received.
    pub(crate) delivered: u64,
    /// It ends by itself after this many messages.
    pub(crate) max: Option<u64>,
}

impl Subscription {
    /// Whether the client has received the maximum.
    pub(crate) fn is_used_up(&self) -> bool {
        self.max.is_some_and(|max| self.delivered >= max)
    }
}
