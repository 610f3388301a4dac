use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use aws_lc_rs::hmac;
use parking_lot::Mutex;
use tidings::Scope;
use tidings::access::{Access, Permissions};

use super::admit::Admit;
use super::config::{IdentitiesConfig, IdentityConfig, RoleConfig};
use super::nkey::{UserKey, UserKeyError};
use super::secret::{PasswordSecret, SecretError, TokenSecret};
use super::tokens::jwt::is_jwt;

/// The identities in the settings, indexed by their credentials.
#[derive(Debug, Default)]
pub(super) struct IdentityIndex {
    /// The access of every admitted client while there are no identities.
    pub(super) open_access: Option<Access>,
    /// The clients that get `open_access`, besides the node's own user and root.
    pub(super) admit: Vec<Admit>,
    by_name: HashMap<Box<str>, Arc<Identity>>,
    by_token: HashMap<TokenSecret, Arc<Identity>>,
    /// The identity whose token has a slow hash. There is only one, because such a
    /// token names nobody: the hash is checked for each token that is not in `by_token`.
    by_slow_token: Option<Arc<Identity>>,
    by_key: HashMap<UserKey, Arc<Identity>>,
    anonymous: Option<Arc<Identity>>,
    /// The hash that is checked for unknown users, so
    /// that the answer takes as long as for known ones.
    pub(super) decoy: Option<PasswordSecret>,
    /// The scope of roles that name none, if it is known.
    pub(super) home: Option<Scope>,
    /// Whether users with signed tokens may connect, besides these identities.
    pub(super) has_token_keys: bool,
}

#[derive(Debug)]
pub(super) struct Identity {
    pub(super) name: Box<str>,
    pub(super) scope: Option<Scope>,
    pub(super) access: Access,
    role: String,
    rights: Permissions,
    method: AuthMethod,
    /// An HMAC of the last correct password or slow token, with a key of this
    /// process. It makes the next check quick and does not reveal the password.
    verified_password_mac: Arc<Mutex<Option<hmac::Tag>>>,
}

/// The way in which an identity authenticates.
#[derive(Debug, Clone, PartialEq, Eq)]
enum AuthMethod {
    Password(PasswordSecret),
    Token(TokenSecret),
    SlowToken(PasswordSecret),
    Nkey(UserKey),
    Anonymous,
}

/// The credentials that a client shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientCredentials<'a> {
    /// A user name and a password.
    Password {
        user: &'a str,
        password: &'a str,
    },
    Token(&'a str),
    /// A public key, and a nonce signed with it.
    Nkey {
        key: &'a str,
        signature: &'a str,
        nonce: &'a str,
    },
    /// No credentials.
    Nothing,
    /// Credentials of an unsupported kind.
    Unknown,
}

impl std::fmt::Debug for ClientCredentials<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientCredentials(…)")
    }
}

/// An identity in the settings is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("identities: {name:?}: {problem}")]
pub struct IdentitiesError {
    /// The identity's name.
    pub name: String,
    /// The problem.
    #[source]
    pub problem: IdentityProblem,
}

/// A problem with an identity in the settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityProblem {
    /// Its name is empty, too long or has control characters.
    #[error("the name must have 1 to 128 bytes and no control characters")]
    Name,
    /// Another identity has the same name.
    #[error("two identities have this name")]
    Twice,
    /// Another identity has the same token or key, or is anonymous, too.
    #[error("another identity has the same token or key, or is anonymous as well")]
    Shared,
    /// Another identity has a token with a slow hash, too.
    #[error(
        "only one token may have a bcrypt or argon2 hash: run `tidings passwd --token` for the others"
    )]
    SlowTokens,
    /// Its role does not exist.
    #[error("there is no [roles.{0}]")]
    NoRole(String),
    /// It has no way to authenticate, or several.
    #[error("set exactly one of password, token, nkey or anonymous = true")]
    AuthMethod,
    /// The hash of its password is invalid.
    #[error("password: {0}")]
    Password(#[source] SecretError),
    /// The hash of its token is invalid.
    #[error("token: {0}")]
    Token(#[source] SecretError),
    /// Its key is invalid.
    #[error("nkey: {0}")]
    Nkey(#[source] UserKeyError),
}

impl IdentityIndex {
    /// Creates the state without identities, in which admitted clients may do everything.
    pub(super) fn open() -> Self {
        Self {
            // Without a name, its messages are unverified.
            open_access: Some(Access::everything("")),
            ..Self::default()
        }
    }

    /// Creates the identities that the settings name. Those with the same name, secret
    /// and scope in `before` keep their access, so that their sessions continue.
    pub(super) fn new(config: &IdentitiesConfig, before: &Self) -> Result<Self, IdentitiesError> {
        if config.identities.is_empty() {
            return Ok(Self::open());
        }
        let mut index = Self::default();
        for one in &config.identities {
            let added = index.insert(one, &config.roles, before);
            added.map_err(|problem| IdentitiesError {
                name: one.name.clone(),
                problem,
            })?;
        }
        Ok(index)
    }

    /// Adds an identity. After an error nothing has changed.
    pub(super) fn insert(
        &mut self,
        config: &IdentityConfig,
        roles: &BTreeMap<String, RoleConfig>,
        before: &Self,
    ) -> Result<(), IdentityProblem> {
        let identity = Arc::new(Identity::new(config, roles, before)?);
        let is_shared = match &identity.method {
            AuthMethod::Password(_) => false,
            AuthMethod::Token(secret) => self.by_token.contains_key(secret),
            AuthMethod::SlowToken(_) if self.by_slow_token.is_some() => {
                return Err(IdentityProblem::SlowTokens);
            }
            AuthMethod::SlowToken(_) => false,
            AuthMethod::Nkey(key) => self.by_key.contains_key(key),
            AuthMethod::Anonymous => self.anonymous.is_some(),
        };
        if is_shared {
            return Err(IdentityProblem::Shared);
        } else if self.by_name.contains_key(&identity.name) {
            return Err(IdentityProblem::Twice);
        }
        let entry = Arc::clone(&identity);
        match &identity.method {
            AuthMethod::Password(secret) => _ = self.decoy.get_or_insert_with(|| secret.clone()),
            AuthMethod::Token(secret) => _ = self.by_token.insert(*secret, entry),
            AuthMethod::SlowToken(_) => self.by_slow_token = Some(entry),
            AuthMethod::Nkey(key) => _ = self.by_key.insert(*key, entry),
            AuthMethod::Anonymous => self.anonymous = Some(entry),
        }
        self.by_name.insert(identity.name.clone(), identity);
        Ok(())
    }

    /// Whether nobody may connect, because the node waits for a policy.
    pub(super) fn is_empty(&self) -> bool {
        self.open_access.is_none() && self.by_name.is_empty() && !self.has_token_keys
    }

    /// Lets the clients without an identity keep their sessions, if all of them are still admitted.
    pub(super) fn keep_open_access(&mut self, before: &Self) {
        let admits_all = before.admit.iter().all(|entry| self.admit.contains(entry));
        if admits_all && self.open_access.is_some() && before.open_access.is_some() {
            self.open_access.clone_from(&before.open_access);
        }
    }

    /// Ends the sessions of identities in `before` that are
    /// gone, and applies the new permissions to the others.
    pub(super) fn update_sessions(&self, before: &Self) {
        if let Some(access) = &before.open_access
            && !self.open_access.iter().any(|kept| kept.is_same(access))
        {
            access.withdraw();
        }
        for (name, old) in &before.by_name {
            match self.by_name.get(name) {
                Some(new) if new.access.is_same(&old.access) => {
                    if new.role != old.role {
                        new.access.set_role(&new.role);
                    }
                    if new.rights != old.rights {
                        new.access.change(new.rights.clone());
                    }
                }
                _ => old.access.withdraw(),
            }
        }
    }

    /// Finds the identity that the credentials name, without checking a password or signature.
    pub(super) fn find(&self, credentials: &ClientCredentials<'_>) -> Option<&Identity> {
        let identity = match *credentials {
            ClientCredentials::Nkey { key, .. } => self.by_key.get(&UserKey::parse(key).ok()?),
            ClientCredentials::Password { user, .. } => self.by_name.get(user),
            ClientCredentials::Token(token) => {
                let named = self.by_token.get(&TokenSecret::of(token));
                named.or(self.by_slow_token.as_ref())
            }
            ClientCredentials::Nothing => self.anonymous.as_ref(),
            ClientCredentials::Unknown => None,
        };
        identity.map(Arc::as_ref)
    }

    /// Whether to check a token with the keys. The token of an identity may happen to look like a JWT.
    pub(super) fn is_signed(&self, token: &str) -> bool {
        self.has_token_keys && is_jwt(token) && !self.by_token.contains_key(&TokenSecret::of(token))
    }

    pub(super) fn names(&self) -> HashSet<Box<str>> {
        self.by_name.keys().cloned().collect()
    }

    pub(super) fn named(&self, name: &str) -> Option<&Identity> {
        self.by_name.get(name).map(Arc::as_ref)
    }

    /// Whether any identity authenticates with a key, and so needs a nonce.
    pub(super) fn has_keys(&self) -> bool {
        !self.by_key.is_empty()
    }

    /// Whether any identity authenticates with this kind of credentials.
    pub(super) fn uses_kind_of(&self, credentials: &ClientCredentials<'_>) -> bool {
        match credentials {
            ClientCredentials::Nkey { .. } => self.has_keys(),
            ClientCredentials::Password { .. } => self.decoy.is_some(),
            ClientCredentials::Token(_) => {
                !self.by_token.is_empty() || self.by_slow_token.is_some() || self.has_token_keys
            }
            ClientCredentials::Nothing | ClientCredentials::Unknown => false,
        }
    }

    /// Whether clients without credentials are refused.
    pub(super) fn is_closed(&self) -> bool {
        self.open_access.is_none() && self.anonymous.is_none()
    }
}

impl Identity {
    fn new(
        config: &IdentityConfig,
        roles: &BTreeMap<String, RoleConfig>,
        before: &IdentityIndex,
    ) -> Result<Self, IdentityProblem> {
        let role = roles.get(&config.role);
        let role = role.ok_or_else(|| IdentityProblem::NoRole(config.role.clone()))?;
        let name = &*config.name;
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            return Err(IdentityProblem::Name);
        }
        let method = AuthMethod::new(config)?;
        let rights = role.permissions();
        let known = before.by_name.get(name);
        let home = before.home.as_ref();
        let scope = role.scope.as_ref().or(home);
        let known =
            known.filter(|old| old.method == method && old.scope.as_ref().or(home) == scope);
        let (access, verified_password_mac) = match known {
            Some(old) => (old.access.clone(), Arc::clone(&old.verified_password_mac)),
            None => {
                let access = Access::new(name, rights.clone());
                access.set_role(&config.role);
                (access, Arc::default())
            }
        };
        Ok(Self {
            name: name.into(),
            scope: role.scope.clone(),
            access,
            role: config.role.clone(),
            rights,
            method,
            verified_password_mac,
        })
    }

    /// Returns the slow hash with which these credentials have to be checked, if it has one.
    pub(super) fn slow_hash(&self, credentials: &ClientCredentials<'_>) -> Option<&PasswordSecret> {
        match (credentials, &self.method) {
            (ClientCredentials::Password { .. }, AuthMethod::Password(hash))
            | (ClientCredentials::Token(_), AuthMethod::SlowToken(hash)) => Some(hash),
            _ => None,
        }
    }

    /// Whether this password was verified before.
    pub(super) fn has_verified(&self, password: &str, key: &hmac::Key) -> bool {
        let mac = *self.verified_password_mac.lock();
        mac.is_some_and(|tag| hmac::verify(key, password.as_bytes(), tag.as_ref()).is_ok())
    }

    /// Remembers that this password is correct.
    pub(super) fn remember_verified(&self, password: &str, key: &hmac::Key) {
        let tag = hmac::sign(key, password.as_bytes());
        *self.verified_password_mac.lock() = Some(tag);
    }

    /// Checks credentials that name this identity and need no slow hash.
    pub(super) fn accepts(&self, credentials: &ClientCredentials<'_>) -> bool {
        match (credentials, &self.method) {
            (
                ClientCredentials::Nkey {
                    signature, nonce, ..
                },
                AuthMethod::Nkey(key),
            ) => key.has_signed(nonce, signature),
            // The token's hash has named the identity, so the token is right.
            (ClientCredentials::Token(_), AuthMethod::Token(_)) => true,
            (ClientCredentials::Nothing, AuthMethod::Anonymous) => true,
            _ => false,
        }
    }
}

impl AuthMethod {
    fn new(config: &IdentityConfig) -> Result<Self, IdentityProblem> {
        let (password, token) = (&config.password, &config.token);
        match (password, token, &config.nkey, config.anonymous) {
            (Some(hash), None, None, false) => PasswordSecret::parse(hash)
                .map(Self::Password)
                .map_err(IdentityProblem::Password),
            (None, Some(hash), None, false) => match PasswordSecret::parse(hash) {
                Err(SecretError::NotAHash) => TokenSecret::parse(hash).map(Self::Token),
                slow => slow.map(Self::SlowToken),
            }
            .map_err(IdentityProblem::Token),
            (None, None, Some(key), false) => UserKey::parse(key)
                .map(Self::Nkey)
                .map_err(IdentityProblem::Nkey),
            (None, None, None, true) => Ok(Self::Anonymous),
            _ => Err(IdentityProblem::AuthMethod),
        }
    }
}

const NAME_BYTES_MAX: usize = 128;
