//! Combines the identities of the cluster's policy with those of a node's settings.
//!
//! The settings can restrict a role of the policy, and add identities in the policy's `node_roles`.

use tidings::Pattern;
use tidings::access::{Rules, SubscribeRule};
use tracing::warn;

use super::config::{IdentitiesConfig, Policy, RoleConfig};
use super::grants::Holder;
use super::index::{IdentitiesError, IdentityIndex};
use super::issuers::may_mix_users;
use super::tokens::keys::TokenKeys;

/// Returns the identities in force, and logs those of the settings that the policy overrules.
pub(super) fn merge(
    policy: &Policy,
    local: &IdentitiesConfig,
    before: &IdentityIndex,
) -> Result<IdentityIndex, IdentitiesError> {
    let mut merged = with_local_roles(policy, local, Holder::Identity);
    if merged.identities.is_empty() {
        merged.identities.clone_from(&local.identities);
        return IdentityIndex::new(&merged, before);
    }
    let mut index = IdentityIndex::new(&merged, before)?;
    for identity in &local.identities {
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

/// Returns the token keys in force. Those of the settings are restricted like their identities.
pub(super) fn token_keys(policy: &Policy, of_policy: &TokenKeys, local: &TokenKeys) -> TokenKeys {
    let admits_any_role = policy.access.identities.is_empty() && of_policy.0.is_empty();
    let is_overruled = |role: &String| !admits_any_role && !policy.node_roles.contains(role);
    let mut keys = of_policy.clone();
    for mut key in local.0.iter().cloned() {
        if let Some(other) = of_policy.0.iter().find(|other| may_mix_users(&key, other)) {
            warn!(
                key = key.name,
                of_policy = other.name,
                "ignoring a token key of the settings, because its users could pass for those of another issuer; give it a `user_prefix`"
            );
            continue;
        }
        for role in key.roles.extract_if(.., is_overruled) {
            warn!(
                key = key.name,
                role, "a token key of the settings may grant only the node_roles of the policy"
            );
        }
        keys.0.push(key);
    }
    keys
}

/// Returns the policy's identities, with the roles in force on this node for this kind of client.
pub(super) fn with_local_roles(
    policy: &Policy,
    local: &IdentitiesConfig,
    holder: Holder,
) -> IdentitiesConfig {
    let mut merged = policy.access.clone();
    for role in merged.roles.values_mut() {
        *role = role.spelled_out(holder);
        // Otherwise `gateway.scope` could put the role into another role's scope.
        role.scope.get_or_insert_default();
    }
    for (name, role) in &local.roles {
        let merged = merged.roles.entry(name.clone());
        merged
            .and_modify(|set| narrow(set, role, holder))
            .or_insert_with(|| role.spelled_out(holder));
    }
    merged
}

/// Makes a role of the policy, which is spelled out, allow no more than the node's role of the same name.
/// A node's role that names no right only lowers limits.
fn narrow(role: &mut RoleConfig, local: &RoleConfig, holder: Holder) {
    if local.names_rights() {
        let local = local.spelled_out(holder);
        narrow_rules(&mut role.publish, local.publish, Pattern::covers);
        narrow_rules(&mut role.subscribe, local.subscribe, covers_subscription);
        narrow_rules(&mut role.work, local.work, Pattern::covers);
        // An omitted key is less than any value.
        role.view = role.view.min(local.view);
        role.operate = role.operate.min(local.operate);
        role.history = role.history.min(local.history);
        role.describe = role.describe.min(local.describe);
        role.audit = role.audit.min(local.audit);
    }
    if let Some(responses) = &mut role.allow_responses
        && let Some(limits) = local.allow_responses
    {
        responses.answers_max = limits.answers_max.min(responses.answers_max);
        responses.expiry = limits.expiry.min(responses.expiry);
    }
    role.sessions_max = lower(role.sessions_max, local.sessions_max);
    role.subscriptions_max = lower(role.subscriptions_max, local.subscriptions_max);
    role.payload_bytes_max = lower(role.payload_bytes_max, local.payload_bytes_max);
}

fn covers_subscription(wide: &SubscribeRule, narrow: &SubscribeRule) -> bool {
    wide.pattern.covers(&narrow.pattern) && (wide.queue.is_none() || wide.queue == narrow.queue)
}

/// Keeps the allowed entries of each list that an entry of the other covers, and all denied ones.
fn narrow_rules<R: Clone>(
    rules: &mut Option<Rules<R>>,
    local: Option<Rules<R>>,
    covers: fn(&R, &R) -> bool,
) {
    let (Some(rules), Some(local)) = (rules, local) else {
        return;
    };
    rules.deny.extend_from_slice(&local.deny);
    rules.allow = match (rules.allow.take(), &local.allow) {
        (Some(one), Some(other)) => {
            let is_covered = |entry: &R, list: &[R]| list.iter().any(|wide| covers(wide, entry));
            let of_one = one.iter().filter(|entry| is_covered(entry, other));
            let of_other = other.iter().filter(|entry| is_covered(entry, &one));
            Some(of_one.chain(of_other).cloned().collect())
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
        proptest!(|(policy in role(), local in role())| {
            let mut merged = policy.spelled_out(Holder::Identity);
            narrow(&mut merged, &local, Holder::Identity);
            let [merged, wide, local] = [&merged, &policy, &local].map(|role| allowed(&node, role));
            for at in 0..merged.len() {
                prop_assert!(!merged[at] || (wide[at] && local[at]));
            }
            let mut unchanged = policy.spelled_out(Holder::Identity);
            narrow(&mut unchanged, &RoleConfig::default(), Holder::Identity);
            prop_assert_eq!(allowed(&node, &unchanged), wide);
        });
    }

    #[test]
    fn neither_definition_widens_work_or_operate_of_the_other() {
        let wide = "work = ['>']\noperate = true";
        for strict in ["subscribe = 'a'", "view = 'everything'\noperate = false"] {
            for (of_policy, local) in [(wide, strict), (strict, wide)] {
                let role: RoleConfig = toml::from_str(of_policy).unwrap();
                let mut role = role.spelled_out(Holder::Identity);
                narrow(&mut role, &toml::from_str(local).unwrap(), Holder::Identity);
                assert_eq!(role.permissions().work, Some(Rules::only([])));
                assert!(!role.permissions().may_operate());
            }
        }
    }
}
