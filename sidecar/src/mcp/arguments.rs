//! The arguments of the tools. Models see the comments
//! on the fields as descriptions in the tools' schemas.

use rmcp::schemars::{self, JsonSchema};
use serde::{Deserialize, Serialize};

/// The encoding of a payload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(super) enum Encoding {
    /// Plain text.
    #[default]
    #[serde(rename = "utf-8")]
    Text,
    /// Base64, for payloads that are not UTF-8 text.
    #[serde(rename = "base64")]
    Base64,
}

/// A header of a message.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with name and value")]
pub(super) struct Header {
    /// The header's name, such as `content-type`.
    pub(super) name: String,
    /// The header's value.
    pub(super) value: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PublishArguments {
    /// The topic to publish on, such as `builds.frontend`: tokens separated by
    /// dots, without spaces and wildcards. To answer a message, use its `reply_to`.
    pub(super) topic: String,
    /// The content of the message.
    pub(super) payload: String,
    /// The encoding of `payload`.
    #[serde(default)]
    pub(super) encoding: Encoding,
    /// Headers to send along.
    #[serde(default)]
    pub(super) headers: Vec<Header>,
    /// Whether agents that subscribe within a day get this message first, until another kept one
    /// replaces it. For a current state, such as a status.
    #[serde(default)]
    pub(super) keep: bool,
    /// A topic for answers, to which you have subscribed.
    pub(super) reply_to: Option<String>,
    /// One of your inboxes. You then publish as the agent of that inbox: the inbox
    /// itself does not get the message, and you may answer messages that came to it.
    pub(super) inbox: Option<String>,
    /// The scope of the topic, if it is not your own. Do not combine it with `inbox`.
    pub(super) scope: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SubscribeArguments {
    /// Topics or patterns: `*` matches one token, `>` at the end
    /// matches all that follow, as in `builds.*` and `builds.>`.
    #[schemars(length(min = 1, max = 100))]
    pub(super) topics: Vec<String>,
    /// Your name in lists of members.
    pub(super) agent: Option<String>,
    /// A group whose members share the work: each message
    /// goes to one of them. By default you get every message.
    pub(super) queue: Option<String>,
    /// Information about yourself for lists of members.
    pub(super) metadata: Option<serde_json::Map<String, serde_json::Value>>,
    /// The scope of the topics, if it is not your own.
    pub(super) scope: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReceiveArguments {
    /// The inbox that `subscribe` returned.
    pub(super) inbox: String,
    /// How many seconds to wait for a message if there is none. 0 does not wait. Wait
    /// for less time than your host does, which is often 60 seconds: not every host
    /// reports that it has given up, and then the messages of this call are lost.
    #[serde(default = "wait_seconds")]
    #[schemars(range(min = 0, max = 240))]
    pub(super) wait_seconds: u64,
    /// The maximum number of messages to return.
    #[serde(default = "messages_max")]
    #[schemars(range(min = 1, max = 1000))]
    pub(super) messages_max: usize,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UnsubscribeArguments {
    /// The inbox that `subscribe` returned.
    pub(super) inbox: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RequestArguments {
    /// The topic to send the request to.
    pub(super) topic: String,
    /// The content of the request.
    pub(super) payload: String,
    /// The encoding of `payload`.
    #[serde(default)]
    pub(super) encoding: Encoding,
    /// Headers to send along.
    #[serde(default)]
    pub(super) headers: Vec<Header>,
    /// How many seconds to wait for the answer. Many hosts give up a call after 60 seconds.
    #[serde(default = "wait_seconds")]
    #[schemars(range(min = 1, max = 240))]
    pub(super) timeout_seconds: u64,
    /// The scope of the topic, if it is not your own.
    pub(super) scope: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct MembersArguments {
    /// A topic, to list everybody that receives its messages. Or a pattern,
    /// to list only those that subscribed to exactly this pattern.
    pub(super) topic: String,
    /// The scope of the topic, if it is not your own.
    pub(super) scope: Option<String>,
    /// The maximum number of members to return.
    #[serde(default = "items_max")]
    #[schemars(range(min = 1, max = 1000))]
    pub(super) items_max: usize,
    /// The `next` of the previous answer, to continue the list.
    pub(super) after: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TopicsArguments {
    /// The scope, if it is not your own.
    pub(super) scope: Option<String>,
    /// The maximum number of topics to return.
    #[serde(default = "items_max")]
    #[schemars(range(min = 1, max = 1000))]
    pub(super) items_max: usize,
    /// The `next` of the previous answer, to continue the list.
    pub(super) after: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NodesArguments {}

fn wait_seconds() -> u64 {
    20
}

fn messages_max() -> usize {
    50
}

fn items_max() -> usize {
    100
}
