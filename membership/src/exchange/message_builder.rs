//! Builds valid and invalid gossip messages by hand, without code of the guard.

use aws_lc_rs::digest::{SHA256, digest as hash};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use tidings_identity::{Identity, Signer};

use crate::exchange::test_node::{cluster, identity};
use crate::wire::blocks::BLOCK_BYTES_MAX;

pub(crate) fn u16_bytes(number: usize) -> Vec<u8> {
    (number as u16).to_le_bytes().to_vec()
}

pub(crate) fn u64_bytes(number: u64) -> Vec<u8> {
    number.to_le_bytes().to_vec()
}

pub(crate) fn text(text: impl AsRef<[u8]>) -> Vec<u8> {
    let text = text.as_ref();
    [u16_bytes(text.len()), text.to_vec()].concat()
}

pub(crate) fn id_at(name: &str, incarnation: u64, ip: &[u8], port: u16) -> Vec<u8> {
    let kind = if ip.len() == 4 { 4 } else { 6 };
    let name = text(name);
    [
        name,
        u64_bytes(incarnation),
        vec![kind],
        ip.to_vec(),
        u16_bytes(port.into()),
    ]
    .concat()
}

/// Incarnation 1 of node `n`.
pub(crate) fn id(n: u8) -> Vec<u8> {
    id_at(&format!("n{n}"), 1, &[10, 0, 0, n], 4_000)
}

pub(crate) fn digest_entry(id: &[u8], heartbeat: u64, version: u64) -> Vec<u8> {
    [
        id.to_vec(),
        u64_bytes(heartbeat),
        u64_bytes(0),
        u64_bytes(version),
    ]
    .concat()
}

pub(crate) fn digest(entries: &[Vec<u8>]) -> Vec<u8> {
    [u16_bytes(entries.len()), entries.concat()].concat()
}

pub(crate) fn node_delta(id: &[u8], from: u64) -> Vec<u8> {
    [vec![0], id.to_vec(), u64_bytes(0), u64_bytes(from)].concat()
}

/// Records of node `n`: keys, texts and versions. `has` lists what its state contains already.
pub(crate) fn signed(n: u8, has: &[(&str, u64)], values: &[(&str, &str, u64)]) -> Vec<u8> {
    signed_with(&identity(n), n, has, values)
}

/// Records that node `by` forges in the name of node `n`.
pub(crate) fn signed_by(
    by: u8,
    n: u8,
    has: &[(&str, u64)],
    values: &[(&str, &str, u64)],
) -> Vec<u8> {
    signed_with(&identity(by), n, has, values)
}

/// Records in the name of node `n`, signed with this identity's key.
pub(crate) fn signed_with(
    identity: &Identity,
    n: u8,
    has: &[(&str, u64)],
    values: &[(&str, &str, u64)],
) -> Vec<u8> {
    signed_by_key(&identity.signer(), n, has, values)
}

/// Records in the name of node `n`, signed with this key.
pub(crate) fn signed_by_key(
    signer: &Signer,
    n: u8,
    has: &[(&str, u64)],
    values: &[(&str, &str, u64)],
) -> Vec<u8> {
    let mut state: std::collections::BTreeMap<&str, u64> = has.iter().copied().collect();
    let mut bytes = Vec::new();
    for &(key, record, version) in values {
        state.insert(key, version);
        let versions = state
            .iter()
            .flat_map(|(key, version)| [key.as_bytes(), &[0], &version.to_le_bytes()[..]].concat());
        let sum = hash(&SHA256, &versions.collect::<Vec<u8>>()).as_ref()[..16].to_vec();
        let content = [
            b"tidings record 1\0".to_vec(),
            text(cluster().as_str()),
            id(n),
            text(key),
            u64_bytes(version),
            sum.clone(),
            hash(&SHA256, record.as_bytes()).as_ref().to_vec(),
        ];
        let signature = signer.sign(&content.concat()).unwrap();
        let scheme = signature.scheme.to_be_bytes().to_vec();
        let seal = BASE64.encode([vec![1], sum, scheme, signature.bytes].concat());
        bytes.extend(value(key, &format!("{record}.{seal}"), version));
    }
    bytes
}

/// The text under `cert` of node `n`.
pub(crate) fn certificate(n: u8) -> String {
    certificate_of(&identity(n))
}

/// The text under `cert` for this identity.
pub(crate) fn certificate_of(identity: &Identity) -> String {
    let signer = identity.signer();
    let chain = signer.chain().iter();
    BASE64.encode(chain.flat_map(|der| text(&der[..])).collect::<Vec<u8>>())
}

pub(crate) fn value(key: &str, value: &str, version: u64) -> Vec<u8> {
    [vec![1], text(key), text(value), u64_bytes(version), vec![0]].concat()
}

pub(crate) fn version(version: u64) -> Vec<u8> {
    [vec![2], u64_bytes(version)].concat()
}

pub(crate) fn block(kind: u8, bytes: &[u8]) -> Vec<u8> {
    [vec![kind], text(bytes)].concat()
}

/// Packs a delta into blocks, as chitchat does.
pub(crate) fn blocks(delta: &[u8]) -> Vec<u8> {
    let frame = |part: &[u8]| match zstd::bulk::compress(part, 0) {
        Ok(frame) if frame.len() < part.len() => block(1, &frame),
        _ => block(2, part),
    };
    let blocks: Vec<_> = delta.chunks(BLOCK_BYTES_MAX).map(frame).collect();
    [blocks.concat(), vec![0]].concat()
}

pub(crate) fn message(kind: u8, body: &[Vec<u8>]) -> Vec<u8> {
    [u16_bytes(45_139), vec![0, kind], body.concat()].concat()
}

pub(crate) fn syn(entries: &[Vec<u8>]) -> Vec<u8> {
    message(0, &[digest(entries), text(cluster().as_str())])
}

pub(crate) fn syn_ack(entries: &[Vec<u8>], delta: &[Vec<u8>]) -> Vec<u8> {
    message(1, &[digest(entries), blocks(&delta.concat())])
}

pub(crate) fn ack(delta: &[Vec<u8>]) -> Vec<u8> {
    message(2, &[blocks(&delta.concat())])
}
