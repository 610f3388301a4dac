use std::sync::Arc;

use tidings::Node;

use super::config::McpConfig;
use super::inbox::agent_inbox::AgentInbox;
use super::inbox::attachment::Attachment;
use super::inbox::inbox_handle::InboxHandle;
use super::inbox::inboxes::Inboxes;
use super::inbox::owner::Owner;
use super::pending_receives::PendingReceives;
use crate::common::caller::Caller;
use crate::common::long_answers::LongAnswerPool;
use crate::common::long_requests::LongRequestSlots;
use crate::common::publishers::PublisherSessions;
use crate::operations::context::Context;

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

/// The attached agent that has sent a request.
#[derive(Clone)]
pub(crate) struct AttachedCaller {
    pub(super) handle: String,
    pub(super) inbox: Arc<AgentInbox>,
    /// The cursor of the last result that has reached the agent.
    pub(super) cursor: Option<String>,
}

impl Shared {
    pub(super) fn for_operation(&self, caller: &Caller) -> Context {
        Context::of_caller(
            caller,
            &self.publishers,
            &self.long_requests,
            &self.long_answers,
        )
    }

    /// Finds the agent that this caller has attached to this node.
    pub(super) fn find_attached(
        &self,
        caller: &Caller,
        handle: &str,
        cursor: Option<&str>,
    ) -> Option<AttachedCaller> {
        let secret = InboxHandle::parse(handle)?.secret;
        let inbox = self.inboxes.find(&secret, &Owner::of(caller))?;
        inbox.attachment.get()?;
        Some(AttachedCaller {
            handle: handle.to_owned(),
            inbox,
            cursor: cursor.map(str::to_owned),
        })
    }
}

impl AttachedCaller {
    pub(super) fn attachment(&self) -> &Attachment {
        let attachment = self.inbox.attachment.get();
        attachment.expect("only an attached inbox is found")
    }
}
