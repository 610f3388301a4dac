//! Refuses a role whose list of shared MCP tools would have no effect.

use serde::Deserializer;
use serde::de::Error;
use tidings::Pattern;
use tidings::access::Rules;

use super::short_rules;

/// Reads `publish`. A role that may publish to the sharers of a server may call all its tools.
pub(super) fn deserialize_publish<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Rules<Pattern>>, D::Error> {
    let rules: Rules<Pattern> = short_rules::deserialize(deserializer)?;
    let allowed = rules.allow.as_ref();
    for entry in allowed.into_iter().flatten().chain(&rules.deny) {
        // An allowed entry with a wildcard for the name can still have an effect on other servers.
        let defeats = match rules.deny.contains(entry) {
            true => Pattern::overlaps,
            false => Pattern::covers,
        };
        let tokens: Vec<_> = entry.as_str().split('.').collect();
        if let ["mcp-share", name, "tool", _, ..] = tokens[..]
            && let Ok(sharers) = Pattern::parse(&format!("mcp-share.{name}.sharer.*"))
            && allowed.is_none_or(|allowed| allowed.iter().any(|rule| defeats(rule, &sharers)))
        {
            return Err(D::Error::custom(format!(
                "`{entry}` would have no effect, because `publish` also allows `{sharers}`, and so \
                 all tools; list the allowed topics without that one"
            )));
        }
    }
    Ok(Some(rules))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_cannot_both_name_tools_and_allow_all_of_them() {
        for (publish, is_valid) in [
            (r#"["mcp-share.*.tool.x", "mcp-share.b.sharer.*"]"#, true),
            (r#"["mcp-share.a.tool.x", "mcp-share.a.sharer.*"]"#, false),
            (r#"["mcp-share.*.tool.x", ">"]"#, false),
            (r#"{"deny": ["mcp-share.a.tool.x"]}"#, false),
        ] {
            let rules = deserialize_publish(&mut serde_json::Deserializer::from_str(publish));
            assert_eq!(rules.is_ok(), is_valid, "{publish}");
        }
    }
}
