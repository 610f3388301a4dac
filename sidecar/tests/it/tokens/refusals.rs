//! Which tokens and keys a node accepts.

use data_encoding::BASE64URL_NOPAD;
use jsonwebtoken::Algorithm;
use rcgen::KeyPair;

use super::*;

fn sign(algorithm: Algorithm, key: &EncodingKey) -> String {
    jsonwebtoken::encode(&Header::new(algorithm), &claims(json!({})), key).unwrap()
}

#[tokio::test]
async fn bad_tokens_are_refused_with_their_cause_and_lock_nobody_out() {
    let server = Server::start().await;
    server.configure(|settings| settings["identities"][0]["name"] = "user:root".into());
    let valid = token_of("alice");
    let parts: Vec<_> = valid.split('.').collect();
    let replace = |at: usize, json: Value| {
        valid.replace(
            parts[at],
            &BASE64URL_NOPAD.encode(json.to_string().as_bytes()),
        )
    };
    let secret = |text: &str| EncodingKey::from_secret(text.as_bytes()).unwrap();
    let cases = [
        (token_with(json!({ "exp": now() - 1 })), "has expired"),
        (replace(1, claims(json!({ "sub": "bob" }))), "altered"),
        (replace(0, json!({ "alg": "none" })), "not signed"),
        (valid.replace(parts[2], ""), "not signed"),
        (sign(Algorithm::HS256, &secret("other")), "unknown key"),
        (sign(Algorithm::HS512, &secret(SECRET)), "algorithm"),
        (replace(0, json!({ "alg": "HS256", "crit": ["x"] })), "crit"),
        ("ey.ey.ey".into(), "well-formed"),
        (token_with(json!({ "exp": null })), "`exp`"),
        (token_with(json!({ "exp": now() * 1000 })), "`exp`"),
        (token_with(json!({ "iat": now() * 1000 })), "`iat`"),
        (token_with(json!({ "nbf": now() + 500 })), "not valid yet"),
        (token_with(json!({ "nbf": "tomorrow" })), "`nbf`"),
        (token_with(json!({ "aud": "billing" })), "`aud`"),
        (token_with(json!({ "sub": 7 })), "`sub`"),
        (token_with(json!({ "publish": null })), "patterns"),
        (token_with(json!({ "role": "backend" })), "may not grant"),
        (token_of("root"), "configured identity"),
    ];
    for (token, cause) in cases {
        let (_, said) = server.try_connect(&token).await;
        assert!(
            said.starts_with("-ERR 'Authorization Violation: ") && said.contains(cause),
            "{cause}: {said}"
        );
        let request = server.http("POST /v1/topics/ask.alice").bearer_auth(&token);
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 401);
        assert!(response.text().await.unwrap().contains(cause), "{cause}");
    }
    // If failures delayed the logins from this address, most of these would time out.
    futures::future::join_all((0..10).map(|_| server.connect(&valid))).await;
}

#[tokio::test]
async fn public_key_accepts_only_its_own_algorithm_however_it_is_saved() {
    let server = Server::start().await;
    for (kind, algorithm) in [
        (&rcgen::PKCS_ED25519, Algorithm::EdDSA),
        (&rcgen::PKCS_ECDSA_P256_SHA256, Algorithm::ES256),
    ] {
        let pair = KeyPair::generate_for(kind).unwrap();
        let private = match algorithm {
            Algorithm::EdDSA => EncodingKey::from_ed_der(pair.serialized_der()),
            _ => EncodingKey::from_ec_der(pair.serialized_der()),
        };
        let pem = pair.public_key_pem();
        let certificate = rcgen::CertificateParams::default()
            .self_signed(&pair)
            .unwrap();
        for text in [
            pem.replace('\n', "\r\n  "),
            pem.replace('\n', "\\n"),
            certificate.pem(),
            pem,
        ] {
            let key = json!({ "name": "web", "roles": ["chat"], "public_key": text });
            server.configure(|settings| settings["token_keys"][0] = key);
            server.connect(&sign(algorithm, &private)).await;
            let confused = sign(
                Algorithm::HS256,
                &EncodingKey::from_secret(text.as_bytes()).unwrap(),
            );
            assert!(server.try_connect(&confused).await.1.contains("algorithm"));
        }
    }
}

#[test]
fn unsafe_keys_are_refused_without_showing_them() {
    let pair = KeyPair::generate().unwrap();
    let access: IdentitiesConfig = toml::from_str("[roles.chat]").unwrap();
    for (field, text, problem) in [
        ("secret", "hunter2".to_owned(), "at least 32 bytes"),
        ("secret", pair.public_key_pem(), "key pair"),
        ("public_key", pair.serialize_pem(), "private key"),
        ("public_key", SECRET.to_owned(), "PEM"),
    ] {
        let keys = json!({ "token_keys": [{ "name": "web", "roles": ["chat"], field: text }] });
        let keys = TokenKeysConfig::deserialize(keys).unwrap();
        let said = format!("{keys:?} {}", keys.parse(&access).unwrap_err());
        assert!(said.contains(problem) && !said.contains(&text), "{said}");
    }
}

#[tokio::test]
async fn node_with_only_keys_admits_only_tokens_for_their_audience() {
    let server = Server::start().await;
    server.configure(|settings| {
        settings["identities"] = json!([]);
        settings["token_keys"][0]["audience"] = "chat".into();
    });
    server
        .connect(&token_with(json!({ "aud": ["billing", "chat"] })))
        .await;
    for token in ["", &token_of("alice")] {
        assert!(server.try_connect(token).await.1.contains("Authorization"));
    }
}
