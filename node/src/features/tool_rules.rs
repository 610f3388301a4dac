//! Lets a role use only some tools of a shared MCP server.
//!
//! Such a role may publish on `mcp-share.NAME.tool.TOOL`, but not on the topics of the sharers. The
//! caller's node admits its messages to sharers all the same, and adds the role's rules as their first
//! line. The sharer applies these rules.
//!
//! Older versions cannot ignore the restriction: a node refuses the topic, and a sharer cannot parse
//! the payload. That is why the rules are not in a header.

use bytes::Bytes;
use tidings_membership::{Pattern, Topic};

use crate::core::access::grant::Grant;
use crate::core::access::permissions::Rules;
use crate::core::message::Message;

/// Returns the payload with the rules, if the message is for a sharer and the role lists its tools.
#[inline]
pub(crate) fn restricted_payload(grant: &Grant, message: &Message) -> Option<Bytes> {
    let topic = &message.topic;
    let (name, rest) = topic.as_str().strip_prefix(PREFIX)?.split_once('.')?;
    if rest.strip_prefix("sharer.")?.contains('.') || grant.publishes(topic) {
        return None;
    }
    let rules = grant.with_publish_rules(|rules| rules_for(name, topic, rules))?;
    let rules = serde_json::to_vec(&rules).ok()?;
    Some(
        [b"tools ", &rules[..], b"\n", &message.payload]
            .concat()
            .into(),
    )
}

fn rules_for(name: &str, sharer: &Topic, publish: &Rules<Pattern>) -> Option<Rules<Pattern>> {
    if publish.deny.iter().any(|rule| rule.matches(sharer)) {
        return None;
    }
    let tools = Pattern::parse(&format!("{PREFIX}{name}.tool.>")).ok()?;
    let relevant = |rules: &[Pattern]| -> Vec<Pattern> {
        let overlapping = rules.iter().filter(|rule| rule.overlaps(&tools));
        overlapping.cloned().collect()
    };
    let mut allow = relevant(publish.allow.as_ref()?);
    // A pattern such as `*.*.*.status` was not written to grant a tool.
    allow.retain(|rule| {
        rule.as_str().starts_with(PREFIX) && rule.as_str().split('.').nth(2) == Some("tool")
    });
    (!allow.is_empty()).then(|| Rules {
        allow: Some(allow),
        deny: relevant(&publish.deny),
    })
}

const PREFIX: &str = "mcp-share.";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_listed_tool_of_that_server_admits_a_role_to_its_sharers() {
        let sharer = "mcp-share.files.sharer.1".parse().unwrap();
        for (allow, deny, is_admitted) in [
            ("mcp-share.files.tool.read", "a", true),
            ("mcp-share.*.tool.>", "mcp-share.files.tool.write", true),
            ("mcp-share.db.tool.read", "a", false),
            ("*.*.*.status", "a", false),
            ("mcp-share.files.tool.read", "mcp-share.*.sharer.*", false),
        ] {
            let publish = json!({ "allow": [allow], "deny": [deny] });
            let rules = rules_for("files", &sharer, &serde_json::from_value(publish).unwrap());
            assert_eq!(rules.is_some(), is_admitted, "{allow} without {deny}");
        }
    }
}
