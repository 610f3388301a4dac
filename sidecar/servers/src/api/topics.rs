use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidings::topics::{Schema, SchemaError, TopicInfo};
use tidings::view::{TopicSummary, View};
use tidings::{Member, NodeId, Pattern, Scope, Topic};

/// A topic or pattern that has members or a description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Topic")]
pub struct TopicAnswer {
    /// The topic's scope.
    pub scope: Scope,
    /// The topic or pattern.
    pub topic: Pattern,
    /// Subscriptions to exactly this topic or pattern in the whole cluster. Other patterns that match it do
    /// not count.
    pub members: usize,
    /// The number of members on the answering node.
    pub local: usize,
    /// The topic's description, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub info: Option<TopicDescription>,
}

/// The description of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicDescription {
    /// The description itself.
    #[serde(flatten)]
    pub info: TopicInfo,
    /// When it was set, in milliseconds since the Unix epoch.
    pub set_unix_ms: u64,
    /// The node on which it was set.
    pub set_on: NodeId,
    /// The digest that identifies the topic's JSON Schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub json_schema_digest: Option<String>,
}

/// A new description for a topic. It replaces the old
/// one as a whole, so a missing field is cleared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "NewTopicDescription")]
pub struct DescribeRequest {
    /// The purpose of the topic, in 1 to 1,024 bytes.
    pub description: Option<String>,
    /// The media type of the payloads, in 1 to 256 bytes.
    pub content_type: Option<String>,
    /// The person or team to ask, in 1 to 256 bytes.
    pub owner: Option<String>,
    /// A URL or name of a document that describes the payloads, in 1 to 256 bytes. If it is the
    /// `json_schema_digest` of another topic, that topic's JSON Schema applies here too.
    pub schema: Option<String>,
    /// A JSON Schema of up to 16 KiB, as JSON or as a string of JSON. Every node then refuses to publish a
    /// payload that does not match it.
    pub json_schema: Option<Value>,
}

/// A member in a list of members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedMember {
    /// The member itself.
    #[serde(flatten)]
    pub member: Member,
    /// The topic or pattern to which it has subscribed, if the request had the option `matching`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<Pattern>,
}

impl TopicAnswer {
    /// Combines a summary with the topic's description in this view.
    pub fn new(summary: TopicSummary, view: &View) -> Self {
        let topic = Topic::try_from(&summary.pattern).ok();
        let record = topic.and_then(|topic| view.topic_info(&summary.scope, &topic));
        Self {
            scope: summary.scope,
            topic: summary.pattern,
            members: summary.members,
            local: summary.local,
            info: record.map(|record| {
                let schema = record.info.json_schema.as_ref();
                TopicDescription {
                    info: record.info.clone(),
                    set_unix_ms: record.stamp.unix_ms,
                    set_on: record.stamp.node.clone(),
                    json_schema_digest: schema.map(|schema| schema.digest().to_string()),
                }
            }),
        }
    }
}

impl TryFrom<DescribeRequest> for TopicInfo {
    type Error = SchemaError;

    fn try_from(request: DescribeRequest) -> Result<Self, SchemaError> {
        let json_schema = request.json_schema.map(|schema| match schema {
            Value::String(text) => Schema::parse(&text),
            json => Schema::parse(&json.to_string()),
        });
        Ok(Self {
            description: request.description,
            content_type: request.content_type,
            owner: request.owner,
            schema: request.schema,
            json_schema: json_schema.transpose()?,
        })
    }
}

impl From<TopicInfo> for DescribeRequest {
    fn from(info: TopicInfo) -> Self {
        Self {
            description: info.description,
            content_type: info.content_type,
            owner: info.owner,
            schema: info.schema,
            json_schema: info.json_schema.map(|schema| schema.as_str().into()),
        }
    }
}
