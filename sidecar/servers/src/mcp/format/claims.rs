//! The arguments and results of the tools for claims, and the topic that stands for a file. Models see
//! the comments on the fields as descriptions in the tools' schemas.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::Topic;
use tidings::claims::{ClaimReason, Claimant};

use super::parsing::parse_argument;
use super::tool_error::ToolError;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClaimArguments {
    /// A file or folder, from the root of the repository, such as `src/main.rs`.
    pub(crate) path: Option<String>,
    /// For anything else: a topic, such as `task.42`.
    pub(crate) topic: Option<String>,
    /// What you are doing, in a few words that others see.
    pub(crate) reason: Option<ClaimReason>,
    /// How long to keep trying if the claim is taken.
    #[serde(default)]
    #[schemars(range(min = 0, max = 240))]
    pub(crate) wait_seconds: u64,
    /// Your inbox, if you have one. Without it, you count as a new agent.
    pub(crate) inbox: Option<String>,
    /// For a new inbox: your name, which others see as the holder.
    pub(crate) agent: Option<String>,
    /// For a new inbox: the scope of the topic, if it is not your own.
    pub(crate) scope: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReleaseArguments {
    /// The file or folder that you have claimed.
    pub(crate) path: Option<String>,
    /// Or the topic that you have claimed.
    pub(crate) topic: Option<String>,
    /// The inbox that `claim` returned.
    pub(crate) inbox: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ClaimResult {
    /// The topic of the claim.
    pub(crate) topic: String,
    #[serde(flatten)]
    pub(crate) outcome: ClaimOutcome,
    /// The inbox that holds the claim. Pass it to `release`, `receive` and the next `claim`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) inbox: Option<String>,
    /// Advice on the next call.
    pub(crate) hint: String,
}

#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ClaimOutcome {
    /// Whether you hold the claim.
    pub(crate) held: bool,
    /// Your fencing number. It stays the same for as long as you hold the claim.
    pub(crate) fence: Option<u64>,
    /// The agent that holds the claim instead.
    pub(crate) holder: Option<Claimant>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ReleaseResult {
    /// The topic of the claim.
    #[serde(default)]
    pub(crate) topic: String,
    /// Whether you held the claim until this call.
    pub(crate) was_held: bool,
}

/// Returns the topic that a call names. An empty text counts as missing, because some models fill in
/// every argument.
pub(crate) fn claimed_topic(topic: Option<&str>, path: Option<&str>) -> Result<Topic, ToolError> {
    match [topic, path].map(|text| text.filter(|text| !text.is_empty())) {
        [Some(topic), None] => parse_argument("topic", topic)
            .map_err(|ToolError(problem)| ToolError(problem + " For a file, use `path` instead.")),
        [None, Some(path)] => topic_of_file(path),
        _ => Err(ToolError("Give either `path` or `topic`.".into())),
    }
}

/// All accepted spellings of a path must give one topic, or two agents could hold the same file.
fn topic_of_file(path: &str) -> Result<Topic, ToolError> {
    let path = path.trim().replace('\\', "/");
    let mut names: Vec<_> = path.split('/').collect();
    let is_absolute = matches!(names[0], "" | "~") || names[0].ends_with(':');
    names.retain(|name| !matches!(*name, "" | "."));
    // Patterns such as `src/**` mean the folder.
    while names.pop_if(|name| matches!(*name, "*" | "**")).is_some() {}
    let path = names.join("/");
    if is_absolute || names.is_empty() || names.contains(&"..") || path.contains('*') {
        let problem = "name one file or folder by its path from the root of the repository, without `..` and `*`, such as src/main.rs";
        return Err(ToolError::argument("path", problem));
    }
    let mut topic = String::from("file.");
    for (index, char) in path.char_indices() {
        let leaves_empty_token = char == '.' && (topic.ends_with('.') || index + 1 == path.len());
        if leaves_empty_token || char.is_whitespace() || char.is_control() || "%>".contains(char) {
            topic.extend(utf8_percent_encode(&char.to_string(), NON_ALPHANUMERIC));
        } else {
            topic.push(char);
        }
    }
    parse_argument("path", &topic)
}
