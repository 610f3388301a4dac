//! Decides whether the submitter of a schedule could still submit it.

use serde::{Deserialize, Serialize};
use tidings::access::Access;
use tidings::{Scope, Topic};

use super::config::Policy;
use super::index::IdentityIndex;

/// The submitter of a schedule, and its topic.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Submitter {
    pub(crate) identity: Option<String>,
    /// The role at the time of the submission.
    pub(crate) role: Option<String>,
    pub(crate) scope: Scope,
    pub(crate) topic: Topic,
}

impl Submitter {
    pub(super) fn is_allowed_by_node(&self, index: &IdentityIndex, home: &Scope) -> bool {
        match self.identity.as_ref().and_then(|name| index.named(name)) {
            Some(identity) => {
                *identity.scope.as_ref().unwrap_or(home) == self.scope
                    && identity.access.may_publish(&self.topic)
            }
            None => index.open_access.is_some() || self.is_embedded(),
        }
    }

    pub(super) fn is_allowed_by_policy(&self, policy: &Policy) -> bool {
        let identities = &policy.access.identities;
        let listed = identities
            .iter()
            .find(|listed| Some(&listed.name) == self.identity.as_ref());
        let role = match (listed, &self.role) {
            (Some(identity), _) => &identity.role,
            (None, Some(role)) if identities.is_empty() || policy.node_roles.contains(role) => role,
            (None, _) => return identities.is_empty() || self.is_embedded(),
        };
        policy.access.roles.get(role).is_none_or(|role| {
            role.scope.clone().unwrap_or_default() == self.scope
                && Access::new("", role.permissions()).may_publish(&self.topic)
        })
    }

    /// Whether a program that embeds a node has made the identity. Configured identities have a role.
    fn is_embedded(&self) -> bool {
        self.identity.is_some() && self.role.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_refuses_only_what_no_node_could_allow() {
        let rules = serde_json::json!({
            "node_roles": ["local"],
            "identities": [{ "name": "ann", "role": "lead", "anonymous": true }],
            "roles": { "lead": { "publish": { "allow": ["a"] } }, "local": { "publish": { "allow": ["b"] } } },
        });
        let policy: Policy = serde_json::from_value(rules).unwrap();
        let index = IdentityIndex::new(&policy.access, &IdentityIndex::default()).unwrap();
        for (identity, role, scope, topic, by_node, by_policy) in [
            (Some("ann"), Some("former"), "default", "a", true, true),
            (Some("ann"), Some("local"), "default", "b", false, false),
            (Some("ann"), Some("lead"), "other", "a", false, false),
            (Some("bob"), Some("lead"), "default", "a", false, false),
            (Some("bob"), Some("local"), "default", "b", false, true),
            (Some("bob"), Some("local"), "default", "a", false, false),
            (Some("embedded"), None, "other", "c", true, true),
            (None, None, "default", "a", false, false),
        ] {
            let who = Submitter {
                identity: identity.map(Into::into),
                role: role.map(Into::into),
                scope: scope.parse().unwrap(),
                topic: topic.parse().unwrap(),
            };
            assert_eq!(
                who.is_allowed_by_node(&index, &Scope::default()),
                by_node,
                "{who:?}"
            );
            assert_eq!(who.is_allowed_by_policy(&policy), by_policy, "{who:?}");
        }
    }
}
