use std::sync::Arc;

use tokio::time::Instant;

use crate::common::caller::Caller;
use crate::mcp::format::arguments::PublishArguments;
use crate::mcp::format::results::{PublishResult, ReceiveResult};
use crate::mcp::format::tool_error::ToolError;
use crate::mcp::inbox::agent_inbox::AgentInbox;
use crate::mcp::inbox::inbox_handle::InboxHandle;
use crate::mcp::inbox::reader::Wanted;
use crate::mcp::inbox::remote_inbox::RemoteInbox;
use crate::mcp::shared::Shared;

/// The inbox that an agent names. It may be at another node, because a balancer gives each request
/// to any node.
pub(crate) enum FoundInbox<'a> {
    Here {
        shared: &'a Shared,
        secret: String,
        inbox: Arc<AgentInbox>,
    },
    Elsewhere(RemoteInbox<'a>),
}

impl<'a> FoundInbox<'a> {
    /// Finds the inbox with this handle. Whether another node has it is known only when
    /// that node is asked.
    pub(crate) fn new(
        shared: &'a Shared,
        caller: &Caller,
        handle: &str,
    ) -> Result<Self, ToolError> {
        let node = &shared.node;
        let unknown = || ToolError::unknown_inbox(shared.config.inbox_expiry.get());
        let handle = InboxHandle::parse(handle).ok_or_else(unknown)?;
        if handle.node != *node.name() {
            return Ok(Self::Elsewhere(RemoteInbox {
                node,
                handle,
                identity: caller.identity(),
                unknown: unknown(),
            }));
        }
        let secret = handle.secret;
        let inbox = shared.inboxes.find(&secret, &caller.access);
        Ok(Self::Here {
            shared,
            inbox: inbox.ok_or_else(unknown)?,
            secret,
        })
    }

    /// Waits for a message until `until`, and returns it with those behind it. Cancelling the call
    /// loses no message that is not on its way to the agent.
    pub(crate) async fn receive(
        &self,
        until: Instant,
        wanted: Wanted,
    ) -> Result<ReceiveResult, ToolError> {
        match self {
            Self::Here { inbox, .. } => Ok(inbox.receive(until, wanted).await?),
            Self::Elsewhere(inbox) => inbox.receive(until, wanted).await,
        }
    }

    /// Publishes a message as the agent of the inbox.
    pub(crate) async fn publish(
        &self,
        given: PublishArguments,
    ) -> Result<PublishResult, ToolError> {
        match self {
            Self::Here { shared, inbox, .. } => {
                let wait = shared.node.config().limits.publish_wait_max.get();
                inbox.publish(given, wait).await
            }
            Self::Elsewhere(inbox) => inbox.publish(&given).await,
        }
    }

    /// Ends the inbox.
    pub(crate) async fn end(self) -> Result<(), ToolError> {
        match self {
            Self::Here { shared, secret, .. } => {
                shared.inboxes.end(&secret);
                Ok(())
            }
            Self::Elsewhere(inbox) => inbox.end().await,
        }
    }
}
