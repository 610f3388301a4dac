//! Properties that hold for any token. Compiled only for tests and fuzzing.

use std::sync::LazyLock;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::json;

use super::keys::TokenKeysConfig;
use super::rules::TokenRules;
use super::verifying_key;
use crate::auth::config::IdentitiesConfig;

#[cfg(test)]
#[allow(clippy::duplicate_mod, reason = "each fuzz target includes it")]
#[path = "../../../../../tests/fuzz/mutations.rs"]
mod mutations;

pub(super) const NOW: Duration = Duration::from_secs(1_800_000_000);
const SECRET: &str = "a secret that no seed is signed with";

/// Checks that the input is refused as a token. A fuzzer cannot guess a signature, so this then signs
/// the first line as a header and the rest as claims, and checks that they do not widen their role.
pub fn token(input: &[u8]) {
    static RULES: LazyLock<TokenRules> = LazyLock::new(rules);
    let text = String::from_utf8_lossy(input);
    assert!(RULES.keys.verify(&text, NOW).is_err());
    let _ = verifying_key::parse_public(&text);
    let _ = verifying_key::parse_set(input);

    let (header, claims) = input.split_at(memchr::memchr(b'\n', input).unwrap_or(0));
    let token = sign(header, claims);
    let revocation = RULES.keys.verify_revocation(&token, NOW);
    let Ok((claims, key)) = RULES.keys.verify(&token, NOW) else {
        return;
    };
    assert!(revocation.is_err());
    assert!(claims.expires_at > NOW);
    let Ok((rights, _)) = RULES.grant(&claims, key) else {
        return;
    };
    let name = claims.user.encoded_name();
    assert!(!name.contains(['.', ':', '*', '>']));
    assert_eq!(rights.work.and_then(|work| work.allow), Some(Vec::new()));
    let publish = rights.publish.allow.expect("the role has a list");
    let subscribe = rights.subscribe.allow.expect("the role has a list");
    for pattern in publish
        .iter()
        .chain(subscribe.iter().map(|rule| &rule.pattern))
    {
        assert!(pattern.as_str().starts_with(&format!("chat.{name}.")));
    }
}

pub(super) fn rules() -> TokenRules {
    let public_key =
        json!({ "kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode([9; 32]) });
    let settings = json!({
        "roles": { "chat": { "publish": "chat.{user}.>", "subscribe": "chat.{user}.*" }, "admin": {} },
        "token_keys": [
            { "name": "secret", "roles": ["chat"], "secret": SECRET },
            { "name": "public", "roles": ["admin"], "public_key": public_key.to_string() },
        ],
    });
    let access = IdentitiesConfig::deserialize(&settings).expect("the roles are valid");
    let keys = TokenKeysConfig::deserialize(&settings).expect("the keys are well-formed");
    TokenRules {
        keys: keys.parse(&access).expect("the keys are valid"),
        roles: access.roles,
        ..TokenRules::default()
    }
}

pub(super) fn sign(header: &[u8], claims: &[u8]) -> String {
    let message = [header, claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part))
        .join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, message.as_bytes()));
    format!("{message}.{signature}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_token_is_refused_or_stays_within_its_role() {
        super::mutations::feed("token", 10_000, super::token);
    }
}
