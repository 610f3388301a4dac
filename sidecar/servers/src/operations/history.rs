//! The operations that read, declare and clear the history of topics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::config::{Count, Time};
use tidings::history::{HistoryChange, HistoryPage, Retention, Start};
use tidings::{Pattern, Scope};

use super::cluster::{PageItems, page_items};
use super::context::{Context, OperationError};
use super::definition::{Definition, Effort, Request};
use super::payload;
use crate::api::HistoryRulesAnswer;
use crate::api::message::MessageEvent;
use crate::interface::route::Route;

pub(super) fn definitions() -> Vec<Definition> {
    let route = |name, id, summary| Route::new(name, "messages", id, summary);
    let of_some = |name, id, summary| {
        route(name, id, summary).refuses(404, "None of these topics has a history.")
    };
    vec![
        Definition::of::<ReadHistory>()
            .subject("history.read", payload::json)
            .route(of_some(
                "GET /v1/topics/{topic}/history",
                "readHistory",
                "Read the history",
            )),
        Definition::of::<ClearHistory>()
            .subject("history.clear", payload::json)
            .strict()
            .route(of_some(
                "DELETE /v1/topics/{topic}/history",
                "clearHistory",
                "Clear the history",
            )),
        Definition::of::<ListRules>()
            .subject("history.rules", payload::json)
            .route(route(
                "GET /v1/history",
                "listHistoryRules",
                "List the rules for history",
            )),
        Definition::of::<KeepHistory>()
            .subject("history.keep", payload::json)
            .strict()
            .route(route(
                "PUT /v1/history/{topic}",
                "keepHistory",
                "Give topics a history",
            )),
        Definition::of::<DropRule>()
            .subject("history.drop", payload::json)
            .strict()
            .route(route(
                "DELETE /v1/history/{topic}",
                "dropHistory",
                "Remove a rule and its history",
            )),
    ]
}

/// Reads the history of a topic or pattern, without subscribing. Without `since` and `last`, it begins with the oldest message.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadHistory {
    /// The topic or pattern.
    pub(crate) topic: Pattern,
    /// The scope, if it is not your own.
    pub(crate) scope: Option<Scope>,
    /// Begins after this cursor, which is from a message or a page of the same topic or pattern.
    pub(crate) since: Option<String>,
    /// Begins with this many of the latest messages. `since` overrides it.
    pub(crate) last: Option<usize>,
    /// The maximum number of messages to return.
    #[serde(default = "page_items")]
    pub(crate) limit: PageItems,
}

/// Successive messages of a history.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "HistoryPage")]
pub(crate) struct HistoryPageAnswer {
    /// The messages, oldest first.
    messages: Vec<MessageEvent>,
    /// Whether messages may be missing before or between these, because they have exceeded a limit or were cleared.
    gap: bool,
    /// The `since` with which to get the later messages, now or at any other time.
    cursor: String,
    /// Whether the node has later messages already.
    more: bool,
    /// Whether all of these topics have a history, and all nodes record their messages.
    has_all: bool,
}

impl From<HistoryPage> for HistoryPageAnswer {
    fn from(page: HistoryPage) -> Self {
        Self {
            messages: page
                .messages
                .iter()
                .map(|message| MessageEvent::new(message))
                .collect(),
            gap: page.has_gap,
            cursor: page.cursor.to_string(),
            more: page.has_more,
            has_all: page.has_all,
        }
    }
}

impl Request for ReadHistory {
    type Output = HistoryPage;
    type Answer = HistoryPageAnswer;

    fn effort(&self) -> Effort {
        Effort::LongAnswer
    }

    async fn run(self, context: &Context) -> Result<HistoryPage, OperationError> {
        let start = match self.since.filter(|since| !since.is_empty()) {
            Some(since) => Start::After(
                since
                    .parse()
                    .map_err(|error| OperationError::invalid(format!("since: {error}")))?,
            ),
            None => Start::Last(self.last.unwrap_or(usize::MAX)),
        };
        Ok(context
            .history(self.scope)?
            .read(&self.topic, &start, self.limit.get())
            .await?)
    }
}

/// Lists the patterns whose topics have a history, as far as the caller may subscribe to them.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ListRules {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
}

impl Request for ListRules {
    type Output = HistoryRulesAnswer;
    type Answer = HistoryRulesAnswer;

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        Ok(context.history(self.scope)?.rules().await.into())
    }
}

/// Gives the topics of a pattern a history on all nodes, or changes how much they have. Declaring the same again changes nothing.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct KeepHistory {
    /// The topic or pattern.
    topic: Pattern,
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// How many messages each topic keeps. Default 1,000.
    last: Option<Count<1, 100_000_000>>,
    /// For how long it keeps them, from `1s` to `30d`. Default `7d`.
    time: Option<Time<1_000, 2_592_000_000>>,
}

impl Request for KeepHistory {
    type Output = HistoryChange;
    type Answer = HistoryChange;

    async fn run(self, context: &Context) -> Result<HistoryChange, OperationError> {
        let mut retention = Retention::default();
        retention.last = self.last.unwrap_or(retention.last);
        retention.time = self.time.unwrap_or(retention.time);
        Ok(context
            .history(self.scope)?
            .keep(&self.topic, retention)
            .await?)
    }
}

/// Removes the rule with exactly this pattern, and the messages that no other rule covers.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DropRule {
    /// The topic or pattern of the rule.
    topic: Pattern,
    /// The scope, if it is not your own.
    scope: Option<Scope>,
}

impl Request for DropRule {
    type Output = HistoryChange;
    type Answer = HistoryChange;

    async fn run(self, context: &Context) -> Result<HistoryChange, OperationError> {
        Ok(context.history(self.scope)?.drop_rule(&self.topic).await?)
    }
}

/// Removes the messages that these topics have had so far, also from nodes that are away. The rules stay.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ClearHistory {
    /// The topic or pattern.
    topic: Pattern,
    /// The scope, if it is not your own.
    scope: Option<Scope>,
}

impl Request for ClearHistory {
    type Output = HistoryChange;
    type Answer = HistoryChange;

    async fn run(self, context: &Context) -> Result<HistoryChange, OperationError> {
        Ok(context.history(self.scope)?.clear(&self.topic).await?)
    }
}
