//! The arguments of the tools. Models see the comments
//! on the fields as descriptions in the tools' schemas.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::api::message::{Encoding, Header};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PublishArguments {
    /// The topic to publish on, such as `builds.frontend`: tokens separated by
    /// dots, without spaces and wildcards. To answer a message, use its `reply_to`.
    pub(crate) topic: String,
    /// A text, or any other JSON value, which is sent as JSON.
    #[serde(deserialize_with = "payload")]
    #[schemars(schema_with = "any_value")]
    pub(crate) payload: String,
    /// The encoding of `payload`.
    #[serde(default)]
    pub(crate) encoding: Encoding,
    /// Headers to send along.
    #[serde(default)]
    pub(crate) headers: Vec<Header>,
    /// Whether agents that subscribe later get this message first, until another kept one
    /// replaces it. For a current state, such as a status.
    #[serde(default)]
    pub(crate) keep: bool,
    /// A topic for answers, to which you have subscribed.
    pub(crate) reply_to: Option<String>,
    /// One of your inboxes. You then publish as the agent of that inbox: the inbox
    /// itself does not get the message, and you may answer messages that came to it.
    pub(crate) inbox: Option<String>,
    /// The scope of the topic, if it is not your own. Do not combine it with `inbox`.
    pub(crate) scope: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SubscribeArguments {
    /// Topics or patterns: `*` matches one token, `>` at the end
    /// matches all that follow, as in `builds.*` and `builds.>`.
    #[serde(alias = "topic", deserialize_with = "one_or_more")]
    #[schemars(schema_with = "one_or_more_texts")]
    pub(crate) topics: Vec<String>,
    /// Your name in lists of members.
    pub(crate) agent: Option<String>,
    /// A group whose members share the work: each message
    /// goes to one of them. By default you get every message.
    pub(crate) queue: Option<String>,
    /// Information about yourself for lists of members.
    pub(crate) metadata: Option<serde_json::Map<String, Value>>,
    /// The scope of the topics, if it is not your own.
    pub(crate) scope: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReceiveArguments {
    /// The inbox that `subscribe` returned.
    pub(crate) inbox: String,
    /// The `cursor` of the last result that you got. With it, no message is lost if a call fails
    /// or times out. By default the call continues after the last result that the node has sent.
    pub(crate) cursor: Option<String>,
    /// How long to wait for a message. Some hosts give up a call after 5 seconds, and many after 60.
    #[serde(default = "wait_seconds")]
    #[schemars(range(min = 0, max = 240))]
    pub(crate) wait_seconds: u64,
    /// The maximum number of messages to return.
    #[serde(default = "messages_max")]
    #[schemars(range(min = 1, max = 1000))]
    pub(crate) messages_max: usize,
    /// Only for programs, because hosts cut long results: returns a long message whole.
    #[serde(default)]
    pub(crate) whole: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct UnsubscribeArguments {
    /// The inbox that `subscribe` returned.
    pub(crate) inbox: String,
}

/// The arguments of `unsubscribe` for an attached agent, whose inbox stays.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct UnsubscribeTopicsArguments {
    #[serde(alias = "topic", deserialize_with = "one_or_more")]
    pub(crate) topics: Vec<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RequestArguments {
    /// The topic to send the request to.
    pub(crate) topic: String,
    /// A text, or any other JSON value, which is sent as JSON.
    #[serde(deserialize_with = "payload")]
    #[schemars(schema_with = "any_value")]
    pub(crate) payload: String,
    /// The encoding of `payload`.
    #[serde(default)]
    pub(crate) encoding: Encoding,
    /// Headers to send along.
    #[serde(default)]
    pub(crate) headers: Vec<Header>,
    /// How long to wait for the answer. Many hosts give up a call after 60 seconds.
    #[serde(default = "timeout_seconds")]
    #[schemars(range(min = 1, max = 240))]
    pub(crate) timeout_seconds: u64,
    /// Only for programs, because hosts cut long results: returns a long answer whole.
    #[serde(default)]
    pub(crate) whole: bool,
    /// Your inbox in the same scope. You then ask as the agent of that inbox, and the inbox itself
    /// does not get the request.
    pub(crate) inbox: Option<String>,
    /// The scope of the topic, if it is not your own.
    pub(crate) scope: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GetArguments {
    /// The topic, without wildcards.
    pub(crate) topic: String,
    /// The scope of the topic, if it is not your own.
    pub(crate) scope: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodesArguments {
    /// The `next` of the previous answer, to continue the list.
    pub(crate) after: Option<String>,
}

pub(super) fn payload<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(match Value::deserialize(deserializer)? {
        Value::String(text) => text,
        other => other.to_string(),
    })
}

/// Names the types, because some hosts refuse a schema without any.
pub(super) fn any_value(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "anyOf": [
        { "type": "string" },
        { "type": "object" },
        { "type": "array", "items": {} },
        { "type": "number" },
        { "type": "boolean" },
    ] })
}

fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(one) => Ok(vec![one]),
        more => Vec::deserialize(more).map_err(serde::de::Error::custom),
    }
}

fn one_or_more_texts(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "anyOf": [
        { "type": "array", "items": { "type": "string" }, "minItems": 1, "maxItems": 100 },
        { "type": "string" },
    ] })
}

/// Less than the 5 s after which the OpenAI Agents SDK gives up.
pub(super) fn wait_seconds() -> u64 {
    4
}

fn timeout_seconds() -> u64 {
    20
}

fn messages_max() -> usize {
    50
}
