use std::sync::Arc;
use std::time::Duration;

use tidings::Node;

use super::config::McpConfig;
use super::format::tool_error::ToolError;
use super::inbox::agent_inbox::AgentInbox;
use super::inbox::attachment::Attachment;
use super::inbox::inbox_handle::InboxHandle;
use super::inbox::inboxes::Inboxes;
use super::inbox::owner::Owner;
use super::inbox::remote_inbox::RemoteInbox;
use super::pending_receives::PendingReceives;
use crate::callers::caller::Caller;

/// The state that all requests share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) node: Node,
    pub(super) config: McpConfig,
    pub(super) inboxes: Arc<Inboxes>,
    /// The calls that wait for messages.
    pub(super) pending_receives: PendingReceives,
}

/// The attached agent that has sent a request.
#[derive(Clone)]
pub(crate) struct AttachedCaller {
    pub(super) handle: String,
    pub(super) inbox: Arc<AgentInbox>,
    /// The cursor of the last result that has reached the agent.
    pub(super) cursor: Option<String>,
}

/// The inbox that an agent names. It may be at another node, because a balancer gives each request
/// to any node.
pub(super) enum FoundInbox<'a> {
    Here(InboxHandle, Arc<AgentInbox>),
    Elsewhere(RemoteInbox<'a>),
}

impl Shared {
    /// Finds the inbox with this handle. Whether another node has it is known only when that node
    /// is asked. `unknown` makes the error from the expiry of inboxes.
    pub(super) fn find_inbox(
        &self,
        caller: &Caller,
        handle: &str,
        unknown: fn(Duration) -> ToolError,
    ) -> Result<FoundInbox<'_>, ToolError> {
        let unknown = || unknown(self.config.inbox_expiry.get());
        let handle = InboxHandle::parse(handle).ok_or_else(unknown)?;
        if handle.node != *self.node.name() {
            return Ok(FoundInbox::Elsewhere(RemoteInbox {
                node: &self.node,
                handle,
                caller: Owner::of(caller),
                unknown: unknown(),
            }));
        }
        let inboxes = &self.inboxes;
        let inbox = inboxes.find(&handle.secret, &Owner::of(caller));
        Ok(FoundInbox::Here(handle, inbox.ok_or_else(unknown)?))
    }

    /// Acts on a notification if it cancels a call. The inbox repeats a result that was already sent.
    pub(super) async fn cancel(&self, caller: &Caller, message: &[u8]) {
        let Some(call) = self.pending_receives.cancel(message, &caller.access) else {
            return;
        };
        // A notification has no response that could report an error.
        match self.find_inbox(caller, &call.inbox, ToolError::unknown_inbox) {
            Ok(FoundInbox::Here(_, inbox)) => inbox.repeat(&call.cursor),
            Ok(FoundInbox::Elsewhere(inbox)) => _ = inbox.repeat(call.cursor).await,
            Err(_) => {}
        }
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
