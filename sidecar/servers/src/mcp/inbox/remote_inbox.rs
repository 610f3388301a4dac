use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidings::claims::ClaimReason;
use tidings::gateway::CallError;
use tidings::{Node, Pattern, Receipt, Topic};
use tokio::time::{Instant, sleep};

use super::inbox_call::{InboxAction, InboxAnswer, InboxQuestion, InboxReply, WithData};
use super::inbox_handle::InboxHandle;
use super::owner::Owner;
use super::reader::Wanted;
use super::taken_jobs::Pickup;
use crate::mcp::format::arguments::PublishArguments;
use crate::mcp::format::claims::{ClaimOutcome, ReleaseResult};
use crate::mcp::format::job_arguments::ReportJobArguments;
use crate::mcp::format::results::{ReceiveResult, to_json};
use crate::mcp::format::tool_error::ToolError;
use crate::mcp_json::parse_answer;

/// An inbox of another node, for an agent that has come to this one.
pub(crate) struct RemoteInbox<'a> {
    pub(crate) node: &'a Node,
    pub(crate) handle: InboxHandle,
    pub(crate) caller: Owner,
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
    /// lets a call wait.
    async fn receive_once(
        &self,
        wanted: Wanted,
        wait: Duration,
    ) -> Result<ReceiveResult, ToolError> {
        let call = rand::random();
        let action = InboxAction::Receive {
            messages_max: wanted.messages_max,
            cursor: wanted.cursor.map(|cursor| cursor.to_string()),
            whole: wanted.whole,
        };
        let Some(json) = self.send(call, action, Bytes::new(), wait).await? else {
            return Ok(ReceiveResult::default());
        };
        let result: ReceiveResult = self.parse(&json)?;
        if result.is_empty() || wanted.cursor.is_some() {
            return Ok(result);
        }
        // Until the inbox's node knows that the messages have arrived, another call may get them.
        let confirmed = self.send(call, InboxAction::Confirm, Bytes::new(), Duration::ZERO);
        Ok(confirmed.await?.map(|_| result).unwrap_or_default())
    }

    /// Makes the next call repeat the result that has this cursor.
    pub(crate) async fn repeat(&self, cursor: String) -> Result<(), ToolError> {
        self.at_once(InboxAction::Repeat(cursor)).await.map(drop)
    }

    /// Publishes a message as the agent of the inbox. A call that may have arrived is not repeated,
    /// so that nothing is published twice.
    pub(crate) async fn publish(
        &self,
        given: &PublishArguments,
        wait: Duration,
    ) -> Result<Receipt, ToolError> {
        let published = self
            .ask(0, InboxAction::Publish, to_json(given), wait)
            .await;
        let published = published.map_err(|error| match error {
            CallError::Unreachable { node } => ToolError::unknown_outcome(&node),
            CallError::NoRoom { .. } => ToolError::no_room(),
            error => ToolError::nothing_published(error),
        })?;
        self.parse(&self.result(published)?.unwrap_or_default())
    }

    /// Waits until the inbox has a job that matches the pattern. The inbox's node may wait for less
    /// time than `wait`.
    pub(crate) async fn await_job(
        &self,
        pattern: &Pattern,
        wait: Duration,
    ) -> Result<(), ToolError> {
        let action = InboxAction::AwaitJob(pattern.clone());
        self.send(0, action, Bytes::new(), wait).await.map(drop)
    }

    /// Returns the unanswered job that matches the pattern, if the inbox has one.
    pub(crate) async fn pick_up_job(&self, pattern: &Pattern) -> Result<Pickup, ToolError> {
        self.parse(&self.at_once(InboxAction::ClaimJob(pattern.clone())).await?)
    }

    /// Passes on a report about a job.
    pub(crate) async fn report_job(&self, report: ReportJobArguments) -> Result<(), ToolError> {
        self.at_once(InboxAction::ReportJob(report)).await.map(drop)
    }

    /// Claims a topic if it is free. The inbox's node may wait for less time than `wait`.
    pub(crate) async fn claim_topic(
        &self,
        topic: &Topic,
        reason: Option<ClaimReason>,
        wait: Duration,
    ) -> Result<ClaimOutcome, ToolError> {
        let action = InboxAction::ClaimTopic(topic.clone());
        let reason = reason.map_or_else(Bytes::new, |reason| reason.to_string().into());
        let outcome = self.send(0, action, reason, wait).await?;
        self.parse(&outcome.unwrap_or_default())
    }

    pub(crate) async fn release_topic(&self, topic: &Topic) -> Result<ReleaseResult, ToolError> {
        let action = InboxAction::ReleaseTopic(topic.clone());
        self.parse(&self.at_once(action).await?)
    }

    /// Ends the inbox.
    pub(crate) async fn end(&self) -> Result<(), ToolError> {
        self.at_once(InboxAction::End).await.map(drop)
    }

    /// Asks for something for which the inbox need not wait.
    async fn at_once(&self, action: InboxAction) -> Result<Bytes, ToolError> {
        let answer = self.send(0, action, Bytes::new(), Duration::ZERO).await?;
        Ok(answer.unwrap_or_default())
    }

    /// Asks again while there is no link, for some seconds.
    async fn send(
        &self,
        call: u64,
        action: InboxAction,
        data: Bytes,
        wait: Duration,
    ) -> Result<Option<Bytes>, ToolError> {
        let mut tries = TRIES_MAX;
        loop {
            match self.ask(call, action.clone(), data.clone(), wait).await {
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
        data: Bytes,
        wait: Duration,
    ) -> Result<InboxReply, CallError> {
        let question = InboxQuestion {
            secret: self.handle.secret.clone(),
            caller: self.caller.clone(),
            call,
            action,
        };
        let InboxHandle {
            node, incarnation, ..
        } = &self.handle;
        let call = WithData(question, data);
        self.node.call(node, *incarnation, &call, wait).await
    }

    /// Returns the data of an answer, or `None` if the messages have returned to the inbox.
    fn result(&self, WithData(answer, data): InboxReply) -> Result<Option<Bytes>, ToolError> {
        match answer {
            InboxAnswer::Result {} => Ok(Some(data)),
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

    fn parse<T: DeserializeOwned>(&self, json: &[u8]) -> Result<T, ToolError> {
        parse_answer(json).map_err(|_| ToolError::not_understood(&self.handle.node))
    }
}

/// How long to wait before asking again: about as long as a new link takes.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How often to ask again: for 5 s, as long as the other node waits for a confirmation.
const TRIES_MAX: usize = 250;
