//! The calls that nodes make about the inboxes of agents, and their answers.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidings::gateway::{Call, CallBody};
use tidings::{Pattern, Topic};

use super::owner::Owner;
use crate::mcp::format::job_arguments::ReportJobArguments;
use crate::mcp::format::results::to_json;
use crate::mcp::format::tool_error::ToolError;

/// The body of a call or an answer: a line of JSON, and data behind it.
pub(crate) struct WithData<Head>(pub(crate) Head, pub(crate) Bytes);

pub(crate) type InboxCall = WithData<InboxQuestion>;
pub(crate) type InboxReply = WithData<InboxAnswer>;

/// A question of a node whose agent has an inbox at another node. That node trusts it to have
/// authenticated the agent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct InboxQuestion {
    /// The secret in the inbox's handle.
    pub(crate) secret: String,
    #[serde(flatten)]
    pub(crate) caller: Owner,
    /// The number of the agent's call, which is random. All questions of a call have it.
    pub(crate) call: u64,
    pub(crate) action: InboxAction,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InboxAction {
    /// Take messages out of the inbox.
    Receive {
        messages_max: usize,
        /// The agent's cursor. A result for it needs no confirmation.
        #[serde(default)]
        cursor: Option<String>,
        /// See [`Wanted::whole`](super::reader::Wanted::whole).
        #[serde(default)]
        whole: bool,
    },
    /// The node has the whole result of `Receive`.
    Confirm,
    /// The agent has cancelled the call whose result had this cursor.
    Repeat(String),
    /// Publish a message. The data is the arguments.
    Publish,
    /// End the inbox.
    End,
    /// Wait until the inbox has a job that matches the pattern.
    AwaitJob(Pattern),
    /// Return the unanswered job that matches the pattern.
    ClaimJob(Pattern),
    /// Pass on a report about a job.
    ReportJob(ReportJobArguments),
    /// Claim a topic if it is free. The data is the reason.
    ClaimTopic(Topic),
    /// Release the claim on a topic.
    ReleaseTopic(Topic),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InboxAnswer {
    /// The data is the result. The braces make it an object in JSON, as peers expect.
    Result {},
    /// The data is the sentence for the agent.
    Failed,
    /// This identity has no such inbox.
    Unknown,
    /// The messages of this call have returned to the inbox.
    Returned,
}

impl Call for InboxCall {
    const NAME: &str = "mcp";
    type Answer = InboxReply;
}

impl<Head: Serialize + DeserializeOwned> CallBody for WithData<Head> {
    fn to_body(&self) -> Bytes {
        [&to_json(&self.0)[..], b"\n", &self.1].concat().into()
    }

    fn from_body(bytes: Bytes) -> Option<Self> {
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        let head = serde_json::from_slice(&bytes[..end]).ok()?;
        Some(Self(head, bytes.slice(end + 1..)))
    }
}

impl InboxReply {
    pub(crate) const DONE: Self = Self(InboxAnswer::Result {}, Bytes::new());
    pub(crate) const UNKNOWN: Self = Self(InboxAnswer::Unknown, Bytes::new());
    pub(crate) const RETURNED: Self = Self(InboxAnswer::Returned, Bytes::new());

    /// Returns the answer with a whole result in JSON, or with an error.
    pub(crate) fn new(result: Result<Bytes, ToolError>) -> Self {
        match result {
            Ok(json) => Self(InboxAnswer::Result {}, json),
            Err(error) => Self(InboxAnswer::Failed, error.shortened().into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_may_have_line_breaks_and_unknown_heads_are_refused() {
        let body = Bytes::from("{\"result\":{}}\na\nb");
        let reply = InboxReply::from_body(body.clone()).unwrap();
        assert_eq!(reply.0, InboxAnswer::Result {});
        assert_eq!(reply.1, "a\nb");
        assert_eq!(reply.to_body(), body);
        for unknown in [&b"{}"[..], b"\n", b"\"later\"\n", b"\xff\n"] {
            assert!(InboxReply::from_body(unknown.into()).is_none());
        }
    }
}
