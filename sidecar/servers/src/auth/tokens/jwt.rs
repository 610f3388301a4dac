//! Splits a token into its parts. Nothing in them can be trusted until a key has verified the signature.
//!
//! The header's `jku`, `x5u`, `jwk` and `x5c` are never read, so a token cannot bring its own key.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm;
use serde_json::{Map, Value};

use super::error::TokenError;
use super::revocations::REVOCATION_BYTES_MAX;

/// A well-formed token.
pub(super) struct Jwt<'a> {
    pub(super) algorithm: Algorithm,
    /// The header's `kid`.
    pub(super) key_name: Option<String>,
    /// The header's `typ`, in lower case and without `application/`.
    media_type: String,
    pub(super) claims: Map<String, Value>,
    pub(super) signed_text: &'a str,
    pub(super) signature: &'a str,
}

impl<'a> Jwt<'a> {
    /// Unknown types pass, because an application may give its tokens a type of its own.
    pub(super) fn parse_login(token: &'a str) -> Result<Self, TokenError> {
        let token = Self::parse(token)?;
        // A logout token need not have a `typ`, but always has this event.
        let logout = token
            .claims
            .get("events")
            .and_then(|all| all.get(LOGOUT_EVENT));
        match logout.is_some() || OTHER_TYPES.contains(&&*token.media_type) {
            true => Err(TokenError::OtherPurpose),
            false => Ok(token),
        }
    }

    pub(super) fn parse_revocation(text: &'a str) -> Result<Self, TokenError> {
        let token = Self::parse(text)?;
        match token.media_type == REVOCATION_TYPE && text.len() <= REVOCATION_BYTES_MAX {
            true => Ok(token),
            false => Err(TokenError::Claim(
                "the `typ` `revocation+jwt` in its header, and at most 2 KiB",
            )),
        }
    }

    /// The crate's parser would report `none` as bad JSON.
    fn parse(token: &'a str) -> Result<Self, TokenError> {
        let token = token.trim();
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLong);
        }
        let (signed_text, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = signed_text.split_once('.').ok_or(TokenError::Malformed)?;
        let header = object(header).ok_or(TokenError::Malformed)?;
        let text = |name| header.get(name).and_then(Value::as_str);
        let algorithm = text("alg").ok_or(TokenError::Malformed)?;
        if algorithm.eq_ignore_ascii_case("none") || signature.is_empty() {
            return Err(TokenError::Unsigned);
        }
        if header.contains_key("crit") {
            return Err(TokenError::Extension);
        }
        let media_type = text("typ").unwrap_or_default().to_ascii_lowercase();
        Ok(Self {
            algorithm: algorithm_named(algorithm).ok_or(TokenError::Algorithm)?,
            key_name: text("kid").map(str::to_owned),
            media_type: media_type.trim_start_matches("application/").to_owned(),
            claims: object(claims).ok_or(TokenError::Malformed)?,
            signed_text,
            signature,
        })
    }
}

/// Tells a JWT from the token of a configured identity. In base 64, a JSON object begins with `e`
/// unless white space precedes it.
pub(crate) fn is_jwt(token: &str) -> bool {
    let token = token.trim();
    token.matches('.').count() == 2
        && (token.starts_with('e') || token.split('.').next().and_then(object).is_some())
}

pub(super) fn algorithm_named(name: &str) -> Option<Algorithm> {
    match name {
        "Ed25519" => Some(Algorithm::EdDSA),
        _ => name.parse().ok(),
    }
}

fn object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

pub(crate) const TOKEN_BYTES_MAX: usize = 8 << 10;
/// The types of tokens that are signed for other purposes than a login (RFC 8725, section 3.11).
const OTHER_TYPES: [&str; 6] = [
    REVOCATION_TYPE,
    "logout+jwt",
    "secevent+jwt",
    "dpop+jwt",
    "oauth-authz-req+jwt",
    "token-introspection+jwt",
];
const REVOCATION_TYPE: &str = "revocation+jwt";
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";
