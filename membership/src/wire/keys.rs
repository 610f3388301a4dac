//! The keys of a node's gossip state.
//!
//! `cert` is the node's certificate, `pulse` has the anchors of its heartbeats and `buckets`
//! the number of its buckets. `b/<index>` is the
//! text of a bucket, `a/<index>` a page of agent names, and `t/<number>` the description of a topic;
//! the numbers are hexadecimal. `checkpoint` has the number of the last change in the buckets.
//! `clients` lists the client listeners, and `left` marks a node that
//! has left. No message deletes a key, because a deleted key can come back after a long partition. A node
//! drops keys only by [writing all others again](crate::gossip::compaction).
//!
//! To add a key, add it to [`KeyKind`]. `record_signer.rs` writes the first keys of a node,
//! and `gossip/publisher.rs` those that change. `peers/peer.rs` reads them. Older nodes reject
//! the whole message unless they parse the key as [`KeyKind::Other`] and accept its length.

use tidings_identity::Identity;

use crate::bucket::name_table::{PAGE_BYTES_MAX, PAGES_MAX};
use crate::config::{BUCKET_BYTES_MAX, BUCKETS_MAX};
use crate::names::client_listeners::CLIENT_LISTENERS_BYTES_MAX;
use crate::view::topic_records::{RECORD_BYTES_MAX, RECORDS_MAX};
use crate::wire::signed_record::SEAL_BYTES_MAX;

/// The kinds of keys in a node's gossip state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyKind {
    /// The text of a bucket.
    Bucket,
    /// A page of agent names.
    Names,
    /// The description of a topic.
    Record,
    /// The certificate that verifies all other values.
    Certificate,
    /// The node's client listeners.
    Clients,
    /// Any other key of this version.
    Plain,
    /// A key that another version may write.
    Other,
}

impl KeyKind {
    /// Returns the kind of a key, or `None` if no node writes such a key.
    pub(crate) fn parse(key: &str) -> Option<Self> {
        match key {
            CERTIFICATE_KEY => return Some(Self::Certificate),
            CLIENTS_KEY => return Some(Self::Clients),
            BUCKETS_KEY | LEFT_KEY | PULSE_KEY => return Some(Self::Plain),
            _ => {}
        }
        if let Some(index) = key.strip_prefix(BUCKET_PREFIX) {
            return is_index(index, BUCKETS_MAX).then_some(Self::Bucket);
        }
        if let Some(index) = key.strip_prefix(NAMES_PREFIX) {
            return is_index(index, PAGES_MAX).then_some(Self::Names);
        }
        if let Some(number) = key.strip_prefix(RECORD_PREFIX) {
            return is_index(number, RECORDS_MAX).then_some(Self::Record);
        }
        let plain = |c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'/');
        let is_one = (1..=OTHER_KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(plain);
        is_one.then_some(Self::Other)
    }

    /// The longest value, in bytes: the text and its signature.
    pub(crate) fn value_bytes_max(self) -> usize {
        let text = match self {
            Self::Bucket => BUCKET_BYTES_MAX,
            Self::Names => PAGE_BYTES_MAX,
            Self::Record => RECORD_BYTES_MAX,
            Self::Certificate => CERTIFICATE_BYTES_MAX,
            Self::Clients => CLIENT_LISTENERS_BYTES_MAX,
            Self::Plain => PLAIN_VALUE_BYTES_MAX,
            Self::Other => OTHER_VALUE_BYTES_MAX,
        };
        text + SEAL_BYTES_MAX
    }
}

/// Whether this is the canonical hexadecimal form of a number below `end`.
fn is_index(text: &str, end: usize) -> bool {
    let digit = |c| matches!(c, b'0'..=b'9' | b'a'..=b'f');
    let short = text.len() <= 1 || !text.starts_with('0');
    let number = usize::from_str_radix(text, 16).ok();
    short && text.bytes().all(digit) && number.is_some_and(|number| number < end)
}

/// Parses the index at the end of a key. Returns a number that no page, bucket or record has if it is invalid.
pub(crate) fn key_index(text: &str) -> usize {
    usize::from_str_radix(text, 16).unwrap_or(usize::MAX)
}

/// Whether this is the key of a bucket or of a page of names.
pub(crate) fn is_of_checkpoint(key: &str) -> bool {
    key.starts_with(BUCKET_PREFIX) || key.starts_with(NAMES_PREFIX)
}

pub(crate) fn bucket_key(index: usize) -> String {
    format!("{BUCKET_PREFIX}{index:x}")
}

pub(crate) fn names_key(page: usize) -> String {
    format!("{NAMES_PREFIX}{page:x}")
}

pub(crate) fn record_key(number: usize) -> String {
    format!("{RECORD_PREFIX}{number:x}")
}

/// The key of the certificate.
pub(crate) const CERTIFICATE_KEY: &str = "cert";
/// The key of the heartbeat anchors.
pub(crate) const PULSE_KEY: &str = "pulse";
/// The key of the number of buckets.
pub(crate) const BUCKETS_KEY: &str = "buckets";
/// The key of the client listeners.
pub(crate) const CLIENTS_KEY: &str = "clients";
/// The key that a node sets to `1` when it leaves.
pub(crate) const LEFT_KEY: &str = "left";
/// The key of the number of the last change in the buckets, or of an empty text while there is no
/// checkpoint. It counts as [`KeyKind::Other`].
pub(crate) const CHECKPOINT_KEY: &str = "checkpoint";
/// The key of the optional features that the node lacks, separated by spaces. It counts as [`KeyKind::Other`].
pub(crate) const LACKS_KEY: &str = "lacks";
pub(crate) const BUCKET_PREFIX: &str = "b/";
pub(crate) const RECORD_PREFIX: &str = "t/";
pub(crate) const NAMES_PREFIX: &str = "a/";

/// The number of unknown keys that a node may have.
pub(crate) const OTHER_KEYS_MAX: usize = 16;

/// The longest text of the certificate, which is in base64.
pub(crate) const CERTIFICATE_BYTES_MAX: usize = Identity::CHAIN_BYTES_MAX / 3 * 4;
const PLAIN_VALUE_BYTES_MAX: usize = 64;
const OTHER_KEY_BYTES_MAX: usize = 32;
const OTHER_VALUE_BYTES_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_that_nodes_write_is_known() {
        for index in 0..BUCKETS_MAX {
            assert_eq!(KeyKind::parse(&bucket_key(index)), Some(KeyKind::Bucket));
        }
        for page in 0..PAGES_MAX {
            assert_eq!(KeyKind::parse(&names_key(page)), Some(KeyKind::Names));
        }
        for number in 0..RECORDS_MAX {
            assert_eq!(KeyKind::parse(&record_key(number)), Some(KeyKind::Record));
        }
        assert_eq!(KeyKind::parse("buckets"), Some(KeyKind::Plain));
        assert_eq!(KeyKind::parse("left"), Some(KeyKind::Plain));
        assert_eq!(KeyKind::parse("pulse"), Some(KeyKind::Plain));
        assert_eq!(KeyKind::parse("delegates"), Some(KeyKind::Other));
        assert_eq!(KeyKind::parse("cert"), Some(KeyKind::Certificate));
        assert_eq!(KeyKind::parse("clients"), Some(KeyKind::Clients));
        assert_eq!(KeyKind::parse("schema"), Some(KeyKind::Other));
    }

    #[test]
    fn unknown_keys_are_refused() {
        let long = "x".repeat(OTHER_KEY_BYTES_MAX + 1);
        for key in [
            "", "b/", "b/400", "b/00", "b/A", "b/+1", "b/é", "a/", "a/200", "a/07", "t/", "t/100",
            "t/00", "t/A", "B", "a b", &long,
        ] {
            assert_eq!(KeyKind::parse(key), None, "{key}");
        }
    }
}
