//! The JSON with which `tidings mcp serve` attaches its agent to a node.

use std::collections::BTreeMap;
use std::str::FromStr;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::claims::ClaimReason;
use tidings::jobs::JobId;
use tidings::{AgentName, Pattern, Topic};

/// The request that attaches an MCP agent. The agent lives as long as the response.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct AttachRequest {
    /// The agent's name: up to 64 bytes of letters, digits, `-` and `_`.
    pub name: McpAgentName,
    /// Whether the agent was attached before, and so may have missed messages.
    #[serde(default)]
    pub resumed: bool,
    /// Up to 256 identities whose waiting jobs are announced.
    #[serde(default)]
    pub wake_for: Vec<String>,
    /// Up to 16 topics whose waiting jobs are announced, besides the agent's mail.
    #[serde(default)]
    pub jobs: Vec<Pattern>,
    /// A random number, which gives the session [its own mail](McpAgentName::mail_of_session).
    #[serialize_always]
    pub session: Option<u32>,
    /// The sub-agent that uses this session. Others see it as `NAME/SUB_AGENT`.
    pub sub_agent: Option<AgentName>,
    /// Lets the agent's jobs and claims outlast a restart of its node.
    pub work: Option<AttachedWork>,
    /// Makes the agent's subscriptions follow the history. The value says where its own topic begins: `now`, or a place.
    pub history: Option<String>,
}

/// The work that an agent resumes when it is attached again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct AttachedWork {
    /// A random secret of at least 16 characters, which is the same in each request of the agent.
    pub key: String,
    /// The topic and the attempt of each job that the agent has taken, by the job's id.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, (String, u32)>")]
    pub jobs: BTreeMap<JobId, (Topic, u32)>,
    /// The fencing number of each claim that the agent holds, by its topic.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, u64>")]
    pub claims: BTreeMap<Topic, u64>,
    /// The reasons of those claims, by their topics.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    pub reasons: BTreeMap<Topic, ClaimReason>,
}

impl AttachRequest {
    /// Creates the request for the session with this number.
    pub fn new(name: McpAgentName, session: u32) -> Self {
        Self {
            name,
            resumed: false,
            wake_for: Vec::new(),
            jobs: Vec::new(),
            session: Some(session),
            sub_agent: None,
            work: None,
            history: None,
        }
    }
}

/// An event in the response to an [`AttachRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum AttachEvent {
    /// The agent is a member. This is the first event.
    Attached {
        /// The value of [`INBOX_HEADER`](Self::INBOX_HEADER) for the agent's requests to `/mcp`.
        inbox: String,
        /// The places at which the agent's subscriptions begin.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        places: HistoryPlaces,
    },
    /// New jobs of permitted senders are waiting.
    Waiting {
        /// The topics and patterns of the request that have such jobs.
        topics: Vec<Pattern>,
    },
}

/// An agent's *places*: its cursor in the history of each topic or pattern. A subscription that has
/// no cursor yet has the place `first`: if its topic gets a history later, every recorded message
/// is new to the subscription.
pub type HistoryPlaces = BTreeMap<Pattern, String>;

impl AttachEvent {
    /// The header that makes a request to `/mcp` one of an attached agent.
    pub const INBOX_HEADER: &str = "tidings-inbox";
    /// The header with the cursor of the agent's last `receive`.
    pub const CURSOR_HEADER: &str = "tidings-cursor";
    /// The key of the next cursor in the `_meta` of a result.
    pub const CURSOR_KEY: &str = "tidings/cursor";
    /// The key of the [places](HistoryPlaces) in the `_meta` of a result. For `subscribe`, they say
    /// where the subscriptions begin. For `receive`, they are the cursors after the returned
    /// messages.
    pub const PLACES_KEY: &str = "tidings/places";
    /// The place that marks a subscription of an earlier session whose topic had no history. The
    /// node restores such a subscription only if the topic has a history now.
    pub const LAPSED: &str = "lapsed";
}

/// The name of an attached agent, which is also one part of its topics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub struct McpAgentName(AgentName);

/// A text is not the name of an attached agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the name is part of topics, so it must be 1 to 64 bytes of letters, digits, `-` and `_`")]
pub struct McpAgentNameError;

impl McpAgentName {
    /// Returns the closest name: lower case, and with `-` in place of other characters.
    pub fn nearest(text: &str) -> Option<Self> {
        let text = text.to_lowercase();
        let words = text.split(|char| !is_allowed(char));
        let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        AgentName::nearest(&words.join("-")).map(Self)
    }

    /// The name in lists of members.
    pub fn agent(&self) -> &AgentName {
        &self.0
    }

    /// The topic to which the agent is always subscribed.
    pub fn topic(&self) -> Pattern {
        self.under("agent")
    }

    /// The topic of the agent's mail.
    pub fn mail(&self) -> Pattern {
        self.under("mail")
    }

    /// The topic of the mail that only this session of the agent takes.
    pub fn mail_of_session(&self, session: u32) -> Pattern {
        let topic = format!("{}.{session:08x}", self.mail()).parse();
        topic.expect("digits are a valid part of a topic")
    }

    fn under(&self, prefix: &str) -> Pattern {
        let topic = format!("{prefix}.{self}").parse();
        topic.expect("a name is a valid part of a topic")
    }
}

fn is_allowed(char: char) -> bool {
    char.is_alphanumeric() || matches!(char, '-' | '_')
}

impl FromStr for McpAgentName {
    type Err = McpAgentNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = AgentName::parse(text).ok();
        let name = name.filter(|_| text.chars().all(is_allowed));
        name.map(Self).ok_or(McpAgentNameError)
    }
}

impl TryFrom<String> for McpAgentName {
    type Error = McpAgentNameError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_text_gives_a_name_with_topics_or_none(text in any::<String>()) {
            if let Some(name) = McpAgentName::nearest(&text) {
                prop_assert_eq!(name.mail().to_string(), format!("mail.{name}"));
                prop_assert_eq!(name.to_string().parse(), Ok(name));
            }
        }
    }
}
