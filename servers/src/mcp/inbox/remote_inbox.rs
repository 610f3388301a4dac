use std::time::Duration;

use tidings::Node;
use tidings::gateway::CallError;
use tokio::time::{Instant, sleep};

use super::inbox_handle::InboxHandle;
use super::inbox_question::{
    GATEWAY, InboxAction, InboxAnswer, InboxQuestion, PART_BYTES, decode, encode,
};
use super::reader::Wanted;
use crate::mcp::format::arguments::PublishArguments;
use crate::mcp::format::results::{PublishResult, ReceiveResult, to_json};
use crate::mcp::format::tool_error::ToolError;

/// An inbox of another node, for an agent that has come to this one.
pub(crate) struct RemoteInbox<'a> {
    pub(crate) node: &'a Node,
    pub(crate) handle: InboxHandle,
    /// The agent's identity. `None` if this node has no identities.
    pub(crate) identity: Option<String>,
    /// The error if there is no such inbox.
    pub(crate) unknown: ToolError,
}

impl RemoteInbox<'_> {
    /// Waits for a message until `until`, and returns it with those behind it.
    pub(crate) async fn receive(
        &self,
        until: Instant,
        wanted: Wanted,
    ) -> Result<ReceiveResult, ToolError> {
        loop {
            let wait = until.saturating_duration_since(Instant::now());
            let result = self.receive_once(wanted, wait).await?;
            if !result.is_empty() || wait.is_zero() {
                return Ok(result);
            }
        }
    }

    /// Asks for messages once. The answer is empty if none came in the time that the inbox's node
    /// lets a question wait.
    async fn receive_once(
        &self,
        wanted: Wanted,
        wait: Duration,
    ) -> Result<ReceiveResult, ToolError> {
        let nothing = || Ok(ReceiveResult::default());
        let (call, mut json) = (rand::random(), Vec::new());
        loop {
            let from = json.len();
            let wait = if from == 0 { wait } else { Duration::ZERO };
            let action = InboxAction::Receive {
                messages_max: wanted.messages_max,
                from,
                cursor: wanted.cursor.map(|cursor| cursor.to_string()),
                takes_parts: wanted.takes_parts,
            };
            let Some((part, rest)) = self.ask_until_answered(call, action, wait).await? else {
                return nothing();
            };
            json.extend(part);
            if rest == 0 {
                break;
            }
            if json.len() + rest > self.result_bytes_max() {
                return Err(ToolError::not_understood(&self.handle.node));
            }
        }
        let result: Option<ReceiveResult> = serde_json::from_slice(&json).ok();
        let result = result.ok_or_else(|| ToolError::not_understood(&self.handle.node))?;
        if result.is_empty() || (wanted.cursor.is_some() && result.cursor.is_some()) {
            return Ok(result);
        }
        // Until the inbox's node knows that the messages have arrived, another call may get them.
        let confirmed = self.ask_until_answered(call, InboxAction::Confirm, Duration::ZERO);
        match confirmed.await? {
            Some(_) => Ok(result),
            None => nothing(),
        }
    }

    /// Publishes a message as the agent of the inbox. No question is repeated, so
    /// that nothing is published twice.
    pub(crate) async fn publish(
        &self,
        given: &PublishArguments,
    ) -> Result<PublishResult, ToolError> {
        let json = to_json(given);
        let last = json.len().saturating_sub(1) / PART_BYTES * PART_BYTES;
        let call = rand::random();
        for part in json[..last].chunks(PART_BYTES) {
            let added = self
                .ask(call, InboxAction::Part, part, Duration::ZERO)
                .await;
            let added = added.map_err(|error| ToolError::from(error).nothing_published())?;
            self.result(added)?;
        }
        let wait = self.node.config().limits.publish_wait_max.get();
        let published = self.ask(call, InboxAction::Publish, &json[last..], wait);
        let published = published.await.map_err(|error| match error {
            CallError::Unreachable { node } => ToolError::unknown_outcome(&node),
            error => ToolError::from(error).nothing_published(),
        })?;
        let result = self.result(published)?;
        let result = result.and_then(|(json, _)| serde_json::from_slice(&json).ok());
        result.ok_or_else(|| ToolError::not_understood(&self.handle.node))
    }

    /// Ends the inbox.
    pub(crate) async fn end(&self) -> Result<(), ToolError> {
        let ended = self.ask_until_answered(0, InboxAction::End, Duration::ZERO);
        ended.await.map(drop)
    }

    /// Asks again while there is no link, for some seconds.
    async fn ask_until_answered(
        &self,
        call: u64,
        action: InboxAction,
        wait: Duration,
    ) -> Result<Option<(Vec<u8>, usize)>, ToolError> {
        let mut tries = TRIES_MAX;
        loop {
            match self.ask(call, action.clone(), &[], wait).await {
                Ok(answer) => return self.result(answer),
                Err(CallError::Unreachable { .. }) if tries > 0 && !self.is_gone()? => {}
                Err(error) => return Err(error.into()),
            }
            tries -= 1;
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn ask(
        &self,
        call: u64,
        action: InboxAction,
        data: &[u8],
        wait: Duration,
    ) -> Result<(InboxAnswer, Vec<u8>), CallError> {
        let question = InboxQuestion {
            secret: self.handle.secret.clone(),
            identity: self.identity.clone(),
            call,
            action,
        };
        let InboxHandle {
            node, incarnation, ..
        } = &self.handle;
        let question = encode(&question, data);
        let answer = self
            .node
            .ask_gateway(node, *incarnation, GATEWAY, question, wait)
            .await?;
        let answer = decode(&answer).map(|(head, data)| (head, data.to_vec()));
        answer.ok_or_else(|| CallError::NotUnderstood { node: node.clone() })
    }

    /// Returns the data of an answer and the number of bytes that follow it; `None` if the messages
    /// have returned to the inbox.
    fn result(
        &self,
        (answer, data): (InboxAnswer, Vec<u8>),
    ) -> Result<Option<(Vec<u8>, usize)>, ToolError> {
        match answer {
            InboxAnswer::Result { rest } => Ok(Some((data, rest))),
            InboxAnswer::Returned => Ok(None),
            InboxAnswer::Unknown => Err(self.unknown.clone()),
            InboxAnswer::Failed => Err(ToolError(String::from_utf8_lossy(&data).into_owned())),
        }
    }

    /// Whether the inbox's node is considered dead, and may yet come back. Fails if the inbox has
    /// ended with that run of the node.
    fn is_gone(&self) -> Result<bool, ToolError> {
        let nodes = self.node.view().nodes();
        let home = nodes
            .iter()
            .find(|other| other.run.node == self.handle.node);
        match home {
            Some(home) if home.left || home.run.incarnation > self.handle.incarnation => {
                Err(self.unknown.clone())
            }
            home => Ok(home.is_some_and(|home| !home.live)),
        }
    }

    /// The longest result that is accepted. JSON takes up to eight bytes for one of a payload.
    fn result_bytes_max(&self) -> usize {
        8 * (self.node.config().limits.payload_bytes_max.get() + (128 << 10))
    }
}

/// How long to wait before asking again: about as long as a new link takes.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How often to ask again: for 5 s, as long as the other node waits for a confirmation.
const TRIES_MAX: usize = 250;
