use std::fmt::Debug;
use std::sync::Arc;

use tidings_membership::MemberId;

/// Reports that an agent has acknowledged a message for a member.
pub(crate) trait Acknowledge: Debug + Send + Sync {
    fn acknowledge(&self, member: MemberId);
}

/// The means to acknowledge a message, if its publisher waits for that. A clone of a message has
/// none.
#[derive(Debug, Default)]
pub(crate) struct AckTicket(pub(crate) Option<Arc<dyn Acknowledge>>);

impl Clone for AckTicket {
    fn clone(&self) -> Self {
        Self(None)
    }
}

/// Acknowledges a message for one membership of the agent.
/// [`Delivery::acknowledger`](crate::Delivery::acknowledger) returns it.
#[derive(Debug, Clone)]
pub struct Acknowledger {
    pub(crate) ticket: Arc<dyn Acknowledge>,
    pub(crate) member: MemberId,
}

impl Acknowledger {
    /// Tells the publisher that the agent is done with the message: it has stored it,
    /// for example, or acted on it. A second call changes nothing. Nor does a call
    /// after the session has ended or the publisher has stopped waiting.
    pub fn acknowledge(&self) {
        self.ticket.acknowledge(self.member);
    }
}
