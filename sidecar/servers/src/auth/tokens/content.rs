//! Reads the claims of a token whose signature is right.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use tidings::Pattern;
use tidings::access::User;

use super::error::TokenError;
use super::revocations::{CLOCK_SKEW_MAX, LIFETIME_MAX, LoginId, RETENTION, Revocation};

/// The content of a valid token.
#[derive(Debug, Clone)]
pub(crate) struct TokenContent {
    pub(super) user: User,
    pub(super) role: NarrowedRole,
    /// The time since the Unix epoch.
    pub(super) expires_at: Duration,
    pub(super) issued_at: Option<Duration>,
    /// Its `sid` and its `jti`, if it has them.
    pub(super) login_ids: Vec<LoginId>,
}

/// The name of a role, and the patterns to which a token limits it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NarrowedRole {
    pub(super) name: String,
    pub(super) publish: Option<Vec<Pattern>>,
    pub(super) subscribe: Option<Vec<Pattern>>,
    pub(super) work: Option<Vec<Pattern>>,
}

/// A key's rules for checking the claims of a token, and for finding the user and the role in them.
#[derive(Debug, Clone)]
pub(crate) struct ContentRules {
    pub(crate) issuer: Option<String>,
    pub(crate) user_prefix: Option<String>,
    pub(super) audience: Option<String>,
    pub(super) role_claim: String,
    pub(super) default_role: Option<String>,
}

impl ContentRules {
    pub(super) fn accepts_issuer(&self, claims: &Map<String, Value>) -> bool {
        let issuer = self.issuer.as_deref();
        issuer.is_none_or(|issuer| claims.get("iss").is_some_and(|claim| claim == issuer))
    }

    /// Reads the claims of this token as a revocation. Its `exp` is ignored, because the revoked tokens may last longer.
    pub(super) fn revocation(
        &self,
        token: &str,
        claims: &Map<String, Value>,
        now: Duration,
    ) -> Result<Revocation, TokenError> {
        self.check(claims, now)?;
        let issued_at = claims.get("iat").and_then(time);
        let accepted = now.saturating_sub(RETENTION)..=now + CLOCK_SKEW_MAX;
        Ok(Revocation {
            issued_at: issued_at
                .filter(|at| accepted.contains(at))
                .ok_or(BAD_ISSUE)?,
            login: login_ids(claims).next().transpose()?,
            identity: self.user(claims).ok_or(BAD_USER)?.identity().to_owned(),
            token: token.to_owned(),
        })
    }

    /// Checks the claims that all kinds of tokens have.
    fn check(&self, claims: &Map<String, Value>, now: Duration) -> Result<(), TokenError> {
        if !self.accepts_issuer(claims) {
            return Err(TokenError::Issuer);
        }
        if let Some(start) = claims.get("nbf")
            && time(start).ok_or(BAD_START)? > now + CLOCK_SKEW_MAX
        {
            return Err(TokenError::NotYetValid);
        }
        if !is_for(claims.get("aud"), self.audience.as_deref()) {
            return Err(TokenError::Audience);
        }
        Ok(())
    }

    fn user(&self, claims: &Map<String, Value>) -> Option<User> {
        let name = claims
            .get("sub")?
            .as_str()
            .filter(|name| !name.is_empty())?;
        let prefix = self.user_prefix.as_deref().unwrap_or_default();
        User::new(&format!("{prefix}{name}"))
    }

    /// Chooses one of the key's roles. If the token lists several, their order is ignored, because
    /// providers do not guarantee it.
    fn role(
        &self,
        claims: &Map<String, Value>,
        roles: &BTreeSet<String>,
    ) -> Result<String, TokenError> {
        // The name of a claim may be a URL, which contains dots. So try the whole name first, and
        // only then read it as a path of nested claims.
        let claim = claims.get(&self.role_claim).or_else(|| {
            let mut path = self.role_claim.split('.');
            let outermost = claims.get(path.next()?)?;
            path.try_fold(outermost, |outer, name| outer.get(name))
        });
        let default = self.default_role.as_ref();
        let named = match claim {
            Some(name @ Value::String(_)) => std::slice::from_ref(name),
            Some(Value::Array(names)) => names,
            None | Some(Value::Null) if default.is_some() => &[],
            _ => return Err(BAD_ROLE),
        };
        let mut others = roles.iter().filter(|role| Some(*role) != default);
        let role = others.find(|role| named.iter().any(|name| name == *role));
        role.or(default).cloned().ok_or(TokenError::Role)
    }
}

impl TokenContent {
    /// A claim of the wrong type is an error, also if it is `null`. Ignoring it could widen the token.
    pub(super) fn read(
        claims: &Map<String, Value>,
        rules: &ContentRules,
        roles: &BTreeSet<String>,
        now: Duration,
    ) -> Result<Self, TokenError> {
        rules.check(claims, now)?;
        let issued_at = claims.get("iat").and_then(time);
        // Measure from `iat` too, or a token that was signed for two years would outlast its revocation.
        let expiry_max = issued_at.map_or(now, |at| at.min(now)) + LIFETIME_MAX;
        let expires_at = claims.get("exp").and_then(time);
        let expires_at = expires_at
            .filter(|at| *at <= expiry_max)
            .ok_or(BAD_EXPIRY)?;
        if expires_at <= now {
            return Err(TokenError::Expired);
        }
        // Such a token would count as newer than every revocation.
        if issued_at > Some(expires_at) {
            return Err(LATE_ISSUE);
        }
        let list = |name| claims.get(name).map(patterns).transpose();
        Ok(Self {
            user: rules.user(claims).ok_or(BAD_USER)?,
            role: NarrowedRole {
                name: rules.role(claims, roles)?,
                publish: list("publish")?,
                subscribe: list("subscribe")?,
                work: list("work")?,
            },
            expires_at,
            issued_at,
            login_ids: login_ids(claims).flatten().collect(),
        })
    }
}

/// Reads `sid`, and then `jti`. A revocation with both names the session, because many libraries add a `jti`
/// to whatever they sign.
fn login_ids(claims: &Map<String, Value>) -> impl Iterator<Item = Result<LoginId, TokenError>> {
    let read = |name: &str| {
        claims.get(name).map(|claim| match claim {
            Value::String(text) if !text.is_empty() => Ok(text.clone()),
            Value::Number(number) => Ok(number.to_string()),
            _ => Err(BAD_LOGIN),
        })
    };
    let sid = read("sid").map(|text| text.map(LoginId::Sid));
    let jti = read("jti").map(|text| text.map(LoginId::Jti));
    sid.into_iter().chain(jti)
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

const BAD_EXPIRY: TokenError = TokenError::Claim(
    "`exp` as a number of seconds since 1970, at most a year ahead and a year after `iat`",
);
const BAD_START: TokenError = TokenError::Claim("`nbf` as a number of seconds since 1970");
const BAD_ISSUE: TokenError = TokenError::Claim(
    "`iat` as a number of seconds since 1970, neither in the future nor more than a year ago",
);
const LATE_ISSUE: TokenError =
    TokenError::Claim("`iat` as a number of seconds since 1970, and not after `exp`");
const BAD_LOGIN: TokenError = TokenError::Claim("`sid` or `jti` as a string that is not empty");
const BAD_USER: TokenError =
    TokenError::Claim("`sub` as a string that has 1 to 123 bytes when percent-encoded");
const BAD_ROLE: TokenError =
    TokenError::Claim("`role`, or the `role_claim` of its key, as a string or a list");
const BAD_PATTERNS: TokenError =
    TokenError::Claim("`publish`, `subscribe` and `work` as lists of up to 64 valid patterns");

const PATTERNS_MAX: usize = 64;
