//! An identity provider: its keys, its tokens, and the server of its key set.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::PublicKeyComponents;
use aws_lc_rs::signature::{self, Ed25519KeyPair, KeyPair, RsaKeyPair};
use data_encoding::BASE64URL_NOPAD;
use tidings::config::{Net, SystemNet};

use super::*;

pub(super) struct Signer {
    name: &'static str,
    pair: Pair,
}

enum Pair {
    Rsa(Box<RsaKeyPair>),
    Edwards(Ed25519KeyPair),
}

impl Signer {
    pub(super) fn new(name: &'static str) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(&rand::random::<[u8; 32]>()).unwrap();
        let pair = Pair::Edwards(pair);
        Self { name, pair }
    }

    /// Always has the same key.
    pub(super) fn rsa(name: &'static str) -> Self {
        let pem = fs::read_to_string("../identity/tests/files/rsa2048-key.pem").unwrap();
        let der = rcgen::KeyPair::from_pem(&pem).unwrap().serialize_der();
        let pair = Pair::Rsa(Box::new(RsaKeyPair::from_pkcs8(&der).unwrap()));
        Self { name, pair }
    }

    /// Returns the public key, with these further members.
    pub(super) fn jwk(&self, more: Value) -> Value {
        let encode = |bytes: &[u8]| BASE64URL_NOPAD.encode(bytes);
        let key = match &self.pair {
            Pair::Rsa(pair) => {
                let PublicKeyComponents::<Vec<u8>> { n, e } = pair.public_key().into();
                json!({ "kid": self.name, "kty": "RSA", "n": encode(&n), "e": encode(&e) })
            }
            Pair::Edwards(pair) => {
                let point = encode(pair.public_key().as_ref());
                json!({ "kid": self.name, "kty": "OKP", "crv": "Ed25519", "x": point })
            }
        };
        merged(key, more)
    }

    /// Returns a token of ann in the role `chat`.
    pub(super) fn token(&self) -> String {
        self.token_with(json!({}), json!({}))
    }

    /// Changes the header and the claims of [`token`](Self::token). `null` removes a member.
    pub(super) fn token_with(&self, header: Value, claims: Value) -> String {
        let algorithm = match self.pair {
            Pair::Rsa(_) => "RS256",
            Pair::Edwards(_) => "EdDSA",
        };
        let header = merged(json!({ "alg": algorithm, "kid": self.name }), header);
        self.sign(&header.to_string(), claims)
    }

    pub(super) fn sign(&self, header: &str, claims: Value) -> String {
        let expiry = SystemNet.unix_time().as_secs() + 3_600;
        let usual = json!({ "iss": ISSUER, "sub": "ann", "role": "chat", "exp": expiry });
        let parts = [header, &merged(usual, claims).to_string()];
        let text = parts.map(|part| BASE64URL_NOPAD.encode(part.as_bytes()));
        let text = text.join(".");
        let signature = match &self.pair {
            Pair::Edwards(pair) => pair.sign(text.as_bytes()).as_ref().to_vec(),
            Pair::Rsa(pair) => {
                let padding: &'static dyn signature::RsaEncoding = match header.contains("PS256") {
                    true => &signature::RSA_PSS_SHA256,
                    false => &signature::RSA_PKCS1_SHA256,
                };
                let mut bytes = vec![0; pair.public_modulus_len()];
                pair.sign(padding, &SystemRandom::new(), text.as_bytes(), &mut bytes)
                    .unwrap();
                bytes
            }
        };
        format!("{text}.{}", BASE64URL_NOPAD.encode(&signature))
    }
}

fn merged(mut object: Value, changes: Value) -> Value {
    let members = object.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    object
}

pub(super) fn set_of(signers: &[&Signer]) -> Value {
    let keys: Vec<_> = signers.iter().map(|one| one.jwk(json!({}))).collect();
    json!({ "keys": keys })
}

/// A server on loopback that gives every request the same answer.
pub(super) struct Provider {
    addr: SocketAddr,
    answer: Arc<Mutex<String>>,
    hangs: Arc<AtomicBool>,
    requests: Arc<AtomicU64>,
}

impl Provider {
    pub(super) fn start(set: &Value) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let provider = Self {
            addr: listener.local_addr().unwrap(),
            answer: Arc::default(),
            hangs: Arc::default(),
            requests: Arc::default(),
        };
        provider.publish(set);
        let answer = Arc::clone(&provider.answer);
        let requests = Arc::clone(&provider.requests);
        let hangs = Arc::clone(&provider.hangs);
        thread::spawn(move || {
            let mut unanswered = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let mut head = BufReader::new(&stream).lines().map_while(Result::ok);
                head.find(String::is_empty);
                requests.fetch_add(1, Relaxed);
                if hangs.load(Relaxed) {
                    unanswered.push(stream);
                    continue;
                }
                let answer = answer.lock().unwrap().clone();
                // The node stops reading an answer that is too long.
                let _ = stream.write_all(answer.as_bytes());
            }
        });
        provider
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/jwks.json", self.addr)
    }

    pub(super) fn publish(&self, set: &Value) {
        self.answer(format!("HTTP/1.0 200 OK\r\n\r\n{set}"));
    }

    pub(super) fn answer(&self, text: String) {
        *self.answer.lock().unwrap() = text;
    }

    /// From now on, keeps each connection open without an answer.
    pub(super) fn hang(&self) {
        self.hangs.store(true, Relaxed);
    }

    pub(super) fn requests(&self) -> u64 {
        self.requests.load(Relaxed)
    }
}
