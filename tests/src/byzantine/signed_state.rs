//! The signed gossip state and the heartbeats of a Byzantine member, valid like those of any node.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use rustls::SignatureScheme;
use rustls::pki_types::CertificateDer;
use rustls::sign::SigningKey;
use tokio::time::Instant;

use super::codec::{Run, Value, ack, delta_entry, delta_value, digest_entry, long, text};

/// The gossip state of one incarnation of a Byzantine member.
#[derive(Debug, Clone)]
pub struct SignedState {
    cluster: String,
    run: Run,
    key: Arc<dyn SigningKey>,
    /// The newest value of each key.
    values: BTreeMap<String, Value>,
    version: u64,
    born: Instant,
    tokens: Vec<u64>,
}

impl SignedState {
    /// Begins with the values that every node writes first: its certificate, that it accepts
    /// delegated keys, its number of buckets, and the anchor of its heartbeat tokens.
    pub(super) fn begin(
        cluster: &str,
        run: Run,
        key: Arc<dyn SigningKey>,
        chain: &[CertificateDer<'_>],
        buckets: u32,
    ) -> Result<Self> {
        let tokens = heartbeat_tokens(&run);
        let pulse = format!("0 {:x} 1", tokens[0]);
        let mut state = Self {
            cluster: cluster.to_owned(),
            run,
            key,
            values: BTreeMap::new(),
            version: 0,
            born: Instant::now(),
            tokens,
        };
        let chain: Vec<_> = chain.iter().map(text).collect();
        state.set("cert", &BASE64.encode(chain.concat()))?;
        state.set("buckets", &buckets.to_string())?;
        state.set("pulse", &pulse)?;
        Ok(state)
    }

    /// Returns the incarnation whose state it is.
    pub fn run(&self) -> &Run {
        &self.run
    }

    /// Returns the name of the member's cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns the version of its newest value.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Signs a text and stores it under a key of its own state.
    pub fn set(&mut self, key: &str, content: &str) -> Result<()> {
        self.version += 1;
        let version = self.version;
        let others = self.values.values().filter(|value| value.key != key);
        let has: Vec<_> = others.cloned().collect();
        let value = self.forge(&self.run, &has, key, content, version)?;
        self.values.insert(key.to_owned(), value);
        Ok(())
    }

    /// Builds a value as if `run` had written it, but signed by this member. `has` are the other
    /// values of `run`. The signature covers their keys and versions.
    pub fn forge(
        &self,
        run: &Run,
        has: &[Value],
        key: &str,
        content: &str,
        version: u64,
    ) -> Result<Value> {
        let has = has.iter().map(|value| (value.key.as_str(), value.version));
        let mut versions: BTreeMap<&str, u64> = has.collect();
        versions.insert(key, version);
        let versions = versions
            .into_iter()
            .flat_map(|(key, version)| [key.as_bytes(), &[0], &long(version)].concat());
        let sum = &digest(&SHA256, &versions.collect::<Vec<u8>>()).as_ref()[..16].to_vec();
        let statement = [
            b"tidings record 1\0".to_vec(),
            text(&self.cluster),
            run.bytes(),
            text(key),
            long(version),
            sum.clone(),
            digest(&SHA256, content.as_bytes()).as_ref().to_vec(),
        ];
        let signature = self.sign(&statement.concat())?;
        let scheme = u16::from(SignatureScheme::ED25519).to_be_bytes();
        let seal = [&[1], &sum[..], &scheme, &signature].concat();
        Ok(Value {
            key: key.to_owned(),
            value: format!("{content}.{}", BASE64.encode(seal)),
            version,
        })
    }

    /// Returns the text of `cert` of another node, with a delegation to this member's key in front
    /// that this member has signed itself.
    pub fn forge_delegation(&self, run: &Run, certificates: &str) -> Result<String> {
        let public_key = self.key.public_key().context("a public key")?;
        // The key is at the end of its DER form.
        let public_key = public_key.last_chunk::<32>().context("32 bytes")?;
        let statement = [
            b"tidings key 1\0".to_vec(),
            text(&self.cluster),
            run.bytes(),
            public_key.to_vec(),
        ];
        let signature = self.sign(&statement.concat())?;
        let scheme = u16::from(SignatureScheme::ED25519).to_be_bytes();
        let delegation = [&[1], &public_key[..], &scheme, &signature].concat();
        let certificates = BASE64.decode(certificates)?;
        Ok(BASE64.encode([text(delegation), certificates].concat()))
    }

    fn sign(&self, bytes: &[u8]) -> Result<Vec<u8>> {
        let signer = self.key.choose_scheme(&[SignatureScheme::ED25519]);
        Ok(signer.context("an Ed25519 key")?.sign(bytes)?)
    }

    /// Returns its entry in a digest, with the current heartbeat.
    pub fn digest_entry(&self) -> Vec<u8> {
        digest_entry(&self.run.bytes(), self.heartbeat(), self.version)
    }

    /// Returns all values since a version, in messages as long as possible.
    pub fn encode_since(&self, version: u64) -> impl Iterator<Item = Vec<u8>> {
        self.messages_since(version).map(|(_, message)| message)
    }

    /// Returns the same messages, each with its last version.
    pub(super) fn messages_since(&self, version: u64) -> impl Iterator<Item = (u64, Vec<u8>)> {
        let mut values: Vec<_> = self.values.values().collect();
        values.retain(|value| value.version > version);
        values.sort_by_key(|value| value.version);
        let (mut begun, mut from, mut count_max) = (0, version, values.len());
        std::iter::from_fn(move || {
            let rest = &values[begun..];
            let mut bytes = 0;
            let fits = rest.iter().take_while(|value| {
                bytes += value.key.len() + value.value.len() + 16;
                bytes <= UNPACKED_BYTES_MAX
            });
            let mut count = fits.count().max(1).min(rest.len()).min(count_max);
            loop {
                let (last, delta) = (rest.get(count.checked_sub(1)?)?, &rest[..count]);
                let first = [delta_entry(&self.run.bytes(), from)].into_iter();
                let delta: Vec<_> = first
                    .chain(delta.iter().map(|of| delta_value(of)))
                    .collect();
                let message = ack(&delta);
                if message.len() <= MESSAGE_BYTES_MAX || count == 1 {
                    (begun, from) = (begun + count, last.version);
                    // The next values are usually about as long.
                    count_max = 2 * count;
                    return Some((from, message));
                }
                count /= 2;
            }
        })
    }

    fn heartbeat(&self) -> (u64, u64) {
        let beats = self.born.elapsed().as_millis() as usize / BEAT_MS;
        let beat = (1 + beats).min(self.tokens.len() - 1);
        (beat as u64, self.tokens[beat])
    }
}

/// Computes the heartbeat tokens of an incarnation's first epoch.
fn heartbeat_tokens(run: &Run) -> Vec<u64> {
    let chain = &digest(&SHA256, &run.bytes()).as_ref()[..16].to_vec();
    let mut tokens = vec![7];
    for beat in (0..EPOCH - 1).rev() {
        let next = long(tokens[tokens.len() - 1]);
        let bytes = [chain.clone(), long(beat), next].concat();
        let mut token = [0; 8];
        token.copy_from_slice(&digest(&SHA256, &bytes).as_ref()[..8]);
        tokens.push(u64::from_le_bytes(token));
    }
    tokens.reverse();
    tokens
}

const EPOCH: u64 = 4_096;
/// The heart beats ten times in an interval of gossip.
const BEAT_MS: usize = 25;
const MESSAGE_BYTES_MAX: usize = 65_507;
/// The most data that the blocks of one message can contain.
const UNPACKED_BYTES_MAX: usize = 128 * 16_384;
