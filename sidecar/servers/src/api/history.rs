//! The rules for the history of topics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::Pattern;
use tidings::history::Rule;

/// The rules of a scope, sorted by their patterns.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HistoryRules")]
pub struct HistoryRulesAnswer {
    /// If the pattern of one rule lies within that of another, the narrower rule applies.
    pub rules: Vec<HistoryRuleAnswer>,
}

/// A declaration that topics have a history.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HistoryRule")]
pub struct HistoryRuleAnswer {
    /// The topic or pattern.
    pub topic: Pattern,
    /// How many messages each topic keeps.
    pub last: usize,
    /// For how many seconds it keeps them.
    pub time_s: u64,
}

impl From<Vec<Rule>> for HistoryRulesAnswer {
    fn from(rules: Vec<Rule>) -> Self {
        let rules = rules.into_iter().map(|rule| HistoryRuleAnswer {
            topic: rule.pattern,
            last: rule.retention.last.get(),
            time_s: rule.retention.time.get().as_secs(),
        });
        Self {
            rules: rules.collect(),
        }
    }
}
