//! What nodes ask each other about the inboxes of agents: a line of JSON, and data behind it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidings::{GATEWAY_ANSWER_BYTES_MAX, GATEWAY_QUESTION_BYTES_MAX};

use crate::mcp::format::results::to_json;

/// A question of a node whose agent has an inbox at another node. That node trusts it to have
/// authenticated the agent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct InboxQuestion {
    /// The secret in the inbox's handle.
    pub(crate) secret: String,
    /// The agent's identity. `None` on a node without identities.
    pub(crate) identity: Option<String>,
    /// The number of the agent's call, which is random. All questions of a call have it.
    pub(crate) call: u64,
    pub(crate) action: InboxAction,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InboxAction {
    /// Take messages out of the inbox. The node has the first `from` bytes of the result.
    Receive {
        messages_max: usize,
        from: usize,
        /// The agent's cursor. A result for it fits into one answer, and needs no confirmation.
        #[serde(default)]
        cursor: Option<String>,
        #[serde(default)]
        takes_parts: bool,
    },
    /// The node has the whole result of `Receive`.
    Confirm,
    /// The data is the next part of the arguments of `Publish`.
    Part,
    /// Publish a message. The data is the last part of the arguments.
    Publish,
    /// End the inbox.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InboxAnswer {
    /// The data is the result, or a part of it that `rest` bytes follow.
    Result { rest: usize },
    /// The data is the sentence for the agent.
    Failed,
    /// This identity has no such inbox.
    Unknown,
    /// The messages of this call have returned to the inbox.
    Returned,
}

pub(crate) fn encode(head: &impl Serialize, data: &[u8]) -> Bytes {
    [&to_json(head)[..], b"\n", data].concat().into()
}

/// Decodes a question or an answer. Returns `None` if this version does not know it.
pub(crate) fn decode<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Option<(T, &'a [u8])> {
    let end = text.iter().position(|byte| *byte == b'\n')?;
    let head = serde_json::from_slice(&text[..end]).ok()?;
    Some((head, &text[end + 1..]))
}

/// The name under which the nodes ask each other.
pub(crate) const GATEWAY: &str = "mcp";
/// Room for the line of JSON, which may have an identity with escapes.
const HEAD_BYTES: usize = 2 << 10;
/// The most data in a question.
pub(crate) const PART_BYTES: usize = GATEWAY_QUESTION_BYTES_MAX - HEAD_BYTES;
/// The most data in an answer.
pub(crate) const PAGE_BYTES: usize = GATEWAY_ANSWER_BYTES_MAX - HEAD_BYTES;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_with_the_longest_identity_fits_and_is_decoded() {
        let question = InboxQuestion {
            secret: "0".repeat(32),
            identity: Some("\"".repeat(128)),
            call: u64::MAX,
            action: InboxAction::Receive {
                messages_max: 1_000,
                from: usize::MAX,
                cursor: Some("0".repeat(64)),
                takes_parts: true,
            },
        };
        let text = encode(&question, &[b'\n'; PART_BYTES]);
        assert!(text.len() <= GATEWAY_QUESTION_BYTES_MAX);
        let (decoded, data) = decode::<InboxQuestion>(&text).unwrap();
        assert_eq!(
            (decoded.identity, data.len()),
            (question.identity, PART_BYTES)
        );
        for unknown in [&b"{}"[..], b"\n", b"\"later\"\n", b"\xff\n"] {
            assert!(decode::<InboxAnswer>(unknown).is_none());
        }
    }
}
