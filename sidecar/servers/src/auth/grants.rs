//! Converts a role to rights, and defines the meaning of the keys that it omits.

use tidings::Pattern;
use tidings::access::{Permissions, Rules, Visibility};

use super::config::RoleConfig;

/// The kind of client that has a role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    Identity,
    /// A user with a signed token.
    User,
}

impl RoleConfig {
    /// Converts the role to the rights of a configured identity.
    pub fn permissions(&self) -> Permissions {
        let role = self.spelled_out(Holder::Identity);
        Permissions {
            publish: role.publish.unwrap_or_else(nothing),
            subscribe: role.subscribe.unwrap_or_else(nothing),
            responses: role.allow_responses,
            sight: role.view.unwrap_or(Visibility::Nothing),
            describes_nothing: role.describe != Some(true),
            sessions_max: role.sessions_max,
            subscriptions_max: role.subscriptions_max,
            payload_bytes_max: role.payload_bytes_max,
            work: Some(role.work.unwrap_or_else(nothing)),
            operate: Some(role.operate == Some(true)),
            submit: None,
            history: Some(role.history == Some(true)),
            audit: Some(role.audit == Some(true)),
        }
    }

    /// Returns the role with `publish`, `subscribe`, `work` and `view` set to what they mean for this kind of client.
    pub(super) fn spelled_out(&self, holder: Holder) -> Self {
        let is_identity = holder == Holder::Identity;
        let has_all_topics = is_identity
            && self.publish.is_none()
            && self.subscribe.is_none()
            && self.work == Some(Rules::only([pattern(">")]));
        let mut role = self.clone();
        if has_all_topics {
            role.publish = Some(Rules::default());
            role.subscribe = Some(Rules::default());
        }
        role.subscribe.get_or_insert_with(nothing);
        let implied_work = role.implied_work.take().filter(|_| is_identity);
        role.work
            .get_or_insert(implied_work.unwrap_or_else(nothing));
        let publish = role.publish.get_or_insert_with(nothing);
        if role.allow_responses.is_some() {
            // As in the NATS server, the right to answer does not include the right to publish everything.
            publish.allow.get_or_insert_default();
        }
        // A user sees only the members of the topics to which it may subscribe.
        let sees_scope = !is_identity || allows_some(publish, &pattern("$TIDINGS.members.>"));
        role.view.get_or_insert(match sees_scope {
            true => Visibility::Scope,
            false => Visibility::Nothing,
        });
        role
    }

    /// Whether the role has any key that grants or denies something, as opposed to a scope and limits.
    pub(super) fn names_rights(&self) -> bool {
        let only_limits = Self {
            scope: self.scope.clone(),
            sessions_max: self.sessions_max,
            subscriptions_max: self.subscriptions_max,
            payload_bytes_max: self.payload_bytes_max,
            publish_rate: self.publish_rate,
            ..Self::default()
        };
        *self != only_limits
    }
}

fn allows_some(rules: &Rules<Pattern>, topics: &Pattern) -> bool {
    let overlaps = |allowed: &Vec<Pattern>| allowed.iter().any(|rule| rule.overlaps(topics));
    rules.allow.as_ref().is_none_or(overlaps) && !rules.deny.iter().any(|rule| rule.covers(topics))
}

fn nothing<R>() -> Rules<R> {
    Rules::only([])
}

fn pattern(text: &'static str) -> Pattern {
    Pattern::parse(text).expect("the callers pass constant patterns")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(text: &str) -> RoleConfig {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn each_key_grants_only_its_own_right() {
        let denials = [
            "publish = []",
            "subscribe = []",
            "work = []",
            "view = 'nothing'",
            "operate = false",
            "history = false",
            "describe = false",
            "audit = false",
        ];
        for grant in [
            "publish = 'a.>'",
            "subscribe = '>'",
            "work = 'a.>'",
            "view = 'everything'",
            "operate = true",
            "audit = true",
        ] {
            let key = grant.split(' ').next().unwrap();
            let others = denials.iter().filter(|line| !line.starts_with(key));
            let explicit: Vec<_> = others.chain([&grant]).copied().collect();
            assert_eq!(
                role(grant).permissions(),
                role(&explicit.join("\n")).permissions()
            );
        }
    }

    #[test]
    fn work_on_all_topics_opens_messages_only_to_identities_whose_role_lists_none() {
        let subscribe = |text, holder| role(text).spelled_out(holder).subscribe.unwrap();
        assert_eq!(subscribe("work = '>'", Holder::Identity), Rules::default());
        assert_eq!(subscribe("work = '>'", Holder::User), nothing());
        let listed = "work = '>'\npublish = 'a'";
        assert_eq!(subscribe(listed, Holder::Identity), nothing());
    }
}
