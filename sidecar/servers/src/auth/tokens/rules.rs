//! Computes the rights of a token from its role. They never allow anything that the role forbids.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use tidings::access::{Permissions, Rules, SubscribeRule, User};
use tidings::{Pattern, Scope};

use super::content::TokenContent;
use super::error::TokenError;
use super::keys::{KeyId, TokenKey, TokenKeys};
use super::revocations::Revocations;
use crate::auth::config::RoleConfig;

/// The keys and roles that are in force on a node.
#[derive(Debug, Default)]
pub(crate) struct TokenRules {
    pub(crate) keys: TokenKeys,
    pub(crate) roles: BTreeMap<String, RoleConfig>,
    /// The names of the configured identities, which no user may have.
    pub(crate) identities: HashSet<Box<str>>,
    /// The scope of roles that name none, if it is known.
    pub(crate) home: Option<Scope>,
    /// Shared with earlier and later rules, so that revocations survive a change of the rules.
    pub(crate) revocations: Arc<Revocations>,
}

impl TokenRules {
    /// Returns the entry of this key that may grant the role. The policy and the node's settings may
    /// have the same key, with different roles.
    pub(super) fn key_for(&self, role: &str, key: KeyId) -> Result<&TokenKey, TokenError> {
        let mut entries = self.keys.0.iter().filter(|entry| entry.has(key)).peekable();
        entries.peek().ok_or(TokenError::KeyRemoved)?;
        entries
            .find(|entry| entry.roles.contains(role))
            .ok_or(TokenError::Role)
    }

    /// Returns the rights and the scope of a token that this key has signed.
    pub(super) fn grant(
        &self,
        claims: &TokenContent,
        key: KeyId,
    ) -> Result<(Permissions, Option<Scope>), TokenError> {
        let TokenContent {
            user,
            role: narrowed,
            ..
        } = claims;
        self.revocations
            .check(user, claims.issued_at, &claims.login_ids)?;
        let key = self.key_for(&narrowed.name, key)?;
        let role = self.roles.get(&narrowed.name).ok_or(TokenError::Role)?;
        if self.identities.contains(user.identity()) {
            return Err(TokenError::NameTaken);
        }
        let mut rights = role.permissions();
        rights.submit = Some(key.submit_jobs);
        narrow(&mut rights.publish, narrowed.publish.as_deref(), user)?;
        narrow(&mut rights.subscribe, narrowed.subscribe.as_deref(), user)?;
        if let Some(work) = &mut rights.work {
            narrow(work, narrowed.work.as_deref(), user)?;
        }
        Ok((rights, role.scope.clone().or_else(|| self.home.clone())))
    }
}

trait Rule: Clone + From<Pattern> {
    fn pattern(&mut self) -> &mut Pattern;
}

impl Rule for Pattern {
    fn pattern(&mut self) -> &mut Pattern {
        self
    }
}

impl Rule for SubscribeRule {
    fn pattern(&mut self) -> &mut Pattern {
        &mut self.pattern
    }
}

/// Fills in the user's name, and keeps only those parts of the allowed entries that `limits` match.
fn narrow<R: Rule>(
    rules: &mut Rules<R>,
    limits: Option<&[Pattern]>,
    user: &User,
) -> Result<(), TokenError> {
    for rule in rules.allow.iter_mut().flatten().chain(&mut rules.deny) {
        *rule.pattern() = fill_in(rule.pattern(), user)?;
    }
    let Some(limits) = limits else {
        return Ok(());
    };
    let mut narrowed = Vec::new();
    for limit in limits {
        let limit = fill_in(limit, user)?;
        match &rules.allow {
            None => narrowed.push(limit.into()),
            Some(allowed) => narrowed.extend(allowed.iter().cloned().filter_map(|mut rule| {
                *rule.pattern() = intersection(rule.pattern(), &limit)?;
                Some(rule)
            })),
        }
    }
    rules.allow = Some(narrowed);
    Ok(())
}

fn fill_in(pattern: &Pattern, user: &User) -> Result<Pattern, TokenError> {
    let text = pattern.as_str().replace("{user}", user.encoded_name());
    Pattern::parse(&text).map_err(|_| TokenError::PatternTooLong)
}

/// Returns the pattern of the topics that match both patterns, if there are any.
fn intersection(left: &Pattern, right: &Pattern) -> Option<Pattern> {
    let has_dots = left.as_str().contains('.') || right.as_str().contains('.');
    let separator = if has_dots { "." } else { ":" };
    let mut left_tokens = left.as_str().split(separator);
    let mut right_tokens = right.as_str().split(separator);
    let mut tokens = Vec::new();
    while let Some(pair) = left_tokens.next().zip(right_tokens.next()) {
        match pair {
            (">", token) => tokens.extend([token].into_iter().chain(&mut right_tokens)),
            (token, ">") => tokens.extend([token].into_iter().chain(&mut left_tokens)),
            ("*", token) | (token, _) => tokens.push(token),
        }
    }
    let common = Pattern::parse(&tokens.join(separator)).ok()?;
    (left.covers(&common) && right.covers(&common)).then_some(common)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidings::Topic;

    use super::*;

    const PATTERN: &str = r"(([ab*]\.){0,2}|([ab*]:){0,2})[ab*>]";

    proptest! {
        #[test]
        fn token_allows_exactly_what_both_it_and_its_role_allow(
            role in PATTERN,
            token in PATTERN,
            topics in prop::collection::vec(r"(([ab]\.){0,3}|([ab]:){0,3})[ab]", 32),
        ) {
            let [role, token] = [role, token].map(|text| Pattern::parse(&text).unwrap());
            let common = intersection(&role, &token);
            for topic in topics {
                let topic = Topic::parse(&topic).unwrap();
                let is_allowed = common.as_ref().is_some_and(|common| common.matches(&topic));
                prop_assert_eq!(is_allowed, role.matches(&topic) && token.matches(&topic));
            }
        }
    }
}
