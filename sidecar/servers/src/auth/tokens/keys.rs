//! The keys that verify tokens. Each accepts one algorithm, whatever the header of a token asks for.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jsonwebtoken::Algorithm::{self, HS384, HS512};
use reqwest::Url;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::content::{ContentRules, TokenContent};
use super::error::TokenError;
use super::jwt::{Jwt, algorithm_named};
use super::key_set::{self, KeySet, RemoteSets};
use super::revocations::Revocation;
use super::verifying_key::{self, Fingerprint, ParsedKeys, VerifyingKey};
use crate::api::KeySetAnswer;
use crate::auth::config::IdentitiesConfig;

/// A key with which an application signs the tokens of its users: an entry of `[[token_keys]]`.
#[serde_with::skip_serializing_none]
#[derive(derive_more::Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[debug("TokenKeyConfig({name:?})")]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TokenKeyConfig {
    /// A name for messages about the key.
    pub name: String,
    /// The roles that its tokens may name.
    pub roles: BTreeSet<String>,
    /// A random text of at least 32 bytes, which the application also has. `secret_file` names a file with it instead.
    pub secret: Option<String>,
    /// Instead of a secret: a public key or a certificate in PEM, or one JWK. `public_key_file` names a file with it.
    pub public_key: Option<String>,
    /// Instead of a secret: a key set (JWKS) as JSON. `jwks_file` names a file with it.
    pub jwks: Option<String>,
    /// Instead of a secret: the URL of an identity provider's key set, which each node fetches. It needs `issuer`.
    pub jwks_url: Option<String>,
    /// The only algorithm that the key accepts. Default: the `alg` of a JWK, or the usual one for its kind, such as `HS256`.
    pub algorithm: Option<String>,
    /// The `aud` that tokens must have. Set it if the key also signs tokens for other services.
    pub audience: Option<String>,
    /// The `iss` that tokens must have, to the letter. Default: any.
    pub issuer: Option<String>,
    /// The claim with the role or a list of roles. Dots lead into nested claims, as in
    /// `realm_access.roles`. Choose a claim that users cannot edit. Default `role`.
    pub role_claim: Option<String>,
    /// The role of a token that names none of `roles`. Everybody who can log in at the issuer gets it.
    /// Default: such a token is refused.
    pub default_role: Option<String>,
    /// A text that precedes `sub` in the name of each user, such as `staff-`. Give each issuer its own,
    /// so that their users stay apart. Default none.
    pub user_prefix: Option<String>,
    /// Whether its users may submit jobs where they may publish. Default no, because they could fill
    /// the store of jobs. With this, give their roles a low `publish_rate` and `payload_bytes_max`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub submit_jobs: bool,
}

/// The keys in a settings file or a policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TokenKeysConfig {
    /// Up to 16 keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub token_keys: Vec<TokenKeyConfig>,
}

/// The keys in the text of a signed policy. Stored policies of release 0.6 have some of them in a second list.
#[derive(Default, Deserialize)]
#[serde(default)]
struct SignedKeys {
    token_keys: Vec<TokenKeyConfig>,
    provider_keys: Vec<TokenKeyConfig>,
}

/// A key is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("token_keys: {name:?}: {problem}")]
pub struct TokenKeyError {
    pub(crate) name: String,
    pub(crate) problem: String,
}

/// Valid keys, for [`Identities::replace`](crate::auth::Identities::replace).
#[derive(Debug, Clone, Default)]
pub struct TokenKeys(pub(crate) Vec<TokenKey>);

#[derive(derive_more::Debug, Clone)]
#[debug("TokenKey({name:?})")]
pub(crate) struct TokenKey {
    pub(crate) name: String,
    pub(crate) roles: BTreeSet<String>,
    pub(crate) content_rules: ContentRules,
    /// A probable mistake in its settings.
    pub(crate) warning: Option<&'static str>,
    pub(super) submit_jobs: bool,
    keys: Arc<KeySet>,
    url: Option<Url>,
    algorithm: Option<Algorithm>,
    /// A fingerprint of the settings that decide which tokens are accepted, and which users they
    /// identify.
    settings: Fingerprint,
}

/// Everything that decides which tokens a key verifies. It recognises the key after a reload or a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyId {
    key: Fingerprint,
    algorithm: Algorithm,
    settings: Fingerprint,
}

impl TokenKeysConfig {
    /// Checks the keys. `access` has the roles of the same file.
    ///
    /// # Errors
    /// The first invalid key.
    pub fn parse(&self, access: &IdentitiesConfig) -> Result<TokenKeys, TokenKeyError> {
        let keys = self.token_keys.iter().enumerate().map(|(at, config)| {
            let key = match at < KEYS_MAX {
                true => TokenKey::new(config, access),
                false => Err(format!("a file may have only {KEYS_MAX} keys")),
            };
            let name = config.name.clone();
            key.map_err(|problem| TokenKeyError { name, problem })
        });
        keys.collect::<Result<_, _>>().map(TokenKeys)
    }

    /// Reads the keys in the text of a signed policy.
    pub(crate) fn of_policy(text: &str) -> serde_json::Result<Self> {
        let signed: SignedKeys = serde_json::from_str(text)?;
        let token_keys = [signed.token_keys, signed.provider_keys].concat();
        Ok(Self { token_keys })
    }

    /// Replaces each secret by `hidden`.
    pub fn without_secrets(mut self) -> Self {
        for secret in self.token_keys.iter_mut().flat_map(|key| &mut key.secret) {
            "hidden".clone_into(secret);
        }
        self
    }
}

impl TokenKeyConfig {
    /// Returns the keys that are known without a fetch.
    fn keys(&self) -> Result<ParsedKeys, &'static str> {
        match (&self.secret, &self.public_key, &self.jwks, &self.jwks_url) {
            (Some(secret), None, None, None) => match verifying_key::parse_secret(secret) {
                Err(_) if is_variable(secret) => Err(VARIABLE),
                parsed => Ok(parsed?.into()),
            },
            (None, Some(text), None, None) => Ok(verifying_key::parse_public(text)?.into()),
            (None, None, Some(json), None) if verifying_key::set_has_private_key(json) => {
                Err("the key set has a private key or a secret; give nodes only public keys")
            }
            (None, None, Some(json), None) => verifying_key::parse_set(json.as_bytes()),
            // Some providers sign the tokens of all their customers with the same keys.
            (None, None, None, Some(_)) if self.issuer.is_none() => {
                Err("a key with `jwks_url` needs `issuer`, which is the `iss` of its tokens")
            }
            (None, None, None, Some(_)) => Ok(ParsedKeys::default()),
            _ => Err("set exactly one of `secret`, `public_key`, `jwks` and `jwks_url`"),
        }
    }
}

impl TokenKeys {
    /// Returns the claims of a token that is valid at this Unix time, and the key that has signed it.
    pub(super) fn verify(
        &self,
        token: &str,
        now: Duration,
    ) -> Result<(TokenContent, KeyId), TokenError> {
        let token = Jwt::parse_login(token)?;
        self.first_accepting(&token, |key| {
            TokenContent::read(&token.claims, &key.content_rules, &key.roles, now)
        })
    }

    pub(super) fn verify_revocation(
        &self,
        text: &str,
        now: Duration,
    ) -> Result<Revocation, TokenError> {
        let token = Jwt::parse_revocation(text)?;
        let read = |key: &TokenKey| key.content_rules.revocation(text, &token.claims, now);
        Ok(self.first_accepting(&token, read)?.0)
    }

    /// Reads a token by the rules of the first entry that has signed it and accepts its claims.
    fn first_accepting<T>(
        &self,
        token: &Jwt<'_>,
        read: impl Fn(&TokenKey) -> Result<T, TokenError>,
    ) -> Result<(T, KeyId), TokenError> {
        // Report the error of the key that passed the most checks, because that error names the
        // real cause.
        let progress = |error: &TokenError| match error {
            TokenError::Algorithm => 0,
            TokenError::Signature => 1,
            TokenError::Issuer => 2,
            TokenError::UnknownKey => 3,
            TokenError::Audience => 4,
            _ => 5,
        };
        let mut refusal = TokenError::Algorithm;
        for key in &self.0 {
            match key.verify(token).and_then(|id| Ok((read(key)?, id))) {
                Ok(verified) => return Ok(verified),
                Err(error) => refusal = std::cmp::max_by_key(refusal, error, progress),
            }
        }
        Err(refusal)
    }

    /// Asks the issuer of a token for its key. Returns false if it is still unknown whether it has that key.
    pub(super) async fn seek(&self, token: &str) -> bool {
        let Ok(token) = Jwt::parse_login(token) else {
            return true;
        };
        let outdated = self.0.iter().filter(|key| key.may_be_outdated(&token));
        let seeking = outdated.map(|key| key.keys.seek(token.key_name.as_deref()));
        !join_all(seeking).await.contains(&false)
    }

    /// Connects each entry that has a URL to the shared key set that is fetched from that URL.
    pub(super) fn attach(&mut self, remote_sets: &RemoteSets) {
        let keys = self.0.iter_mut();
        remote_sets.attach(keys.filter_map(|key| Some((key.url.as_ref()?, &mut key.keys))));
    }
}

impl TokenKey {
    fn new(config: &TokenKeyConfig, access: &IdentitiesConfig) -> Result<Self, String> {
        if config.roles.is_empty() {
            return Err("list the roles that its tokens may name in `roles`".into());
        }
        if let Some(role) = config
            .roles
            .iter()
            .find(|role| !access.roles.contains_key(*role))
        {
            return Err(format!("there is no [roles.{role}]"));
        }
        if let Some(role) = &config.default_role
            && !config.roles.contains(role)
        {
            return Err(format!("add the default role {role:?} to `roles`"));
        }
        let keys = config.keys()?;
        let url = config.jwks_url.as_deref().map(key_set::parse_url);
        let algorithm = config.algorithm.as_deref().map(|name| {
            let named = algorithm_named(name);
            match keys.usable.first().filter(|_| config.jwks.is_none()) {
                Some(VerifyingKey { fitting, .. }) => named
                    .filter(|named| fitting.contains(named))
                    .ok_or_else(|| format!("the algorithm of this key must be one of {fitting:?}")),
                None => named.ok_or_else(|| format!("{name:?} is not a supported algorithm")),
            }
        });
        let role_claim = config.role_claim.as_deref().unwrap_or("role");
        let settings = json!([
            config.audience,
            config.issuer,
            config.user_prefix,
            role_claim
        ]);
        let mut key = Self {
            name: config.name.clone(),
            roles: config.roles.clone(),
            content_rules: ContentRules {
                issuer: config.issuer.clone(),
                user_prefix: config.user_prefix.clone(),
                audience: config.audience.clone(),
                role_claim: role_claim.to_owned(),
                default_role: config.default_role.clone(),
            },
            warning: None,
            submit_jobs: config.submit_jobs,
            algorithm: algorithm.transpose()?,
            url: url.transpose()?,
            keys: Arc::new(KeySet::new(keys)),
            settings: Fingerprint::of(settings.to_string().as_bytes()),
        };
        key.warning = key.mistake(config.secret.as_deref());
        Ok(key)
    }

    /// Returns a warning about a probable mistake in the settings. Such mistakes are not errors,
    /// because a policy that is already signed must stay valid.
    fn mistake(&self, secret: Option<&str>) -> Option<&'static str> {
        let keys = self.keys.keys();
        let is_usable = keys
            .iter()
            .any(|key| key.algorithm(self.algorithm).is_some());
        match (secret, &self.url, self.algorithm) {
            (Some(secret), ..) if is_variable(secret) => Some(VARIABLE),
            (Some(secret), _, Some(HS384)) if secret.len() < 48 => Some(
                "a secret for HS384 should have at least 48 bytes; `openssl rand -hex 48` creates one",
            ),
            (Some(secret), _, Some(HS512)) if secret.len() < 64 => Some(
                "a secret for HS512 should have at least 64 bytes; `openssl rand -hex 64` creates one",
            ),
            (_, Some(url), _) if url.scheme() == "http" && !key_set::is_loopback(url) => Some(
                "whoever can alter the traffic to `jwks_url` can log in as any user; use https://",
            ),
            (_, None, _) if !is_usable => Some(
                "it admits nobody, because it has no key whose `use`, `key_ops` and `alg` allow verifying with its algorithm",
            ),
            _ => None,
        }
    }

    /// Returns what is wrong with the keys of this entry, if anything is.
    pub(super) fn faults(&self) -> Option<KeySetAnswer> {
        let status = self.keys.status();
        let keys = status.keys.usable.iter();
        let usable = keys.filter(|key| key.algorithm(self.algorithm).is_some());
        let answer = KeySetAnswer {
            name: self.name.clone(),
            usable_keys: usable.count(),
            fetch_problem: status.problem,
            unreadable_keys: status.keys.unreadable,
        };
        let is_pending = self.url.is_some() && status.attempted_at.is_none();
        let is_faulty = answer.is_failing() || !answer.unreadable_keys.is_empty();
        (is_faulty && !is_pending).then_some(answer)
    }

    /// Whether this entry still has the key that once verified a token.
    pub(super) fn has(&self, id: KeyId) -> bool {
        let is_same = |key: &VerifyingKey| {
            key.fingerprint == id.key && key.algorithm(self.algorithm) == Some(id.algorithm)
        };
        self.settings == id.settings && self.keys.keys().iter().any(is_same)
    }

    fn verify(&self, token: &Jwt<'_>) -> Result<KeyId, TokenError> {
        // Check this before reading the keys. Otherwise a fetch between the two steps could make a
        // token with a new key fail as wrongly signed.
        let may_be_outdated = self.may_be_outdated(token);
        let keys = self.keys.keys();
        let mut fitting = keys
            .iter()
            .filter(|key| key.algorithm(self.algorithm) == Some(token.algorithm));
        let refusal = match fitting.clone().next() {
            _ if may_be_outdated => TokenError::UnknownKey,
            Some(_) => TokenError::Signature,
            None => TokenError::Algorithm,
        };
        let signer = fitting.find(|key| key.has_signed(token)).ok_or(refusal)?;
        Ok(KeyId {
            key: signer.fingerprint,
            algorithm: token.algorithm,
            settings: self.settings,
        })
    }

    /// Whether a fetch could bring the key of this token.
    fn may_be_outdated(&self, token: &Jwt<'_>) -> bool {
        self.url.is_some()
            && self.content_rules.accepts_issuer(&token.claims)
            && !self.keys.has(token.key_name.as_deref())
    }
}

/// Whether a text is a variable that a shell or a template should have replaced.
fn is_variable(text: &str) -> bool {
    let is_name = |name: &str| {
        name.chars()
            .all(|char| char.is_ascii_uppercase() || char == '_')
    };
    let mut brackets = [("${", "}"), ("$(", ")"), ("{{", "}}")].into_iter();
    brackets.any(|(start, end)| text.starts_with(start) && text.ends_with(end))
        || text.strip_prefix('$').is_some_and(is_name)
}

/// Bounds the work for a token with a wrong signature, which is tried with every key.
const KEYS_MAX: usize = 16;
const VARIABLE: &str = "the secret looks like a variable, but nodes take it literally, so others can guess it; use `secret_file`";
