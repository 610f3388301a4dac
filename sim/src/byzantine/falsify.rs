//! Changes true gossip into lies.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use rand::RngExt;
use rand::seq::{IndexedMutRandom, IteratorRandom};
use rand_chacha::ChaCha8Rng;

use super::gossip_codec::{NodeRun, Record};

/// Turns an incarnation into one that does not exist.
pub(super) fn vary(run: &mut NodeRun, random: &mut ChaCha8Rng) {
    match random.random_range(0..4) {
        0 => run.incarnation += random.random_range(1..1_000_000),
        1 => run.incarnation -= run.incarnation.min(random.random_range(1..1_000)),
        2 => run.addr.set_port(random.random_range(1..=u16::MAX)),
        _ => run.name = format!("nobody{}", random.random_range(0..100)),
    }
}

/// Removes some records, or all of them. The newest one goes only with all others.
pub(super) fn omit(records: &mut Vec<Record>, random: &mut ChaCha8Rng) {
    if random.random_bool(0.1) {
        return records.clear();
    }
    let Some(last) = records.pop() else { return };
    let kept = random.random_range(0.0..1.0);
    records.retain(|_| random.random_bool(kept));
    records.push(last);
}

pub(super) fn shuffle(records: &mut [Record], random: &mut ChaCha8Rng) {
    let both: Vec<usize> = (0..records.len()).sample(random, 2);
    let [a, b] = both[..] else { return };
    records.swap(a, b);
    let (low, high) = records.split_at_mut(a.max(b));
    let (one, other) = (&mut low[a.min(b)], &mut high[0]);
    match random.random_range(0..4) {
        0 => std::mem::swap(&mut one.version, &mut other.version),
        1 => std::mem::swap(&mut one.key, &mut other.key),
        2 => {
            std::mem::swap(&mut one.key, &mut other.key);
            std::mem::swap(&mut one.version, &mut other.version);
        }
        _ => {}
    }
}

pub(super) fn alter(records: &mut [Record], random: &mut ChaCha8Rng) {
    let Some(record) = records.choose_mut(random) else {
        return;
    };
    match random.random_range(0..3) {
        0 => record.version += 1,
        1 => record.key = "left".to_owned(),
        _ => {
            let at = random.random_range(0..=record.value.len());
            if record.value.is_char_boundary(at) {
                record
                    .value
                    .insert(at, ['A', '0', '='][random.random_range(0..3)]);
            }
        }
    }
}

/// Returns the text of a value, without its signature.
pub(super) fn text_of(value: &str) -> &str {
    value.rsplit_once('.').map_or(value, |(text, _)| text)
}

/// Returns a forged value with this text. Its checksum is right for the
/// state with the new record, but its signature is that of another value.
pub(super) fn forge(
    text: &str,
    sealed: &str,
    state: &BTreeMap<String, Record>,
    key: &str,
    version: u64,
) -> String {
    let mut versions: BTreeMap<&str, u64> = state
        .values()
        .map(|record| (record.key.as_str(), record.version))
        .collect();
    versions.insert(key, version);
    let summed: Vec<u8> = versions
        .iter()
        .flat_map(|(key, version)| [key.as_bytes(), &[0], &version.to_le_bytes()].concat())
        .collect();
    let seal = sealed.rsplit_once('.').map_or("", |(_, seal)| seal);
    let mut seal = BASE64.decode(seal).unwrap_or_default();
    if let Some(sum) = seal.get_mut(1..17) {
        sum.copy_from_slice(&digest(&SHA256, &summed).as_ref()[..16]);
    }
    format!("{text}.{}", BASE64.encode(seal))
}
