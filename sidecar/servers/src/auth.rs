//! Authenticates clients and HTTP callers by password, token, key or signed token.
//!
//! This module only finds out who a client is. The library decides what the
//! client may do, by the [`Access`] with which a gateway opens its session.
//! Password checks are slow on purpose, so only a few run at a time, in threads
//! of the blocking pool. After each failure the next attempt waits longer.

mod admit;
mod backoff;
mod config;
mod grants;
mod index;
mod issuers;
mod merge;
mod nkey;
mod policy_text;
mod secret;
mod short_rules;
mod submitter;
mod tokens;
mod tool_lists;
mod warnings;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::available_parallelism;
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::hmac;
use parking_lot::Mutex;
use tidings::Scope;
use tidings::access::Access;
use tidings::policy::RateRule;
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};
use tracing::info;

pub(crate) use admit::ClientOrigin;
pub use admit::{Admit, AdmitError};
use backoff::{FailureBackoff, FailureSource};
pub use config::{IdentitiesConfig, IdentityConfig, Policy, RoleConfig};
use grants::Holder;
pub(crate) use index::ClientCredentials;
pub use index::{IdentitiesError, IdentityProblem};
use index::{Identity, IdentityIndex};
pub use nkey::UserKeyError;
pub use secret::{SecretError, hash_password, hash_token};
pub(crate) use submitter::Submitter;
pub(crate) use tokens::error::TokenError;
#[cfg(any(test, fuzzing))]
pub use tokens::fuzzing;
pub(crate) use tokens::jwt::TOKEN_BYTES_MAX;
pub use tokens::keys::{TokenKeyConfig, TokenKeyError, TokenKeys, TokenKeysConfig};
pub(crate) use tokens::logins::{AcceptedToken, CHECK_INTERVAL, Login, LoginKind, Logins};
pub(crate) use tokens::revocations::{
    Digests, REVOCATION_BYTES_MAX, REVOCATIONS_MAX, Revocation, Revocations,
};
use tokens::rules::TokenRules;

/// The identities that may connect to a node. Clones share them.
///
/// Without identities, which is the default, the node's own user, root and the clients that are
/// [admitted](Self::admit_also) may do everything, and nobody else may connect.
///
/// At most four passwords and slow tokens are checked at a time, and fewer on machines with less than
/// eight cores. Further clients wait, and are refused when their time is up:
/// `gateway.connect_timeout`, or 5 s over HTTP. A token with a slow hash counts as a password.
#[derive(Debug, Clone)]
pub struct Identities {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    index: ArcSwap<IdentityIndex>,
    /// Locked while the identities are replaced.
    sources: Mutex<Sources>,
    rates: watch::Sender<Vec<RateRule>>,
    backoff: Mutex<FailureBackoff>,
    /// Slots for password checks.
    check_slots: Arc<Semaphore>,
    /// The random key of the HMAC by which a password that was checked before is recognised.
    key: hmac::Key,
    failures: AtomicU64,
    logins: Arc<Logins>,
}

/// The rules that the identities are made from.
#[derive(Debug, Clone, Default)]
struct Sources {
    settings: IdentitiesConfig,
    settings_keys: TokenKeys,
    admit: Vec<Admit>,
    policy: Option<Policy>,
    policy_keys: TokenKeys,
    /// The version of the last policy that the node has applied, or has failed to apply.
    policy_version: Option<u64>,
    needs_policy: bool,
    /// The scope of roles that name none, if it is known.
    home: Option<Scope>,
}

impl Sources {
    fn token_rules(&self, index: &IdentityIndex) -> TokenRules {
        let (keys, roles) = match &self.policy {
            Some(policy) => (
                merge::token_keys(policy, &self.policy_keys, &self.settings_keys),
                merge::with_local_roles(policy, &self.settings, Holder::User).roles,
            ),
            None if self.needs_policy => return TokenRules::default(),
            None => {
                let roles = self.settings.roles.iter();
                let roles =
                    roles.map(|(name, role)| (name.clone(), role.spelled_out(Holder::User)));
                (self.settings_keys.clone(), roles.collect())
            }
        };
        TokenRules {
            keys,
            roles,
            identities: index.names(),
            home: self.home.clone(),
            ..TokenRules::default()
        }
    }
}

/// An authenticated client.
#[derive(Debug, Clone)]
pub(crate) struct AuthenticatedClient {
    /// The scope of its role, if the role names one.
    pub(crate) scope: Option<Scope>,
    /// The client's permissions.
    pub(crate) access: Access,
    /// True if the node has no identities. The client may then choose any scope.
    pub(crate) is_open_access: bool,
    /// Set if the client has shown a signed token.
    pub(crate) token: Option<AcceptedToken>,
}

/// The client could not be authenticated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotAuthenticated {
    /// The node has no identities. The text says who is refused, and how to admit them.
    #[error("{0}")]
    NotAdmitted(String),
    /// The client does not learn which part is wrong.
    #[error("the credentials match no identity")]
    Credentials,
    #[error("this node serves nobody until it knows the policy of its cluster")]
    NoPolicy,
    /// The client should try again, because its token may be valid.
    #[error(
        "this node does not know the key of the token, and has no current key set from its issuer yet"
    )]
    NoKeySet,
    #[error(transparent)]
    Token(#[from] TokenError),
}

impl Identities {
    /// Creates the identities that the settings name.
    ///
    /// # Errors
    /// See [`IdentitiesError`].
    pub fn new(config: &IdentitiesConfig) -> Result<Self, IdentitiesError> {
        let identities = Self::default();
        identities.replace(config, TokenKeys::default())?;
        Ok(identities)
    }

    /// Replaces the node's own identities, rates and keys for signed tokens. Those of the cluster's policy stay.
    ///
    /// An identity whose name, secret and scope are unchanged keeps its
    /// sessions, with its new permissions. All other sessions end. Every session ends when the
    /// first identity is added or the last one is removed. This takes time for each subscription.
    ///
    /// Users whose key is gone are disconnected. A node with keys admits nobody without credentials.
    ///
    /// # Errors
    /// See [`IdentitiesError`]. Nothing has changed then.
    pub fn replace(
        &self,
        config: &IdentitiesConfig,
        keys: TokenKeys,
    ) -> Result<(), IdentitiesError> {
        self.change(|sources| {
            sources.settings = config.clone();
            sources.settings_keys = keys;
        })
    }

    /// Names the clients that may connect while there are no identities, besides the node's own user and root.
    /// If an entry is removed, the sessions of all such clients end, so that each is checked again.
    pub fn admit_also(&self, admit: &[Admit]) {
        // Only identities can be invalid, and they stay the same.
        let _ = self.change(|sources| sources.admit = admit.to_vec());
    }

    /// Records the scope of roles that name none. Their sessions then continue if the role begins to
    /// name this scope, as each role of a policy does.
    pub(crate) fn set_home(&self, home: &Scope) {
        // Only identities can be invalid, and they stay the same.
        let _ = self.change(|sources| sources.home = Some(home.clone()));
    }

    /// Replaces the previous policy's identities and keys with this policy's.
    pub(crate) fn apply_policy(
        &self,
        policy: Policy,
        keys: TokenKeys,
    ) -> Result<(), IdentitiesError> {
        self.change(|sources| {
            sources.policy = Some(policy);
            sources.policy_keys = keys;
        })
    }

    /// Refuses everybody for as long as no policy is applied.
    pub(crate) fn require_policy(&self) {
        // Only identities can be invalid, and they stay the same.
        let _ = self.change(|sources| sources.needs_policy = true);
    }

    /// Whether everybody is refused because the policy is missing.
    pub(crate) fn lacks_policy(&self) -> bool {
        self.shared.index.load().is_empty()
    }

    pub(crate) fn set_policy_version(&self, version: u64) {
        self.shared.sources.lock().policy_version = Some(version);
    }

    pub(crate) fn policy_version(&self) -> Option<u64> {
        self.shared.sources.lock().policy_version
    }

    /// Whether a client of this node could submit its schedule again. `home` is the scope of roles that name none.
    pub(crate) fn allow(&self, submitter: &Submitter, home: &Scope) -> bool {
        submitter.is_allowed_by_node(&self.shared.index.load(), home)
    }

    /// Whether the cluster's policy lets any node allow this submitter.
    pub(crate) fn policy_allows(&self, submitter: &Submitter) -> bool {
        let sources = self.shared.sources.lock();
        sources
            .policy
            .as_ref()
            .is_none_or(|policy| submitter.is_allowed_by_policy(policy))
    }

    /// Whether the policy in force was signed when omitted keys still granted rights.
    pub(crate) fn has_outdated_policy(&self) -> bool {
        let sources = self.shared.sources.lock();
        sources
            .policy
            .as_ref()
            .is_some_and(Policy::has_former_defaults)
    }

    /// Returns the warnings about the roles in force.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let sources = self.shared.sources.lock();
        let keys = TokenKeys([&sources.policy_keys.0[..], &sources.settings_keys.0].concat());
        match &sources.policy {
            Some(policy) => {
                let mut merged =
                    merge::with_local_roles(policy, &sources.settings, Holder::Identity);
                merged
                    .identities
                    .extend_from_slice(&sources.settings.identities);
                merged.warnings(&keys)
            }
            None => sources.settings.warnings(&keys),
        }
    }

    /// Returns the present publish rates, and reports them after every change of the rules.
    pub(crate) fn watch_rates(&self) -> watch::Receiver<Vec<RateRule>> {
        self.shared.rates.subscribe()
    }

    fn change(&self, change: impl FnOnce(&mut Sources)) -> Result<(), IdentitiesError> {
        let shared = &*self.shared;
        let mut present = shared.sources.lock();
        let mut sources = present.clone();
        change(&mut sources);
        let before = shared.index.load_full();
        let of_settings = IdentityIndex::new(&sources.settings, &before)?;
        let mut index = match &sources.policy {
            Some(policy) => merge::merge(policy, &sources.settings, &before)?,
            None if sources.needs_policy => IdentityIndex::default(),
            None => of_settings,
        };
        index.home.clone_from(&sources.home);
        let token_rules = sources.token_rules(&index);
        if !token_rules.keys.0.is_empty() {
            index.has_token_keys = true;
            index.open_access = None;
        }
        shared.logins.set_rules(token_rules);
        let of_policy = sources.policy.iter().map(|policy| &policy.access);
        let configs = of_policy.chain([&sources.settings]);
        let rates = configs.flat_map(IdentitiesConfig::rate_rules);
        shared.rates.send_replace(rates.collect());
        index.admit.clone_from(&sources.admit);
        index.keep_open_access(&before);
        *present = sources;
        let index = Arc::new(index);
        shared.index.store(Arc::clone(&index));
        index.update_sessions(&before);
        Ok(())
    }

    /// Returns true if there are no identities, so that admitted clients may do everything.
    pub fn is_open(&self) -> bool {
        self.shared.index.load().open_access.is_some()
    }

    /// The number of failed authentications.
    pub fn failures(&self) -> u64 {
        self.shared.failures.load(Relaxed)
    }

    /// Whether a client has to authenticate.
    pub(crate) fn requires_credentials(&self) -> bool {
        self.shared.index.load().is_closed()
    }

    /// Creates a nonce for a client to sign, if any identity has a key.
    pub(crate) fn nonce(&self) -> Option<String> {
        use base64::Engine as _;
        use base64::engine::general_purpose::URL_SAFE_NO_PAD;
        let has_keys = self.shared.index.load().has_keys();
        has_keys.then(|| URL_SAFE_NO_PAD.encode(rand::random::<[u8; 11]>()))
    }

    /// Chooses the first credentials of a kind that an identity here uses. Clients
    /// that know several servers may send the credentials for all of them.
    pub(crate) fn choose<'a>(
        &self,
        offered: impl Iterator<Item = ClientCredentials<'a>>,
    ) -> ClientCredentials<'a> {
        let index = self.shared.index.load();
        let mut first = None;
        for credentials in offered {
            if index.uses_kind_of(&credentials) {
                return credentials;
            }
            first.get_or_insert(credentials);
        }
        first.unwrap_or(ClientCredentials::Nothing)
    }

    pub(crate) fn logins(&self) -> &Arc<Logins> {
        &self.shared.logins
    }

    pub(crate) fn has_token_keys(&self) -> bool {
        self.shared.index.load().has_token_keys
    }

    /// Whether the node would check this token with its keys.
    pub(crate) fn is_signed(&self, token: &str) -> bool {
        self.shared.index.load().is_signed(token)
    }

    /// Authenticates a user or a configured identity at this Unix time. The caller must set a time limit.
    ///
    /// A refused signed token delays nobody: signatures cannot be guessed, and many users may share
    /// the address of a proxy.
    pub(crate) async fn admit(
        &self,
        credentials: ClientCredentials<'_>,
        origin: ClientOrigin,
        kind: LoginKind,
        now: Duration,
    ) -> Result<AuthenticatedClient, NotAuthenticated> {
        let token = match credentials {
            ClientCredentials::Token(token) if self.is_signed(token) => token,
            _ => return self.authenticate(credentials, origin).await,
        };
        let token = self.log_in(token, kind, now).await.inspect_err(|error| {
            self.shared.failures.fetch_add(1, Relaxed);
            info!(from = %origin.ip, %error, "refused a signed token");
        })?;
        Ok(AuthenticatedClient {
            scope: token.login.scope.clone(),
            access: token.login.access.clone(),
            is_open_access: false,
            token: Some(token),
        })
    }

    async fn log_in(
        &self,
        token: &str,
        kind: LoginKind,
        now: Duration,
    ) -> Result<AcceptedToken, NotAuthenticated> {
        let logins = self.logins();
        let started = Instant::now();
        match logins.log_in(token, kind, now) {
            Err(TokenError::UnknownKey) => {}
            outcome => return Ok(outcome?),
        }
        // Boxed, because it is rarely needed and would enlarge every login.
        let is_current = Box::pin(logins.seek_key(token)).await;
        match logins.log_in(token, kind, now + started.elapsed()) {
            Err(TokenError::UnknownKey) if !is_current => Err(NotAuthenticated::NoKeySet),
            outcome => Ok(outcome?),
        }
    }

    /// Authenticates a configured identity that connects from this address. It
    /// takes as long for unknown identities as for known ones, and
    /// longer after each failure. The caller must set a time limit.
    async fn authenticate(
        &self,
        credentials: ClientCredentials<'_>,
        origin: ClientOrigin,
    ) -> Result<AuthenticatedClient, NotAuthenticated> {
        let index = self.shared.index.load_full();
        if let Some(access) = &index.open_access {
            if let Err(refusal) = origin.check(&index.admit).await {
                self.shared.failures.fetch_add(1, Relaxed);
                return Err(NotAuthenticated::NotAdmitted(refusal));
            }
            return Ok(AuthenticatedClient {
                scope: None,
                access: access.clone(),
                is_open_access: true,
                token: None,
            });
        }
        if index.is_empty() {
            return Err(NotAuthenticated::NoPolicy);
        }
        let named = index.find(&credentials);
        let name = named.map(|identity| &*identity.name);
        let source = FailureSource::new(origin.ip, name);
        let is_right = self.verify(&index, named, credentials, &source).await;
        let Some(identity) = named.filter(|_| is_right) else {
            self.shared.failures.fetch_add(1, Relaxed);
            let now = Instant::now();
            self.shared.backoff.lock().record_failure(&source, now);
            info!(from = %origin.ip, identity = name, "authentication failed");
            return Err(NotAuthenticated::Credentials);
        };
        Ok(AuthenticatedClient {
            scope: identity.scope.clone(),
            access: identity.access.clone(),
            is_open_access: false,
            token: None,
        })
    }

    /// Whether the credentials are those of `named`, the identity that they name.
    async fn verify(
        &self,
        index: &IdentityIndex,
        named: Option<&Identity>,
        credentials: ClientCredentials<'_>,
        source: &FailureSource,
    ) -> bool {
        let slow_hash = named.and_then(|identity| identity.slow_hash(&credentials));
        let given = match credentials {
            ClientCredentials::Password { password, .. } => password,
            ClientCredentials::Token(token) if slow_hash.is_some() => token,
            _ => {
                while let Err(at) = self.check_backoff(source) {
                    sleep_until(at).await;
                }
                return named.is_some_and(|identity| identity.accepts(&credentials));
            }
        };
        let slot = loop {
            let slot = Arc::clone(&self.shared.check_slots).acquire_owned();
            let Ok(slot) = slot.await else { return false };
            // Check the delay while holding a slot, because an
            // attempt that ran in the meantime may have failed.
            match self.check_backoff(source) {
                Ok(()) => break slot,
                Err(at) => {
                    drop(slot);
                    sleep_until(at).await;
                }
            }
        };
        let key = &self.shared.key;
        let known = named.filter(|_| slow_hash.is_some());
        if known.is_some_and(|identity| identity.has_verified(given, key)) {
            return true;
        }
        let Some(secret) = slow_hash.or(index.decoy.as_ref()).cloned() else {
            return false;
        };
        let text = given.to_owned();
        let checked = spawn_blocking(move || {
            // The check keeps its slot even if the caller has gone.
            let _slot = slot;
            secret.verify(&text)
        });
        // The decoy is never right, whatever the result.
        let is_right = checked.await.unwrap_or(false) && slow_hash.is_some();
        if is_right && let Some(identity) = named {
            identity.remember_verified(given, key);
        }
        is_right
    }

    fn check_backoff(&self, source: &FailureSource) -> Result<(), Instant> {
        self.shared.backoff.lock().permit(source, Instant::now())
    }
}

/// The node's own user and root may do everything.
impl Default for Identities {
    fn default() -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        let cores = available_parallelism().map_or(1, usize::from);
        let shared = Shared {
            index: ArcSwap::from_pointee(IdentityIndex::open()),
            sources: Mutex::default(),
            rates: watch::Sender::default(),
            backoff: Mutex::default(),
            check_slots: Arc::new(Semaphore::new((cores / 2).clamp(1, CHECKS_MAX))),
            key,
            failures: AtomicU64::new(0),
            logins: Arc::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }
}

/// Two values are equal if they are clones, or if neither has identities.
impl PartialEq for Identities {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared) || (self.is_open() && other.is_open())
    }
}

/// The maximum number of concurrent password checks. Machines
/// with few cores run half as many as they have cores.
const CHECKS_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use super::*;

    const HERE: ClientOrigin = ClientOrigin::of_user(crate::unix_user::UnixUser(0));

    fn anywhere() -> ClientOrigin {
        let mut origin = HERE;
        origin.ip = rand::random::<[u8; 4]>().into();
        origin
    }

    /// Uses the lowest cost, so that tests are quick.
    fn hash(password: &str) -> String {
        bcrypt::hash(password, 4).unwrap()
    }

    fn settings(text: &str) -> IdentitiesConfig {
        toml::from_str(&format!("{text}\n[roles.all]")).unwrap()
    }

    fn identity(name: &str, proof: &str) -> String {
        format!("[[identities]]\nname = '{name}'\nrole = 'all'\n{proof}\n")
    }

    fn password<'a>(user: &'a str, password: &'a str) -> ClientCredentials<'a> {
        ClientCredentials::Password { user, password }
    }

    #[tokio::test]
    async fn without_identities_root_is_let_in_and_may_be_withdrawn() {
        let identities = Identities::default();
        assert!(
            identities.is_open()
                && !identities.requires_credentials()
                && identities.nonce().is_none()
        );
        let everybody = identities
            .authenticate(password("a", "b"), HERE)
            .await
            .unwrap();
        assert!(everybody.is_open_access);
        identities
            .replace(&settings(""), TokenKeys::default())
            .unwrap();
        assert!(!everybody.access.is_withdrawn(), "nothing has changed");
        let anonymous = identity("a", "anonymous = true");
        identities
            .replace(&settings(&anonymous), TokenKeys::default())
            .unwrap();
        assert!(everybody.access.is_withdrawn() && !identities.is_open());
        let client = identities
            .authenticate(ClientCredentials::Nothing, HERE)
            .await
            .unwrap();
        identities
            .replace(&settings(""), TokenKeys::default())
            .unwrap();
        assert!(client.access.is_withdrawn() && identities.is_open());
    }

    #[tokio::test]
    async fn clients_authenticate_by_password_token_or_key() {
        let pair = nkeys::KeyPair::new_user();
        let identities = Identities::new(&settings(
            &[
                identity("pass", &format!("password = '{}'", hash("s3cret"))),
                identity(
                    "argon",
                    &format!("password = '{}'", hash_password("s3cret").unwrap()),
                ),
                identity("tok", &format!("token = '{}'", hash_token("t0ken"))),
                identity("key", &format!("nkey = '{}'", pair.public_key())),
            ]
            .concat(),
        ))
        .unwrap();
        assert!(identities.requires_credentials());
        let nonce = identities.nonce().unwrap();
        assert_ne!(identities.nonce().unwrap(), nonce);
        let signature =
            data_encoding::BASE64URL_NOPAD.encode(&pair.sign(nonce.as_bytes()).unwrap());
        let public = pair.public_key();
        let key = |nonce| ClientCredentials::Nkey {
            key: &public,
            signature: &signature,
            nonce,
        };
        for (credentials, is_right) in [
            (password("pass", "s3cret"), true),
            (password("pass", "s3cret"), true),
            (password("argon", "s3cret"), true),
            (ClientCredentials::Token("t0ken"), true),
            (key(&nonce), true),
            (password("pass", "S3cret"), false),
            (password("argon", ""), false),
            (password("tok", "t0ken"), false),
            (password("nobody", "s3cret"), false),
            (ClientCredentials::Token("s3cret"), false),
            (key("another"), false),
            (ClientCredentials::Nothing, false),
            (ClientCredentials::Unknown, false),
        ] {
            let admitted = identities.authenticate(credentials, anywhere()).await;
            assert_eq!(admitted.is_ok(), is_right, "{credentials:?}");
        }
        assert_eq!(identities.failures(), 8);
    }

    #[tokio::test]
    async fn one_token_may_have_a_bcrypt_hash() {
        let token = |name: &str, hash: &str| identity(name, &format!("token = '{hash}'"));
        let fast = token("fast", &hash_token("quick"));
        let both = token("slow", &hash("t0ken")) + &fast;
        let identities = Identities::new(&settings(&both)).unwrap();
        for (credentials, is_right) in [
            (ClientCredentials::Token("t0ken"), true),
            (ClientCredentials::Token("t0ken"), true),
            (ClientCredentials::Token("quick"), true),
            (ClientCredentials::Token("wrong"), false),
            (password("slow", "t0ken"), false),
        ] {
            let admitted = identities.authenticate(credentials, anywhere()).await;
            assert_eq!(admitted.is_ok(), is_right, "{credentials:?}");
        }
        let slow = Identities::new(&settings(&token("slow", &hash("t0ken")))).unwrap();
        let token_first = [ClientCredentials::Token("a"), ClientCredentials::Unknown];
        assert_eq!(slow.choose(token_first.into_iter()), token_first[0]);

        // Every further one would have to be checked for each unknown token.
        let refused = |text: &str| Identities::new(&settings(text)).unwrap_err().problem;
        let two = both + &token("third", &hash("another"));
        assert_eq!(refused(&two), IdentityProblem::SlowTokens);
        let expensive = "$2a$16$1oJy/wZYNTxr9jNwMNwS3eUGhBpHT3On8CL9o7ey89mpgo88VG6ba";
        let problem = refused(&token("a", expensive));
        assert_matches!(
            problem,
            IdentityProblem::Token(SecretError::TooExpensive(_)),
            "{problem}"
        );
    }

    #[test]
    fn credentials_of_a_configured_kind_are_preferred() {
        let key = ClientCredentials::Nkey {
            key: "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4",
            signature: "",
            nonce: "",
        };
        let token = ClientCredentials::Token("t0ken");
        let shown = [
            key,
            password("pass", "s3cret"),
            token,
            ClientCredentials::Unknown,
        ];
        let chosen = |of: &str, shown: &[ClientCredentials<'static>]| {
            Identities::new(&settings(of)).map(|known| known.choose(shown.iter().copied()))
        };
        let by_password = identity("pass", &format!("password = '{}'", hash("s3cret")));
        let by_token = identity("tok", &format!("token = '{}'", hash_token("t0ken")));
        let anonymous = identity("any", "anonymous = true");
        assert_eq!(chosen(&by_password, &shown), Ok(shown[1]));
        assert_eq!(chosen(&by_token, &shown), Ok(token));
        assert_eq!(chosen(&(by_token + &by_password), &shown), Ok(shown[1]));
        assert_eq!(chosen(&anonymous, &shown), Ok(key), "it is not nobody");
        assert_eq!(
            chosen(&anonymous, &[ClientCredentials::Unknown]),
            Ok(ClientCredentials::Unknown)
        );
        assert_eq!(chosen(&anonymous, &[]), Ok(ClientCredentials::Nothing));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_logins_delay_only_their_own_user() {
        let both = [
            identity("a", &format!("password = '{}'", hash("a"))),
            identity("b", &format!("password = '{}'", hash("b"))),
        ];
        let identities = Identities::new(&settings(&both.concat())).unwrap();
        let took = async |credentials| {
            let started = Instant::now();
            let admitted = identities.authenticate(credentials, HERE).await;
            (admitted.is_ok(), started.elapsed())
        };
        // A correct password has to wait, too. Otherwise a wrong guess would show at once.
        assert!(took(password("a", "a")).await.0);
        let mut times = Vec::new();
        for _ in 0..4 {
            times.push(took(password("a", "wrong")).await.1);
        }
        times.push(took(password("a", "a")).await.1);
        let least = [0, 100, 200, 400, 800].map(Duration::from_millis);
        for (time, least) in times.iter().zip(least) {
            assert!(*time >= least, "{times:?}");
        }
        let (is_in, time) = took(password("b", "b")).await;
        assert!(is_in && time < Duration::from_millis(100), "{time:?}");
    }

    #[tokio::test]
    async fn unchanged_identity_keeps_its_access_after_a_reload() {
        let (first, second) = (hash("1"), hash("2"));
        let of = |name: &str, hash: &str| identity(name, &format!("password = '{hash}'"));
        let before = [
            of("kept", &first),
            of("changed", &first),
            of("gone", &first),
        ]
        .concat();
        let identities = Identities::new(&settings(&before)).unwrap();
        let admit =
            async |name, secret| identities.authenticate(password(name, secret), HERE).await;
        let [kept, changed, gone] = [
            admit("kept", "1").await.unwrap().access,
            admit("changed", "1").await.unwrap().access,
            admit("gone", "1").await.unwrap().access,
        ];
        let wrong = settings(&of("kept", "plain"));
        assert!(identities.replace(&wrong, TokenKeys::default()).is_err());
        assert!(!gone.is_withdrawn(), "what is wrong changes nothing");
        let after = [
            of("kept", &first),
            of("changed", &second),
            of("new", &second),
        ]
        .concat();
        identities
            .replace(&settings(&after), TokenKeys::default())
            .unwrap();
        assert_eq!(
            [&kept, &changed, &gone].map(Access::is_withdrawn),
            [false, true, true]
        );
        assert!(admit("kept", "1").await.unwrap().access.is_same(&kept));
        assert!(admit("new", "2").await.is_ok() && admit("gone", "1").await.is_err());
        assert!(admit("changed", "1").await.is_err());
    }

    #[tokio::test]
    async fn identity_that_moves_into_the_policy_keeps_its_access_unless_its_scope_changes() {
        for (home, is_withdrawn) in [("default", false), ("other", true)] {
            let rules = settings(&identity("guest", "anonymous = true"));
            let identities = Identities::new(&rules).unwrap();
            identities.set_home(&home.parse().unwrap());
            let guest = identities.authenticate(ClientCredentials::Nothing, HERE);
            let access = guest.await.unwrap().access;
            let policy = Policy {
                access: rules,
                ..Policy::default()
            };
            identities
                .apply_policy(policy, TokenKeys::default())
                .unwrap();
            assert_eq!(access.is_withdrawn(), is_withdrawn, "{home}");
        }
    }

    #[test]
    fn identity_error_names_the_identity() {
        let good = hash("a");
        let error = |text: &str| {
            let error = Identities::new(&settings(text)).unwrap_err();
            error.to_string()
        };
        let plain = error(&identity("planner", "password = 's3cret'"));
        let start = "identities: \"planner\": password: not a supported password hash";
        assert!(
            plain.starts_with(start) && plain.contains("tidings passwd"),
            "{plain}"
        );
        assert!(!plain.contains("s3cret"), "{plain}");
        let token = error(&identity("a", "token = 't0ken'"));
        assert!(
            token.contains("tidings passwd --token") && !token.contains("t0ken"),
            "{token}"
        );
        let both = format!("password = '{good}'\nanonymous = true");
        for (text, expected) in [
            (
                identity("a", ""),
                "set exactly one of password, token, nkey or anonymous = true",
            ),
            (
                identity("a", &both),
                "set exactly one of password, token, nkey or anonymous = true",
            ),
            (
                identity("", "anonymous = true"),
                "the name must have 1 to 128 bytes and no control characters",
            ),
            (
                identity("a", "anonymous = true").replace("'all'", "'none'"),
                "there is no [roles.none]",
            ),
            (
                identity("a", "nkey = 'U'"),
                "nkey: not the public key of a user, which has 56 letters and digits and begins with U",
            ),
        ] {
            let told = error(&text);
            assert!(told.ends_with(expected), "{told}");
        }
        let twice = identity("a", &format!("password = '{good}'")).repeat(2);
        assert!(error(&twice).ends_with("two identities have this name"));
        let shared = identity("a", "anonymous = true") + &identity("b", "anonymous = true");
        assert!(error(&shared).starts_with("identities: \"b\": another identity"));
    }
}
