use std::fmt::Display;
use std::time::Duration;

use anyhow::anyhow;
use tidings::NodeId;
use tidings::access::Denied;
use tidings::claims::ClaimError;
use tidings::errors::{BroadcastError, OpenError, RecvError, SubscribeError};
use tidings::gateway::CallError;
use tidings::jobs::JobError;
use tidings::requests::RequestError;

use crate::callers::long_answers::LongAnswerError;
use crate::callers::long_requests::TooManyLongRequests;
use crate::callers::publishers::PublisherError;
use crate::operations::context::OperationError;

/// Why an inbox cannot be opened. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InboxError {
    /// The node has the maximum number of inboxes.
    #[error(
        "this node has {max} inboxes, which is its limit (mcp.inboxes_max): unsubscribe from one that you do not need, or try again in some minutes"
    )]
    TooMany { max: usize },
    /// The identity has the maximum number of inboxes.
    #[error(
        "you have {max} inboxes, which is the limit (mcp.inboxes_per_identity_max): unsubscribe from one that you do not need, or try again in some minutes"
    )]
    TooManyOfIdentity { max: usize },
    /// The node refuses a new session.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The node refuses the subscription.
    #[error(transparent)]
    Subscribe(#[from] SubscribeError),
}

/// Why a tool failed, as a sentence for the model that
/// called it. It includes advice on what to do next.
#[derive(Debug, Clone)]
pub(crate) struct ToolError(pub(crate) String);

impl ToolError {
    /// An argument is invalid.
    pub(crate) fn argument(name: &str, problem: impl Display) -> Self {
        Self(format!("{name}: {problem}."))
    }

    /// The caller has no inbox with this handle.
    pub(crate) fn unknown_inbox(expiry: Duration) -> Self {
        let seconds = expiry.as_secs_f64();
        Self(format!(
            "You have no such inbox. An inbox ends {seconds} s after the last receive, and when its node restarts. Its claims end with it. Call subscribe for a new one."
        ))
    }

    /// The caller has no inbox with this handle, and wanted to use it for jobs.
    pub(crate) fn unknown_job_inbox(expiry: Duration) -> Self {
        let seconds = expiry.as_secs_f64();
        Self(format!(
            "You have no such inbox. An inbox ends {seconds} s after its last use, and when its node restarts. Its claims then end, and its unfinished jobs go to other workers. Call take_job without an inbox for a new one."
        ))
    }

    /// The caller has no inbox with this handle, and wanted to use it for claims.
    pub(crate) fn unknown_claim_inbox(expiry: Duration) -> Self {
        let seconds = expiry.as_secs_f64();
        Self(format!(
            "You have no such inbox, so you have lost its claims. An inbox ends {seconds} s after its last use, and when its node restarts. Call claim without an inbox for a new one."
        ))
    }

    /// The node of the inbox gives an answer that this version does not understand, or none.
    pub(crate) fn not_understood(node: &NodeId) -> Self {
        Self(format!(
            "Your inbox is on the node {node}, which does not answer: it may run another version. Connect to that node, or call subscribe for a new one."
        ))
    }

    /// The link to the inbox's node was lost while that published a message.
    pub(crate) fn unknown_outcome(node: &NodeId) -> Self {
        Self(format!(
            "It is not known whether the message was published: the link to the node {node}, which has your inbox, was lost."
        ))
    }

    /// A message is too long, or too much data is waiting.
    pub(crate) fn no_room() -> Self {
        Self("The message is too long (payload_bytes_max), or too much data is already waiting. Send a shorter one, send the data as a stream, or try again later.".into())
    }

    /// A call failed before the message was published.
    pub(crate) fn nothing_published(error: CallError) -> Self {
        Self(format!("Nothing was published. {}", Self::from(error).0))
    }

    /// Returns the sentence. If it quotes a long argument, the middle is left out.
    pub(crate) fn shortened(self) -> String {
        const HALF: usize = 2_000;
        let text = self.0;
        if text.len() <= 2 * HALF {
            return text;
        }
        let head = text.floor_char_boundary(HALF);
        let tail = text.floor_char_boundary(text.len() - HALF);
        format!("{}…{}", &text[..head], &text[tail..])
    }

    /// The node is leaving.
    pub(crate) fn leaving() -> Self {
        Self(
            "This node is leaving the cluster. Call again in a while, or connect to another node."
                .into(),
        )
    }
}

impl From<Denied> for ToolError {
    fn from(denied: Denied) -> Self {
        Self(format!(
            "Denied: {denied}. Use something that you have permission for, or ask the operator of the node."
        ))
    }
}

impl From<CallError> for ToolError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable { node } => Self(format!(
                "Your inbox is on the node {node}, which cannot be reached. Call again in a while, or call subscribe for a new one."
            )),
            CallError::NotUnderstood { node } => Self::not_understood(&node),
            error => Self(format!("There is no answer: {error}. Try again later.")),
        }
    }
}

impl From<BroadcastError> for ToolError {
    fn from(error: BroadcastError) -> Self {
        match error {
            BroadcastError::Denied(denied) => denied.into(),
            BroadcastError::PayloadTooLarge { .. } | BroadcastError::TooLargeForNode { .. } => {
                Self(format!(
                    "Nothing was published: {error}. With these tools, send a shorter payload, or send it in parts."
                ))
            }
            BroadcastError::Payload { .. } => Self(format!(
                "Nothing was published: {error}. Correct the payload."
            )),
            BroadcastError::RateExceeded { .. } => Self(format!(
                "Nothing was published: {error}. If you and another agent only answer each other, stop."
            )),
            BroadcastError::Keep(error @ tidings::kept::KeepError::NotStored(_)) => {
                Self(format!("The node's disk has failed: {error}."))
            }
            BroadcastError::Ended => Self::leaving(),
            error => Self(format!("Nothing was published: {:#}.", anyhow!(error))),
        }
    }
}

impl From<RequestError> for ToolError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Publish(error) => error.into(),
            RequestError::NoResponders { .. } => Self(format!(
                "The request reached nobody: {error}. Call topics to see which topics have subscribers, or try again later."
            )),
            RequestError::Failed { .. } => Self(format!("The request has arrived, but {error}")),
            error => Self(format!(
                "There is no answer: {error}. A subscriber may still act on the request. Try again with a longer timeout_seconds."
            )),
        }
    }
}

impl From<JobError> for ToolError {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Refused(error) => error.into(),
            JobError::Denied(denied) => denied.into(),
            JobError::Ended => Self::leaving(),
            JobError::Stopped(reason) => Self(format!(
                "This job is no longer yours, because {reason}. Stop working on it."
            )),
            JobError::State { .. } => Self(format!("Nothing was changed, because {error}.")),
            error => Self(format!("The call has failed: {error}.")),
        }
    }
}

impl From<ClaimError> for ToolError {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::Denied(denied) => denied.into(),
            error => Self(format!("You do not hold the claim: {error}.")),
        }
    }
}

impl From<InboxError> for ToolError {
    fn from(error: InboxError) -> Self {
        match error {
            InboxError::Subscribe(SubscribeError::Denied(denied)) => denied.into(),
            error => Self(format!("No inbox was opened: {:#}.", anyhow!(error))),
        }
    }
}

impl From<RecvError> for ToolError {
    fn from(error: RecvError) -> Self {
        match error {
            RecvError::NodeStopped => Self::leaving(),
            error => Self(format!(
                "This inbox has ended: {error}. Call subscribe for a new one."
            )),
        }
    }
}

impl From<TooManyLongRequests> for ToolError {
    fn from(error: TooManyLongRequests) -> Self {
        Self(format!(
            "Nothing was done: {error}. Call again with wait_seconds 0, or try again later."
        ))
    }
}

impl From<PublisherError> for ToolError {
    fn from(error: PublisherError) -> Self {
        Self(format!("Nothing was published: {error}. Try again later."))
    }
}

impl From<LongAnswerError> for ToolError {
    fn from(error: LongAnswerError) -> Self {
        Self(format!("There is no answer: {error}. Try again later."))
    }
}

impl From<OperationError> for ToolError {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Invalid(problem) => Self(format!("Invalid arguments: {problem}.")),
            OperationError::Denied(denied) => denied.into(),
            OperationError::Job(error) => error.into(),
            OperationError::History(error) => Self(format!("Refused: {error}.")),
            OperationError::LongAnswer(error) => error.into(),
            OperationError::LongRequests(error) => error.into(),
            OperationError::SharedSession(error) => error.into(),
            OperationError::OwnSession(error) => Self(format!(
                "Nothing was done: {error}. Call again with wait_seconds 0, or try again later."
            )),
        }
    }
}
