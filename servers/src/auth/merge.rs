//! Combines the identities of the cluster's policy with those of a node's settings.
//!
//! The settings can only add restrictions, and identities in the roles that the policy names for that.

use tidings::Pattern;
use tidings::access::{Responses, Rules, SubscribeRule};
use tracing::warn;

use super::config::{IdentitiesConfig, RoleConfig};
use super::index::{IdentitiesError, IdentityIndex};
use super::policy::Policy;

/// Returns the identities that count, and logs those of the settings that do not.
pub(super) fn merge(
    policy: &Policy,
    own: &IdentitiesConfig,
    before: &IdentityIndex,
) -> Result<IdentityIndex, IdentitiesError> {
    let mut merged = policy.access.clone();
    for role in merged.roles.values_mut() {
        // Otherwise `gateway.scope` could lead the role into the scope of another.
        role.scope.get_or_insert_default();
    }
    for (name, role) in &own.roles {
        let merged = merged.roles.entry(name.clone());
        merged
            .and_modify(|set| narrow(set, role))
            .or_insert_with(|| role.clone());
    }
    if merged.identities.is_empty() {
        merged.identities.clone_from(&own.identities);
        return IdentityIndex::new(&merged, before);
    }
    let mut index = IdentityIndex::new(&merged, before)?;
    for identity in &own.identities {
        let added = match policy.node_roles.contains(&identity.role) {
            true => index
                .insert(identity, &merged.roles, before)
                .map_err(|error| error.to_string()),
            false => Err("its role is not among the node_roles of the policy".to_owned()),
        };
        if let Err(reason) = added {
            warn!(
                identity = identity.name,
                reason, "the policy overrules an identity of the settings"
            );
        }
    }
    Ok(index)
}

/// Makes a role of the policy allow no more than the node's role of the same name.
fn narrow(role: &mut RoleConfig, own: &RoleConfig) {
    // Without a list, `allow_responses` forbids all other topics.
    role.publish = role.permissions().publish;
    narrow_rules(
        &mut role.publish,
        &own.permissions().publish,
        Pattern::covers,
    );
    narrow_rules(
        &mut role.subscribe,
        &own.subscribe,
        |wide: &SubscribeRule, narrow| {
            wide.pattern.covers(&narrow.pattern)
                && (wide.queue.is_none() || wide.queue == narrow.queue)
        },
    );
    if let (
        Some(responses),
        Some(Responses {
            answers_max,
            expiry,
        }),
    ) = (&mut role.allow_responses, own.allow_responses)
    {
        responses.answers_max = answers_max.min(responses.answers_max);
        responses.expiry = expiry.min(responses.expiry);
    }
    role.view = role.view.min(own.view);
    role.describe &= own.describe;
    role.sessions_max = lower(role.sessions_max, own.sessions_max);
    role.subscriptions_max = lower(role.subscriptions_max, own.subscriptions_max);
    role.payload_bytes_max = lower(role.payload_bytes_max, own.payload_bytes_max);
}

/// Keeps the allowed entries of each list that an entry of the other covers, and all denied ones.
fn narrow_rules<R: Clone>(rules: &mut Rules<R>, own: &Rules<R>, covers: fn(&R, &R) -> bool) {
    rules.deny.extend_from_slice(&own.deny);
    rules.allow = match (rules.allow.take(), &own.allow) {
        (Some(one), Some(other)) => {
            let within = |entries: &[R], wide: &[R]| {
                let is_covered = |entry: &&R| wide.iter().any(|wide| covers(wide, entry));
                entries
                    .iter()
                    .filter(is_covered)
                    .cloned()
                    .collect::<Vec<_>>()
            };
            Some([within(&one, other), within(other, &one)].concat())
        }
        (one, other) => one.or_else(|| other.clone()),
    };
}

/// Returns the lower of two limits, where none is unlimited.
fn lower<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidings::access::Access;
    use tidings::{Config, Message, Node, SessionOptions};

    use super::*;

    const PATTERN: &str = "(a|b|\\*)\\.(a|b|\\*|>)|>";
    const TOPICS: [&str; 5] = ["a.a", "a.b", "b.a", "b.b.b", "c"];

    fn role() -> impl Strategy<Value = RoleConfig> {
        let list = || prop::collection::vec(PATTERN, 0..3);
        let rules = || {
            (prop::option::of(list()), list())
                .prop_map(|(allow, deny)| serde_json::json!({ "allow": allow, "deny": deny }))
        };
        (rules(), rules(), any::<bool>()).prop_map(|(publish, subscribe, answers)| {
            let role = serde_json::json!({ "publish": publish, "subscribe": subscribe, "allow_responses": answers });
            serde_json::from_value(role).unwrap()
        })
    }

    /// Returns for each topic whether the role may publish, and whether it may subscribe.
    fn allowed(node: &Node, role: &RoleConfig) -> Vec<bool> {
        let options = SessionOptions {
            access: Access::new("x", role.permissions()),
            ..SessionOptions::default()
        };
        let (session, _inbox) = node.session(options).unwrap();
        let both = TOPICS.map(|topic| {
            [
                session
                    .broadcast(Message::new(topic.parse().unwrap(), ""))
                    .is_ok(),
                session.subscribe(&topic.parse().unwrap()).is_ok(),
            ]
        });
        both.concat()
    }

    #[tokio::test]
    async fn narrowed_role_allows_nothing_that_either_role_forbids() {
        let node = Node::start(Config::default(), None).await.unwrap();
        proptest!(|(policy in role(), own in role())| {
            let mut merged = policy.clone();
            narrow(&mut merged, &own);
            let [merged, wide, own] = [&merged, &policy, &own].map(|role| allowed(&node, role));
            for at in 0..merged.len() {
                prop_assert!(!merged[at] || (wide[at] && own[at]));
            }
            let mut unchanged = policy.clone();
            narrow(&mut unchanged, &RoleConfig::default());
            prop_assert_eq!(allowed(&node, &unchanged), wide);
        });
    }
}
