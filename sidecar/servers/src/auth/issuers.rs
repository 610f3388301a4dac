//! Keeps the users of different issuers apart. A name such as `42` is unique only among the users of one issuer.

use super::tokens::keys::{TokenKey, TokenKeyError, TokenKeys};

impl TokenKeys {
    /// Checks that no user of one issuer can get the name of a user of another.
    ///
    /// # Errors
    /// The first key whose users could.
    pub fn check_issuers(&self) -> Result<(), TokenKeyError> {
        for (at, key) in self.0.iter().enumerate() {
            if let Some(other) = self.0[..at].iter().find(|other| may_mix_users(key, other)) {
                return Err(TokenKeyError {
                    name: key.name.clone(),
                    problem: format!(
                        "the key {:?} has another issuer, whose users could get the same names; give each a \
                         `user_prefix` that does not begin the other's, or the same one if they are the same people",
                        other.name
                    ),
                });
            }
        }
        Ok(())
    }
}

pub(super) fn may_mix_users(one: &TokenKey, other: &TokenKey) -> bool {
    let [one, other] = [&one.content_rules, &other.content_rules];
    let is_meant = one.user_prefix.is_some() && one.user_prefix == other.user_prefix;
    let [left, right] = [one, other].map(|rules| rules.user_prefix.as_deref().unwrap_or_default());
    one.issuer != other.issuer && !is_meant && (left.starts_with(right) || right.starts_with(left))
}
