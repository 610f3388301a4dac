//! Reads a public key in the forms in which people save it, and finds the algorithms that fit it.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::Algorithm::{
    self, ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512,
};
use jsonwebtoken::DecodingKey;
use serde_json::Value;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

/// A key, and the algorithms that fit it. The first one is the default.
pub(super) type ParsedKey = (DecodingKey, &'static [Algorithm]);

pub(super) fn parse(text: &str) -> Result<ParsedKey, &'static str> {
    let jwk = serde_json::from_str::<Value>(text).ok();
    if text.contains("PRIVATE KEY") || jwk.as_ref().is_some_and(|jwk| jwk.get("d").is_some()) {
        return Err(
            "this is a private key; give nodes only its public key, which `openssl pkey -pubout` prints",
        );
    }
    let parsed = match jwk {
        Some(jwk) => from_jwk(&jwk),
        None => from_pem(text),
    };
    parsed.ok_or("the public key must be Ed25519, P-256, P-384, or RSA with 2,048 to 8,192 bits, in PEM or as one JWK")
}

/// Also reads PEM that is indented, lacks its first and last line, or was put on one line for a variable.
fn from_pem(text: &str) -> Option<ParsedKey> {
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

fn from_key_info(info: &SubjectPublicKeyInfo<'_>) -> Option<ParsedKey> {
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

fn from_pkcs_1(der: &[u8]) -> Option<ParsedKey> {
    let (_, key) = RSAPublicKey::from_der(der).ok()?;
    rsa(key.modulus, key.exponent)
}

fn from_jwk(jwk: &Value) -> Option<ParsedKey> {
    const UNCOMPRESSED: u8 = 4;
    let bytes = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str()?).ok();
    match jwk["kty"].as_str()? {
        "RSA" => rsa(&bytes("n")?, &bytes("e")?),
        "OKP" => on_curve(jwk["crv"].as_str()?, &bytes("x")?),
        "EC" => {
            let point = [vec![UNCOMPRESSED], bytes("x")?, bytes("y")?].concat();
            on_curve(jwk["crv"].as_str()?, &point)
        }
        _ => None,
    }
}

fn on_curve(curve: &str, point: &[u8]) -> Option<ParsedKey> {
    match (curve, point.len()) {
        ("Ed25519", 32) => Some((DecodingKey::from_ed_der(point), &[EdDSA])),
        ("P-256", 65) => Some((DecodingKey::from_ec_der(point), &[ES256])),
        ("P-384", 97) => Some((DecodingKey::from_ec_der(point), &[ES384])),
        _ => None,
    }
}

fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<ParsedKey> {
    // DER puts a zero before a number whose highest bit is set, and ring refuses that zero.
    let modulus = modulus.strip_prefix(&[0]).unwrap_or(modulus);
    let key = DecodingKey::from_rsa_raw_components(modulus, exponent);
    let is_supported = (2_048..=8_192).contains(&(modulus.len() * 8));
    is_supported.then_some((key, &[RS256, RS384, RS512, PS256, PS384, PS512]))
}
