//! The keys that verify tokens. Each accepts one algorithm, whatever the header of a token asks for.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm::{self, HS256, HS384, HS512};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{DecodingKey, Validation};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::claims::Claims;
use super::error::TokenError;
use super::public_key::{self, ParsedKey};
use crate::auth::config::IdentitiesConfig;

/// A key with which an application signs the tokens of its users: an entry of `[[token_keys]]`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TokenKeyConfig {
    /// A name for messages about the key.
    pub name: String,
    /// The roles that its tokens may name.
    pub roles: BTreeSet<String>,
    /// A random text of at least 32 bytes, which the application also has. `secret_file` names a file with it instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Instead of a secret: a public key or a certificate in PEM, or one JWK. `public_key_file` names a file with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_key: Option<String>,
    /// The only algorithm that the key accepts. Default: the usual one for its kind, such as `HS256`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub algorithm: Option<String>,
    /// The `aud` that tokens must have. Set it if the key also signs tokens for other services.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audience: Option<String>,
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

/// A key is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("token_keys: {name:?}: {problem}")]
pub struct TokenKeyError {
    name: String,
    problem: String,
}

/// Valid keys, for [`Identities::replace_with_keys`](crate::auth::Identities::replace_with_keys).
#[derive(Debug, Clone, Default)]
pub struct TokenKeys(pub(crate) Vec<TokenKey>);

#[derive(Clone)]
pub(crate) struct TokenKey {
    pub(crate) name: String,
    pub(crate) roles: BTreeSet<String>,
    pub(super) id: KeyId,
    pub(super) submit_jobs: bool,
    key: DecodingKey,
    algorithm: Algorithm,
    audience: Option<String>,
}

/// A hash of everything that decides which tokens a key verifies. It recognises the key after a reload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyId([u8; 16]);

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

    /// Replaces each secret by `hidden`.
    pub fn without_secrets(mut self) -> Self {
        for secret in self.token_keys.iter_mut().flat_map(|key| &mut key.secret) {
            "hidden".clone_into(secret);
        }
        self
    }
}

impl TokenKeys {
    /// Returns the claims of a token that is valid at this Unix time, and the key that has signed it.
    pub(super) fn verify(&self, token: &str, now: Duration) -> Result<(Claims, KeyId), TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLong);
        }
        let algorithm = algorithm_of(token)?;
        let mut refusal = TokenError::Algorithm;
        for key in self.0.iter().filter(|key| key.algorithm == algorithm) {
            match key.verify(token, now) {
                Ok(claims) => return Ok((claims, key.id)),
                // The key that has signed the token knows the real cause.
                Err(TokenError::Signature) if refusal != TokenError::Algorithm => {}
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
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
        let (key, fitting) = match (&config.secret, &config.public_key) {
            (Some(secret), None) => parse_secret(secret)?,
            (None, Some(text)) => public_key::parse(text)?,
            _ => return Err("set either a secret or a public key".into()),
        };
        let algorithm = match &config.algorithm {
            Some(name) => name.parse().ok().filter(|named| fitting.contains(named)),
            None => fitting.first().copied(),
        };
        let algorithm = algorithm
            .ok_or_else(|| format!("the algorithm of this key must be one of {fitting:?}"))?;
        let parts = json!([config.secret, config.public_key, algorithm, config.audience]);
        let hash = digest(&SHA256, parts.to_string().as_bytes());
        Ok(Self {
            name: config.name.clone(),
            roles: config.roles.clone(),
            id: KeyId(std::array::from_fn(|at| hash.as_ref()[at])),
            submit_jobs: config.submit_jobs,
            key,
            algorithm,
            audience: config.audience.clone(),
        })
    }

    fn verify(&self, token: &str, now: Duration) -> Result<Claims, TokenError> {
        // The crate would use the system's clock, and would skip claims of the wrong type.
        let mut only_signature = Validation::new(self.algorithm);
        only_signature.required_spec_claims.clear();
        only_signature.validate_exp = false;
        only_signature.validate_aud = false;
        let decoded = jsonwebtoken::decode(token, &self.key, &only_signature);
        let decoded = decoded.map_err(|error| match error.kind() {
            ErrorKind::InvalidSignature => TokenError::Signature,
            _ => TokenError::Malformed,
        })?;
        Claims::read(&decoded.claims, self.audience.as_deref(), now)
    }
}

/// Tells a JWT from the token of a configured identity. A JSON object begins with `e` in base 64.
pub(crate) fn is_jwt(token: &str) -> bool {
    token.starts_with('e') && token.matches('.').count() == 2
}

/// Reads the header, because the crate reports `none` as bad JSON and ignores `crit`.
fn algorithm_of(token: &str) -> Result<Algorithm, TokenError> {
    let json = token
        .split_once('.')
        .and_then(|(header, _)| URL_SAFE_NO_PAD.decode(header).ok());
    let header = json.and_then(|json| serde_json::from_slice(&json).ok());
    let header: Map<String, Value> = header.ok_or(TokenError::Malformed)?;
    let name = header
        .get("alg")
        .and_then(Value::as_str)
        .ok_or(TokenError::Malformed)?;
    if name.eq_ignore_ascii_case("none") || token.ends_with('.') {
        return Err(TokenError::Unsigned);
    }
    if header.contains_key("crit") {
        return Err(TokenError::Extension);
    }
    name.parse().map_err(|_| TokenError::Algorithm)
}

fn parse_secret(secret: &str) -> Result<ParsedKey, &'static str> {
    // Anybody could sign with a public key that is used as a secret.
    if secret.contains("-----BEGIN") || public_key::parse(secret).is_ok() {
        return Err(
            "the secret is part of a key pair; set `public_key` or `public_key_file` instead",
        );
    }
    if secret.len() < SECRET_BYTES_MIN {
        return Err("the secret must have at least 32 bytes; `openssl rand -hex 32` creates one");
    }
    Ok((
        DecodingKey::from_secret(secret.as_bytes()),
        &[HS256, HS384, HS512],
    ))
}

impl fmt::Debug for TokenKeyConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenKeyConfig({:?})", self.name)
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenKey({:?})", self.name)
    }
}

/// Bounds the work for a token with a wrong signature, which is tried with every key.
const KEYS_MAX: usize = 16;
const TOKEN_BYTES_MAX: usize = 8 << 10;
/// Every user has a token with which it can guess the secret offline.
const SECRET_BYTES_MIN: usize = 32;
