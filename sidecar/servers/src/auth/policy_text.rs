//! The text of a signed policy.
//!
//! The right `audit` is stored beside the roles, as the list `auditors`.
//! A text without that list was signed by an earlier release, in which omitted keys granted rights.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidings::access::{Rules, Visibility};

use super::config::{Policy, RoleConfig};

#[derive(Serialize, Deserialize)]
struct SignedRules {
    #[serde(flatten)]
    policy: Policy,
    auditors: Option<BTreeSet<String>>,
}

impl Policy {
    /// Reads the text of a signed policy. It means what it meant when it was signed.
    pub(crate) fn from_signed(text: &str) -> serde_json::Result<Self> {
        let SignedRules {
            mut policy,
            auditors,
        } = serde_json::from_str(text)?;
        for (name, role) in &mut policy.access.roles {
            match &auditors {
                Some(auditors) => role.audit = auditors.contains(name).then_some(true),
                None => fill_in_former_defaults(role),
            }
        }
        Ok(policy)
    }

    /// Returns the rules in the form in which they are signed.
    pub fn to_signed(&self) -> impl Serialize + use<> {
        let mut policy = self.clone();
        let roles = policy.access.roles.iter_mut();
        let auditors = roles.filter_map(|(name, role)| role.audit.take()?.then(|| name.clone()));
        let auditors = Some(auditors.collect());
        SignedRules { policy, auditors }
    }

    /// Whether an earlier release has signed the policy, so that its roles may grant more than they list.
    pub(crate) fn has_former_defaults(&self) -> bool {
        let mut roles = self.access.roles.values();
        roles.any(|role| role.implied_work.is_some())
    }
}

fn fill_in_former_defaults(role: &mut RoleConfig) {
    role.publish.get_or_insert_default();
    let subscribe = role.subscribe.get_or_insert_default();
    let outside_groups = |rules: &[tidings::access::SubscribeRule]| {
        let rules = rules.iter().filter(|rule| rule.queue.is_none());
        rules.map(|rule| rule.pattern.clone()).collect()
    };
    role.implied_work = Some(Rules {
        allow: subscribe.allow.as_deref().map(outside_groups),
        deny: outside_groups(&subscribe.deny),
    });
    let view = *role.view.get_or_insert(Visibility::Scope);
    let operate = *role.operate.get_or_insert(view == Visibility::Everything);
    role.history.get_or_insert(operate);
    role.describe.get_or_insert(true);
    role.audit = Some(true);
}

#[cfg(test)]
mod tests {
    use super::super::grants::Holder;
    use super::*;

    #[test]
    fn policy_keeps_its_meaning_until_it_is_signed_again() {
        let text =
            r#"{"roles": {"monitor": {"subscribe": ["a", "b group"], "view": "everything"}}}"#;
        let before = Policy::from_signed(text).unwrap();
        let monitor = &before.access.roles["monitor"];
        let rights = monitor.permissions();
        assert!(
            before.has_former_defaults() && rights.may_operate() && rights.may_change_history()
        );
        assert_eq!(rights.work, Some(Rules::only(["a".parse().unwrap()])));
        assert_eq!(rights.publish, Rules::default());
        assert_eq!(
            monitor.spelled_out(Holder::User).work,
            Some(Rules::only([]))
        );

        let source: Policy = serde_json::from_str(text).unwrap();
        let text = serde_json::to_string(&source.to_signed()).unwrap();
        assert_eq!(Policy::from_signed(&text).unwrap(), source);
    }

    #[test]
    fn right_to_audit_survives_signing_outside_its_role() {
        let source: Policy = toml::from_str("roles = { a = { audit = true }, b = {} }").unwrap();
        let text = serde_json::to_string(&source.to_signed()).unwrap();
        assert_eq!(text, r#"{"roles":{"a":{},"b":{}},"auditors":["a"]}"#);
        assert_eq!(Policy::from_signed(&text).unwrap(), source);
    }
}
