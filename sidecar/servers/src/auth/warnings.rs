//! Finds roles and keys that do not do what their author probably meant.

use tidings::Pattern;
use tidings::access::Rules;

use super::config::{IdentitiesConfig, RoleConfig};
use super::grants::Holder;
use super::tokens::keys::TokenKeys;

impl IdentitiesConfig {
    /// Describes each way in which a role can do more than it seems, with the line that prevents it. `keys` are
    /// those of the same file.
    pub fn warnings(&self, keys: &TokenKeys) -> Vec<String> {
        let is_for_users = |name: &String| keys.0.iter().any(|key| key.roles.contains(name));
        let has_identity = |name: &String| self.identities.iter().any(|one| one.role == *name);
        let mut warnings = Vec::new();
        for (name, role) in &self.roles {
            if (has_identity(name) || !is_for_users(name)) && can_ask_itself(role) {
                warnings.push(format!(
                    "role {name:?} can publish on any topic, by naming it as the reply subject of a request to \
                     itself; replace `allow_responses` with \"_INBOX.>\" in `publish`"
));
            }
        }
        for (name, role) in self.roles.iter().filter(|(name, _)| is_for_users(name)) {
            let permissions = role.spelled_out(Holder::User).permissions();
            if permissions.publish.allow.is_none() || permissions.subscribe.allow.is_none() {
                warnings.push(format!(
                    "role {name:?} lets users with tokens use all topics; list their topics in both \
                     `publish` and `subscribe`"
                ));
            }
        }
        for (name, role) in &self.roles {
            if let Some(pattern) = patterns(role).find(has_wrong_placeholder) {
                warnings.push(format!(
                    "role {name:?} has the pattern {:?}, but nodes replace only `{{user}}`, written exactly \
                     like that, and take the rest literally",
                    pattern.as_str()
                ));
            }
        }
        for key in &keys.0 {
            if let Some(warning) = key.warning {
                warnings.push(format!("token key {:?}: {warning}", key.name));
            }
        }
        warnings
    }
}

fn patterns(role: &RoleConfig) -> impl Iterator<Item = &Pattern> {
    fn entries<R>(rules: &Rules<R>) -> impl Iterator<Item = &R> {
        rules.allow.iter().flatten().chain(&rules.deny)
    }
    let subscribe = role.subscribe.iter().flat_map(entries);
    let others = role.publish.iter().chain(&role.work).flat_map(entries);
    others.chain(subscribe.map(|rule| &rule.pattern))
}

fn has_wrong_placeholder(pattern: &&Pattern) -> bool {
    let text = pattern.as_str();
    text.contains("${") || text.contains("$user") || text.replace("{user}", "").contains(['{', '}'])
}

/// The NATS server has the same gap, and its configurations rely on replies to any subject.
fn can_ask_itself(role: &RoleConfig) -> bool {
    let permissions = role.permissions();
    let receives = |pattern: &Pattern| {
        let allowed = permissions.subscribe.allow.as_ref();
        !pattern.as_str().starts_with("$TIDINGS.")
            && allowed.is_none_or(|rules| rules.iter().any(|rule| rule.pattern.overlaps(pattern)))
    };
    role.allow_responses.is_some() && permissions.publish.allow.iter().flatten().any(receives)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_role_that_can_do_more_than_it_seems_gets_a_warning() {
        for (role, lines) in [
            ("", &[][..]),
            ("publish = 'a'\nview = 'everything'", &[]),
            (
                "publish = 'a'\nsubscribe = '>'\nallow_responses = true",
                &["allow_responses"],
            ),
            (
                "publish = 'a'\nsubscribe = 'b'\nallow_responses = true",
                &[],
            ),
        ] {
            let config: IdentitiesConfig = toml::from_str(&format!("[roles.r]\n{role}")).unwrap();
            let warnings = config.warnings(&TokenKeys::default());
            let advised = warnings.iter().filter_map(|text| text.split('`').nth(1));
            assert_eq!(advised.collect::<Vec<_>>(), lines, "{role}");
        }
    }
}
