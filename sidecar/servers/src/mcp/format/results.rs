//! The results of the tools and resources. Models see the
//! comments on the fields as descriptions in the tools' schemas.

use bytes::Bytes;
use rmcp::model::ResourceContents;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::result_size::{ITEMS_BYTES_MAX, count_fitting};
use crate::api::ListedMember;
use crate::api::message::MessageResult;
use crate::operations::cluster::{MemberPage, NodeList, TopicPage, cut_page};

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct SubscribeResult {
    /// The handle of your inbox, for `receive`. Only your identity can use it.
    pub(crate) inbox: String,
    /// Whether all nodes already know your subscriptions, so that you get every
    /// message published from now on. Otherwise they will know them soon.
    pub(crate) everywhere: bool,
    /// The beginning of the inbox, for the first `receive`.
    pub(crate) cursor: String,
    /// The inbox ends after this many seconds without a `receive`.
    pub(crate) expires_after_seconds: u64,
}

#[skip_serializing_none]
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ReceiveResult {
    /// The messages. Those of each publisher are in order.
    pub(crate) messages: Vec<MessageResult>,
    /// How many messages were lost since the last `receive`, because the inbox was full.
    pub(crate) missed: u64,
    /// Set if messages may have been lost on their way to you since the last `receive`. Their number
    /// is unknown, so `missed` does not count them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) interrupted: bool,
    /// Whether more messages may be waiting.
    pub(crate) more: bool,
    /// The place after these messages. Pass it to the next `receive`.
    pub(crate) cursor: Option<String>,
    /// The cursors of the history that the result has passed, in their order. Only attached agents follow the
    /// history, and their models never see these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(skip)]
    pub(crate) passed: Vec<String>,
    /// Advice on the next call, if there are no messages or some may be lost.
    pub(crate) hint: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct UnsubscribeResult {
    /// Always true.
    pub(crate) ended: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct RequestResult {
    /// The first answer.
    pub(crate) answer: MessageResult,
    /// Set if the answer is a part. Call `receive` with this inbox for the other parts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) inbox: Option<String>,
}

#[skip_serializing_none]
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct GetResult {
    /// Whether the topic has a kept message.
    pub(crate) found: bool,
    /// The kept message.
    pub(crate) message: Option<MessageResult>,
    /// Set if the message is a part. Call `receive` with this inbox for the other parts.
    pub(crate) inbox: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct MembersResult {
    /// The subscribers, one entry for each subscription.
    pub(crate) members: Vec<MemberResult>,
    /// The number of all members.
    pub(crate) total: usize,
    /// The value for `after` that continues the list, if there are more members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// A subscription.
#[skip_serializing_none]
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct MemberResult {
    /// The node of the subscriber.
    node: String,
    /// The id of the subscription.
    member: String,
    /// The topic or pattern to which it has subscribed, if you have set `matching`.
    topic: Option<String>,
    /// The name of the subscriber, if it has one.
    agent: Option<String>,
    /// The group with which it shares its messages, if it is in one.
    queue: Option<String>,
    /// Information that the subscriber gave about itself.
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    metadata: tidings::Metadata,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct TopicsResult {
    /// Topics and patterns that have members.
    pub(crate) topics: Vec<TopicResult>,
    /// The value for `after` that continues the list, if there are more topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// A topic.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct TopicResult {
    /// The topic or pattern.
    pub(crate) topic: String,
    /// The number of its members.
    members: usize,
    /// A description of its messages, if somebody has set one.
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct NodesResult {
    /// The nodes of the cluster that this one knows.
    pub(crate) nodes: Vec<NodeResult>,
    /// The value for `after` that continues the list, if there are more nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// A node.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct NodeResult {
    /// The node's name.
    node: String,
    /// Whether the node is considered to be running.
    live: bool,
    /// Whether it is the node that you are connected to.
    #[serde(rename = "self")]
    is_self: bool,
}

/// The content of a topic's resource.
#[derive(Debug, Serialize)]
pub(crate) struct LastMessageResult {
    pub(crate) topic: String,
    /// How many messages have arrived since the node subscribed to the topic.
    pub(crate) seen: u64,
    pub(crate) last: Option<MessageResult>,
}

/// The second content of a stream's resource, besides the chunks.
#[derive(Debug, Serialize)]
pub(crate) struct StreamResult {
    /// The number of chunks before those that are shown.
    pub(crate) from: u64,
    /// The offset from which to read on.
    pub(crate) next: u64,
    /// `more` if further chunks are ready, `open` if some
    /// may follow, or else how the stream has ended.
    pub(crate) state: &'static str,
    /// The reason, if the stream has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}

/// Writes a result in JSON.
pub(crate) fn to_json(result: &impl Serialize) -> Bytes {
    let json = serde_json::to_vec(result);
    json.expect("names, numbers and texts always serialise")
        .into()
}

/// Writes a result as the JSON content of a resource.
pub(crate) fn json(result: &impl Serialize, uri: impl Into<String>) -> ResourceContents {
    let text = serde_json::to_string(result).expect("names, numbers and texts always serialise");
    ResourceContents::text(text, uri).with_mime_type(JSON)
}

impl ReceiveResult {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.missed == 0 && !self.interrupted
    }
}

impl MembersResult {
    /// Ends the page where it would be too long for the result of a tool.
    pub(crate) fn shortened(mut self) -> Self {
        let count = count_fitting(&self.members, ITEMS_BYTES_MAX);
        let last = cut_page(&mut self.members, count);
        let next = last.map(|last| format!("{}/{}", last.node, last.member));
        self.next = next.or(self.next);
        self
    }
}

impl From<MemberPage> for MembersResult {
    fn from(page: MemberPage) -> Self {
        let members = page.members.into_iter().map(|marked| marked.listed);
        let members = members.map(|ListedMember { member, topic }| MemberResult {
            topic: topic.map(|topic| topic.to_string()),
            node: member.node.to_string(),
            member: member.member.to_string(),
            agent: member.agent.map(|agent| agent.to_string()),
            queue: member.queue.map(|queue| queue.to_string()),
            metadata: member.metadata,
        });
        Self {
            members: members.collect(),
            total: page.total.unwrap_or_default(),
            next: page.next.map(|next| next.to_string()),
        }
    }
}

impl TopicsResult {
    /// Ends the page where it would be too long for the result of a tool.
    pub(crate) fn shortened(mut self) -> Self {
        // `next` repeats a topic, which JSON may make twice as long.
        let longest = self.topics.iter().map(|item| 2 * item.topic.len()).max();
        let count = count_fitting(&self.topics, ITEMS_BYTES_MAX - longest.unwrap_or(0));
        let last = cut_page(&mut self.topics, count);
        self.next = last.map(|last| last.topic.clone()).or(self.next);
        self
    }
}

impl From<TopicPage> for TopicsResult {
    fn from(page: TopicPage) -> Self {
        let topics = page.topics.into_iter().map(|topic| TopicResult {
            topic: topic.topic.to_string(),
            members: topic.members,
            description: topic.info.and_then(|described| described.info.description),
        });
        Self {
            topics: topics.collect(),
            next: page.next.map(String::from),
        }
    }
}

impl NodesResult {
    pub(crate) fn new(list: NodeList) -> Self {
        let nodes = list.nodes.into_iter().map(|node| NodeResult {
            node: node.node.to_string(),
            live: node.live,
            is_self: node.is_self,
        });
        Self {
            nodes: nodes.collect(),
            next: None,
        }
    }

    /// Returns the nodes after this name, as many as fit into the result of a tool.
    pub(crate) fn page(mut self, after: Option<&str>) -> Self {
        self.nodes.sort_by(|a, b| a.node.cmp(&b.node));
        self.nodes.retain(|item| Some(&*item.node) > after);
        let count = count_fitting(&self.nodes, ITEMS_BYTES_MAX);
        self.next = cut_page(&mut self.nodes, count).map(|last| last.node.clone());
        self
    }
}

pub(crate) const JSON: &str = "application/json";
