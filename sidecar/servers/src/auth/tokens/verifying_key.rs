//! Reads secrets, public keys and key sets in the forms in which people save them, and finds the
//! algorithms that fit each key.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::Algorithm::{
    self, ES256, ES384, EdDSA, HS256, HS384, HS512, PS256, PS384, PS512, RS256, RS384, RS512,
};
use jsonwebtoken::DecodingKey;
use jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER;
use serde_json::Value;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

use super::jwt::{Jwt, algorithm_named};

/// A secret or a public key.
#[derive(derive_more::Debug, Clone)]
#[debug("VerifyingKey({name:?})")]
pub(super) struct VerifyingKey {
    /// Its `kid`, if it is part of a set.
    pub(super) name: Option<String>,
    pub(super) fingerprint: Fingerprint,
    /// The algorithms for its kind of key. The first one is the default.
    pub(super) fitting: &'static [Algorithm],
    /// The fitting algorithms that the `alg`, `use` and `key_ops` of a JWK allow.
    allowed: &'static [Algorithm],
    key: DecodingKey,
}

/// The content of a key set, or a single key.
#[derive(Debug, Clone, Default)]
pub(super) struct ParsedKeys {
    pub(super) usable: Arc<[VerifyingKey]>,
    /// The names of up to [`SET_KEYS_MAX`] keys that are meant for signatures, but that this node cannot use.
    pub(super) unreadable: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint([u8; 16]);

impl VerifyingKey {
    fn new(key: DecodingKey, bytes: &[u8], fitting: &'static [Algorithm]) -> Self {
        Self {
            name: None,
            fingerprint: Fingerprint::of(bytes),
            fitting,
            allowed: fitting,
            key,
        }
    }

    /// Returns the one algorithm that the key accepts, if there is one.
    pub(super) fn algorithm(&self, configured: Option<Algorithm>) -> Option<Algorithm> {
        let mut allowed = self.allowed.iter().copied();
        allowed.find(|algorithm| configured.is_none_or(|configured| configured == *algorithm))
    }

    pub(super) fn has_signed(&self, token: &Jwt<'_>) -> bool {
        let is_named_otherwise =
            self.name.is_some() && token.key_name.is_some() && self.name != token.key_name;
        !is_named_otherwise
            && self.allowed.contains(&token.algorithm)
            && self.verify(token).is_some()
    }

    /// The crate's own `verify` takes the provider of the whole process. It would panic in a program that
    /// embeds these servers and enables a second provider.
    fn verify(&self, token: &Jwt<'_>) -> Option<()> {
        let signature = URL_SAFE_NO_PAD.decode(token.signature).ok()?;
        let verifier = (DEFAULT_PROVIDER.verifier_factory)(&token.algorithm, &self.key).ok()?;
        verifier
            .verify(token.signed_text.as_bytes(), &signature)
            .ok()
    }
}

impl PartialEq for VerifyingKey {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
            && self.fingerprint == other.fingerprint
            && self.allowed == other.allowed
    }
}

impl From<VerifyingKey> for ParsedKeys {
    fn from(key: VerifyingKey) -> Self {
        Self {
            usable: Arc::new([key]),
            unreadable: Vec::new(),
        }
    }
}

impl Fingerprint {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let hash = digest(&SHA256, bytes);
        Self(std::array::from_fn(|at| hash.as_ref()[at]))
    }
}

pub(super) fn parse_secret(secret: &str) -> Result<VerifyingKey, &'static str> {
    // Anybody could sign with a public key that is used as a secret.
    if secret.contains("-----BEGIN") || parse_public(secret).is_ok() {
        return Err(
            "the secret is part of a key pair; set `public_key` or `public_key_file` instead",
        );
    }
    let key = DecodingKey::from_secret(secret.as_bytes()).ok();
    let key = key.filter(|_| secret.len() >= SECRET_BYTES_MIN);
    let key =
        key.ok_or("the secret must have at least 32 bytes; `openssl rand -hex 32` creates one")?;
    Ok(VerifyingKey::new(
        key,
        secret.as_bytes(),
        &[HS256, HS384, HS512],
    ))
}

/// Skips the keys that this node cannot use for signatures, as section 5 of RFC 7517 asks.
pub(super) fn parse_set(json: &[u8]) -> Result<ParsedKeys, &'static str> {
    let set: Value = serde_json::from_slice(json).unwrap_or_default();
    let jwks = set["keys"].as_array();
    let jwks = jwks.ok_or("this is not a key set, which is a JSON object with a list `keys`")?;
    let mut usable = Vec::new();
    let mut unreadable = Vec::new();
    for (jwk, number) in jwks.iter().zip(1_usize..) {
        let name = jwk["kid"].as_str().map(str::to_owned);
        match from_jwk(jwk).filter(|key| !key.allowed.is_empty() && !is_private(jwk)) {
            Some(key) => usable.push(VerifyingKey { name, ..key }),
            None if is_for_signatures(jwk) && unreadable.len() < SET_KEYS_MAX => {
                unreadable.push(match name {
                    Some(name) => name.chars().take(NAME_LENGTH_MAX).collect(),
                    None => format!("number {number}"),
                });
            }
            None => {}
        }
    }
    if usable.len() > SET_KEYS_MAX {
        return Err("a key set may have only 64 keys");
    }
    Ok(ParsedKeys {
        usable: usable.into(),
        unreadable,
    })
}

/// Providers publish their keys for encryption in the same set.
fn is_for_signatures(jwk: &Value) -> bool {
    let operations = jwk["key_ops"].as_array();
    let algorithm = jwk["alg"].as_str().unwrap_or_default();
    jwk["use"].as_str().is_none_or(|purpose| purpose == "sig")
        && operations.is_none_or(|operations| operations.contains(&"verify".into()))
        && !["RSA-OAEP", "RSA1_5", "ECDH-"]
            .iter()
            .any(|family| algorithm.starts_with(family))
}

pub(super) fn set_has_private_key(json: &str) -> bool {
    let set: Value = serde_json::from_str(json).unwrap_or_default();
    set["keys"].as_array().into_iter().flatten().any(is_private)
}

fn is_private(jwk: &Value) -> bool {
    jwk.get("d").is_some() || jwk["kty"] == "oct"
}

pub(super) fn parse_public(text: &str) -> Result<VerifyingKey, &'static str> {
    let jwk = serde_json::from_str::<Value>(text).ok();
    if text.contains("PRIVATE KEY") || jwk.as_ref().is_some_and(|jwk| jwk.get("d").is_some()) {
        return Err(
            "this is a private key; give nodes only its public key, which `openssl pkey -pubout` prints",
        );
    }
    let parsed = match jwk {
        Some(set) if set["keys"].is_array() => {
            return Err("this is a key set; set `jwks` or `jwks_file` instead");
        }
        Some(jwk) => from_jwk(&jwk),
        None => from_pem(text),
    };
    parsed.ok_or("the public key must be Ed25519, P-256, P-384, or RSA with 2,048 to 8,192 bits, in PEM or as one JWK")
}

/// Also reads PEM that is indented, lacks its first and last line, or was put on one line for a variable.
fn from_pem(text: &str) -> Option<VerifyingKey> {
    let body = text.split("-----").nth(2).unwrap_or(text);
    let body = body
        .replace("\\n", "")
        .replace("\\r", "")
        .replace(char::is_whitespace, "");
    let der = STANDARD.decode(body).ok()?;
    if let Ok((_, certificate)) = X509Certificate::from_der(&der) {
        return from_key_info(certificate.public_key());
    }
    match SubjectPublicKeyInfo::from_der(&der) {
        Ok((_, info)) => from_key_info(&info),
        Err(_) => from_pkcs_1(&der),
    }
}

fn from_key_info(info: &SubjectPublicKeyInfo<'_>) -> Option<VerifyingKey> {
    let bytes = &*info.subject_public_key.data;
    let kind = &info.algorithm.algorithm;
    if *kind == OID_PKCS1_RSAENCRYPTION {
        return from_pkcs_1(bytes);
    }
    if *kind == OID_SIG_ED25519 {
        return on_curve("Ed25519", bytes);
    }
    match info.algorithm.parameters.as_ref()?.as_oid().ok()? {
        curve if curve == OID_EC_P256 => on_curve("P-256", bytes),
        curve if curve == OID_NIST_EC_P384 => on_curve("P-384", bytes),
        _ => None,
    }
}

fn from_pkcs_1(der: &[u8]) -> Option<VerifyingKey> {
    let (_, key) = RSAPublicKey::from_der(der).ok()?;
    rsa(key.modulus, key.exponent)
}

fn from_jwk(jwk: &Value) -> Option<VerifyingKey> {
    const UNCOMPRESSED: u8 = 4;
    let bytes = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str()?).ok();
    let mut key = match jwk["kty"].as_str()? {
        "RSA" => rsa(&bytes("n")?, &bytes("e")?),
        "OKP" => on_curve(jwk["crv"].as_str()?, &bytes("x")?),
        "EC" => {
            let point = [vec![UNCOMPRESSED], bytes("x")?, bytes("y")?].concat();
            on_curve(jwk["crv"].as_str()?, &point)
        }
        _ => None,
    }?;
    if let Some(name) = jwk["alg"].as_str() {
        let named = algorithm_named(name);
        let algorithm = key.fitting.iter().find(|fits| Some(**fits) == named);
        key.allowed = algorithm.map_or(&[], std::slice::from_ref);
    }
    if !is_for_signatures(jwk) {
        key.allowed = &[];
    }
    Some(key)
}

fn on_curve(curve: &str, point: &[u8]) -> Option<VerifyingKey> {
    let (key, fitting): (_, &[_]) = match (curve, point.len()) {
        ("Ed25519", 32) => (DecodingKey::from_ed_der(point), &[EdDSA]),
        ("P-256", 65) => (DecodingKey::from_ec_der(point), &[ES256]),
        ("P-384", 97) => (DecodingKey::from_ec_der(point), &[ES384]),
        _ => return None,
    };
    Some(VerifyingKey::new(key, point, fitting))
}

fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<VerifyingKey> {
    // DER puts a zero before a number whose highest bit is set, and aws-lc refuses that zero.
    let [modulus, exponent] = [modulus, exponent].map(|number| number.trim_prefix(&[0]));
    let bits = modulus.len() * 8 - modulus.first()?.leading_zeros() as usize;
    let key = DecodingKey::from_rsa_raw_components(modulus, exponent);
    let is_supported = (2_048..=8_192).contains(&bits);
    let fitting = &[RS256, RS384, RS512, PS256, PS384, PS512];
    is_supported.then(|| VerifyingKey::new(key, &[modulus, exponent].concat(), fitting))
}

/// Bounds the work for a token without a `kid`, which is tried with every key.
const SET_KEYS_MAX: usize = 64;
/// How much of the `kid` of an unreadable key is reported.
const NAME_LENGTH_MAX: usize = 100;
/// A short secret is unsafe, because any user can test guesses offline against their own token.
const SECRET_BYTES_MIN: usize = 32;
