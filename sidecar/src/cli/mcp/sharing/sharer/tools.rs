//! The tools that one caller may see and call: those that both `--tools` and its role allow.

use serde::Deserialize;
use serde_json::value::RawValue;
use tidings::access::Rules;
use tidings::{Pattern, Topic};
use tidings_servers::sharing::rpc::Rpc;

pub(super) struct AllowedTools {
    server: String,
    of_share: Option<Vec<String>>,
    of_role: Option<Rules<Pattern>>,
}

impl AllowedTools {
    pub(super) fn new(server: String, of_share: Option<Vec<String>>) -> Self {
        Self {
            server,
            of_share,
            of_role: None,
        }
    }

    /// Takes the rules that the caller's node has added to a frame. Unreadable rules allow nothing.
    pub(super) fn set_role(&mut self, rules: &[u8]) {
        self.of_role = (!rules.is_empty())
            .then(|| serde_json::from_slice(rules).unwrap_or_else(|_| Rules::only([])));
    }

    pub(super) fn allows_all(&self) -> bool {
        self.of_share.is_none() && self.of_role.is_none()
    }

    pub(super) fn allows(&self, tool: &str) -> bool {
        let share_allows = |names: &Vec<String>| names.iter().any(|name| name.trim() == tool);
        let role_allows = |rules: &Rules<Pattern>| {
            Topic::parse(&format!("mcp-share.{}.tool.{tool}", self.server)).is_ok_and(|topic| {
                let matches = |rule: &Pattern| rule.matches(&topic);
                rules.allow.iter().flatten().any(matches) && !rules.deny.iter().any(matches)
            })
        };
        self.of_share.as_ref().is_none_or(share_allows)
            && self.of_role.as_ref().is_none_or(role_allows)
    }

    /// Removes the other tools from a list. It looks at every result, because a caller could disguise
    /// the response to `tools/list` by using an id twice.
    pub(super) fn filter(&self, response: Rpc) -> Rpc {
        #[derive(Deserialize)]
        struct Tool {
            name: String,
        }
        if self.allows_all() {
            return response;
        }
        let list = response
            .raw(TOOLS)
            .map(serde_json::from_str::<Vec<Box<RawValue>>>);
        let Some(Ok(mut tools)) = list else {
            return response;
        };
        tools.retain(|tool| {
            serde_json::from_str(tool.get()).is_ok_and(|Tool { name }| self.allows(&name))
        });
        let response = response.with(TOOLS, tools);
        match response.raw(CACHE_SCOPE) {
            Some(_) => response.with(CACHE_SCOPE, "private"),
            None => response,
        }
    }
}

const TOOLS: &[&str] = &["result", "tools"];
const CACHE_SCOPE: &[&str] = &["result", "cacheScope"];
