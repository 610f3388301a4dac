//! Reads the claims of a token whose signature is right.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use tidings::Pattern;
use tidings::access::User;

use super::error::TokenError;

/// The content of a valid token.
#[derive(Debug, Clone)]
pub(crate) struct Claims {
    pub(super) user: User,
    pub(super) role: NarrowedRole,
    /// The time since the Unix epoch.
    pub(super) expires_at: Duration,
}

/// The name of a role, and the patterns to which a token limits it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NarrowedRole {
    pub(super) name: String,
    pub(super) publish: Option<Vec<Pattern>>,
    pub(super) subscribe: Option<Vec<Pattern>>,
    pub(super) work: Option<Vec<Pattern>>,
}

impl Claims {
    /// A claim of the wrong type is an error, also if it is `null`. Ignoring it could widen the token.
    pub(super) fn read(
        claims: &Map<String, Value>,
        audience: Option<&str>,
        now: Duration,
    ) -> Result<Self, TokenError> {
        let expires_at = claims.get("exp").and_then(time);
        let expires_at = expires_at
            .filter(|at| *at <= now + LIFETIME_MAX)
            .ok_or(BAD_EXPIRY)?;
        if expires_at <= now {
            return Err(TokenError::Expired);
        }
        if let Some(start) = claims.get("nbf")
            && time(start).ok_or(BAD_START)? > now + CLOCK_SKEW_MAX
        {
            return Err(TokenError::NotYetValid);
        }
        if !is_for(claims.get("aud"), audience) {
            return Err(TokenError::Audience);
        }
        let text = |name| claims.get(name).and_then(Value::as_str);
        let list = |name| claims.get(name).map(patterns).transpose();
        Ok(Self {
            user: text("sub").and_then(User::new).ok_or(BAD_USER)?,
            role: NarrowedRole {
                name: text("role").ok_or(BAD_ROLE)?.to_owned(),
                publish: list("publish")?,
                subscribe: list("subscribe")?,
                work: list("work")?,
            },
            expires_at,
        })
    }
}

fn time(seconds: &Value) -> Option<Duration> {
    Duration::try_from_secs_f64(seconds.as_f64()?).ok()
}

fn is_for(claim: Option<&Value>, audience: Option<&str>) -> bool {
    match (claim, audience) {
        (None, None) => true,
        (Some(Value::Array(names)), Some(audience)) => names.iter().any(|name| name == audience),
        (Some(name), Some(audience)) => name == audience,
        _ => false,
    }
}

fn patterns(claim: &Value) -> Result<Vec<Pattern>, TokenError> {
    let list = Vec::deserialize(claim).ok();
    list.filter(|list| list.len() <= PATTERNS_MAX)
        .ok_or(BAD_PATTERNS)
}

const BAD_EXPIRY: TokenError =
    TokenError::Claim("`exp` as a number of seconds since 1970, at most a year ahead");
const BAD_START: TokenError = TokenError::Claim("`nbf` as a number of seconds since 1970");
const BAD_USER: TokenError =
    TokenError::Claim("`sub` as a string that has 1 to 123 bytes when percent-encoded");
const BAD_ROLE: TokenError = TokenError::Claim("`role` as a string");
const BAD_PATTERNS: TokenError =
    TokenError::Claim("`publish`, `subscribe` and `work` as lists of up to 64 valid patterns");

const PATTERNS_MAX: usize = 64;
/// This also catches an expiry in milliseconds, which would never come.
const LIFETIME_MAX: Duration = Duration::from_secs(366 * 86_400);
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
