use std::sync::Arc;

use tidings::Node;

use super::config::McpConfig;
use super::inbox::inboxes::Inboxes;
use super::pending_receives::PendingReceives;
use crate::common::long_answers::LongAnswerPool;
use crate::common::long_requests::LongRequestSlots;
use crate::common::publishers::PublisherSessions;

/// The state that all requests share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) node: Node,
    pub(super) config: McpConfig,
    pub(super) inboxes: Arc<Inboxes>,
    /// The sessions of callers that publish.
    pub(super) publishers: Arc<PublisherSessions>,
    /// Places for calls that wait or listen.
    pub(super) long_requests: LongRequestSlots,
    /// The calls that wait for messages.
    pub(super) pending_receives: PendingReceives,
    /// Builds long answers.
    pub(super) long_answers: LongAnswerPool,
}
