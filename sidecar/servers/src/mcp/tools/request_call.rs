//! The tools `request` and `get`, each of which returns one message.

use std::sync::Arc;
use std::time::Duration;

use tidings::requests::RequestError;
use tidings::{BroadcastOptions, Message, Receipt, Scope, Session};

use super::calls::{Call, WAIT_SECONDS_MAX};
use crate::api::message::MessageResult;
use crate::mcp::format::arguments::{GetArguments, PublishArguments, RequestArguments};
use crate::mcp::format::parsing::{build_message, check_range, parse_argument};
use crate::mcp::format::result_size::ITEMS_BYTES_MAX;
use crate::mcp::format::results::{GetResult, RequestResult};
use crate::mcp::format::tool_error::ToolError;
use crate::mcp::inbox::remote_inbox::RemoteInbox;
use crate::mcp::shared::FoundInbox;

impl Call<'_> {
    pub(super) async fn request(
        &self,
        mut given: RequestArguments,
    ) -> Result<RequestResult, ToolError> {
        self.continue_trace(&mut given.headers);
        let seconds = given.timeout_seconds;
        check_range("timeout_seconds", seconds, 1..=WAIT_SECONDS_MAX)?;
        let bytes_max = if given.whole {
            usize::MAX
        } else {
            ITEMS_BYTES_MAX
        };
        let payload = given.payload.clone();
        let message = build_message(&given.topic, payload, given.encoding, &given.headers)?;
        let scope = self.publish_scope(given.scope.take())?;
        let find = |handle| self.inbox(handle, ToolError::unknown_inbox);
        let inbox = given.inbox.as_deref().map(find);
        let inbox = inbox.transpose()?;
        let mut opened = None;
        let asker = match (&inbox, self.attached_session(&scope)) {
            (Some(FoundInbox::Here(_, inbox)), _) => &inbox.session,
            (_, Some(session)) => session,
            _ => {
                let session = self.caller.open_session(scope.clone()).map_err(|error| {
                    ToolError(format!(
                        "The request was not sent: {error}. Try again later."
                    ))
                })?;
                &opened.insert(session).0
            }
        };
        if *asker.scope() != scope {
            return Err(ToolError::argument("scope", "name the scope of `inbox`"));
        }
        asker.show_senders();
        let _place = self.caller.long_request_slot()?;
        let publish = |request| async {
            match &inbox {
                Some(FoundInbox::Elsewhere(inbox)) => publish_there(inbox, given, request).await,
                _ => Ok(publish_here(asker, request)?),
            }
        };
        let asking = asker.request_through(message, Duration::from_secs(seconds), publish);
        let answer = self.with_progress(asking).await??;
        drop(opened);
        self.present(answer, scope, bytes_max)
    }

    pub(super) fn get(&self, given: GetArguments) -> Result<GetResult, ToolError> {
        let topic = parse_argument("topic", &given.topic)?;
        let scope = self.publish_scope(given.scope)?;
        let session = self.caller.shared_session(&scope)?;
        let Some(kept) = session.kept(&topic)? else {
            return Ok(GetResult::default());
        };
        let RequestResult { answer, inbox } = self.present(kept, scope, ITEMS_BYTES_MAX)?;
        Ok(GetResult {
            found: true,
            message: Some(answer),
            inbox,
        })
    }

    /// Returns an answer, or its first part and an inbox with the others.
    fn present(
        &self,
        message: Arc<Message>,
        scope: Scope,
        bytes_max: usize,
    ) -> Result<RequestResult, ToolError> {
        let (answer, within) = match MessageResult::whole(&message, bytes_max) {
            Some((whole, _)) => (whole, None),
            None => MessageResult::part(&message, None),
        };
        let mut result = RequestResult {
            answer,
            inbox: None,
        };
        if within.is_some() {
            let (handle, inbox) = self.shared.inboxes.open(self.caller, scope, None).map_err(|error| {
                ToolError(format!("The answer has arrived, but it is too long to return without an inbox: {error}."))
            })?;
            inbox.hold_answer(message, within);
            result.inbox = Some(handle.to_string());
        }
        Ok(result)
    }
}

/// Publishes a request to everybody but the asker. Returns whether anybody else subscribes.
fn publish_here(asker: &Session, request: Message) -> Result<bool, RequestError> {
    let options = BroadcastOptions {
        skip_own: true,
        ..BroadcastOptions::default()
    };
    let (receipt, _) = asker.broadcast_pending(request, [], options)?;
    Ok(receipt.unconfirmed() != Receipt::default())
}

/// Like [`publish_here`], on the node of the asker's inbox. The answer still reaches this node,
/// because an answer to a reply inbox of unknown location goes to all nodes.
async fn publish_there(
    inbox: &RemoteInbox<'_>,
    given: RequestArguments,
    request: Message,
) -> Result<bool, ToolError> {
    let arguments = PublishArguments {
        topic: given.topic,
        payload: given.payload,
        encoding: given.encoding,
        headers: given.headers,
        keep: false,
        reply_to: request.reply_to.map(|topic| topic.to_string()),
        inbox: given.inbox,
        scope: None,
    };
    let sent = inbox.publish(&arguments, Duration::ZERO).await?;
    Ok([sent.local, sent.nodes, sent.held, sent.dropped] != [0; 4])
}
