use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use jsonwebtoken::Algorithm::{self, ES256, ES384, EdDSA, HS256, RS256};
use jsonwebtoken::{EncodingKey, Header};
use pkcs8::{ObjectIdentifier, PrivateKeyInfoRef};
use reqwest::Method;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use tidings::config::{Net, SystemNet};
use tidings_servers::api::RevocationAnswer;

use crate::cli::client::http::HttpArgs;
use crate::cli::output::first_of;
use crate::cli::release_0_6;
use crate::settings::file::read_text;

/// End a user's connections on all nodes, and keep the user's present tokens out
///
/// The command signs a revocation with one of the nodes' token keys. The revocation lasts as long as a token
/// can, and tokens with a later `iat` stay valid. With --sid or --jti, it revokes only one login.
///
/// The command fails if the revocation is not stored, or if a node that has not left has not confirmed it.
/// A node that was only unreachable gets the revocation later.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The `sub` of the user's tokens, neither encoded nor with a `user_prefix`
    subject: String,
    /// The file with the secret of a token key, or with its private key in PEM
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// Revoke only the user's tokens with this `sid`, such as those of one device
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    sid: Option<String>,
    /// Revoke only the user's token with this `jti`
    #[arg(long, value_name = "ID", conflicts_with = "sid", value_parser = NonEmptyStringValueParser::new())]
    jti: Option<String>,
    /// The `issuer` of the key, if it has one
    #[arg(long, value_name = "ISS")]
    issuer: Option<String>,
    /// The `audience` of the key, if it has one
    #[arg(long, value_name = "AUD")]
    audience: Option<String>,
    /// The `algorithm` of the key, if it has one
    #[arg(long, value_name = "ALG")]
    algorithm: Option<Algorithm>,
    #[command(flatten)]
    http: HttpArgs,
}

pub(crate) async fn revoke(args: &RevokeArgs) -> anyhow::Result<()> {
    let path = args.key_file.display();
    let key = read_text(&args.key_file)?;
    let token = sign(&claims(args), key.trim(), args.algorithm).with_context(|| {
        format!("cannot sign with {path}; it needs a secret or an unencrypted private key that fits the algorithm")
    })?;
    let body = json!({ "token": token });
    let answer = args
        .http
        .one::<RevocationAnswer>(Method::POST, &["v1", "revocations"], &[], Some(&body))
        .await?;
    let what = match args.sid.is_some() || args.jti.is_some() {
        true => "one login",
        false => "the tokens",
    };
    answer.print(|revoked| format!("Revoked {what} of {}.\n", revoked.identity))?;
    let unconfirmed = answer.value.unconfirmed;
    ensure!(
        unconfirmed.is_empty(),
        "these nodes have not confirmed the revocation: {}",
        first_of(unconfirmed.len(), unconfirmed)
    );
    Ok(())
}

fn claims(args: &RevokeArgs) -> Value {
    let now = SystemNet.unix_time().as_secs_f64();
    let expiry = now + release_0_6::REVOCATION_LIFETIME_SECONDS;
    let mut claims = json!({ "sub": args.subject, "iat": now, "exp": expiry });
    let optional = [
        ("iss", &args.issuer),
        ("aud", &args.audience),
        ("sid", &args.sid),
        ("jti", &args.jti),
    ];
    for (name, value) in optional {
        if let Some(value) = value {
            claims[name] = value.as_str().into();
        }
    }
    claims
}

fn sign(claims: &Value, key: &str, algorithm: Option<Algorithm>) -> Option<String> {
    let (key, default) = parse_key(key)?;
    let mut header = Header::new(algorithm.unwrap_or(default));
    header.typ = Some("revocation+jwt".into());
    jsonwebtoken::encode(&header, claims, &key).ok()
}

/// Returns a secret or private key, and the algorithm that a node expects of it by default.
fn parse_key(text: &str) -> Option<(EncodingKey, Algorithm)> {
    if !text.contains("-----BEGIN") {
        return Some((EncodingKey::from_secret(text.as_bytes()).ok()?, HS256));
    }
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).ok()?;
    let der = key.secret_der();
    if let PrivateKeyDer::Pkcs1(_) = key {
        return Some((EncodingKey::from_rsa_der(der), RS256));
    }
    let info = PrivateKeyInfoRef::try_from(der).ok()?;
    Some(match info.algorithm.oids().ok()? {
        (RSA, _) => (
            EncodingKey::from_rsa_der(info.private_key.as_bytes()),
            RS256,
        ),
        (_, Some(P384)) => (EncodingKey::from_ec_der(der), ES384),
        (_, Some(_)) => (EncodingKey::from_ec_der(der), ES256),
        (_, None) => (EncodingKey::from_ed_der(der), EdDSA),
    })
}

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
