use crate::core::message::Message;

/// How to treat a message when a subscriber's mailbox, or the path to another node, is half full. A
/// node that is down or does not answer counts as full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Congestion {
    /// Send the message, and ask the publisher to wait before the next one
    /// ([`Receipt::must_wait`](crate::Receipt::must_wait)). For publishers that want every
    /// message to arrive.
    #[default]
    Ask,
    /// Drop the message for this subscriber or node, count it, and report the loss there. The
    /// others get the message, and the publisher is never asked to wait. For messages that are only
    /// useful while they are new, such as the tokens of an answer.
    Drop,
}

impl Congestion {
    /// The header that sets `drop` for one message of a session that otherwise waits. Its name is
    /// compared without regard to case. Subscribers get it like any other header.
    pub const HEADER: &str = "Tidings-Congestion";

    /// Returns what applies to this message of a session.
    pub(crate) fn of(self, message: &Message) -> Self {
        match self {
            Self::Ask if message.headers.get_for_node(Self::HEADER) == Some("drop") => Self::Drop,
            setting => setting,
        }
    }
}
