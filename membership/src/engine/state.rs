use bytes::Bytes;
use chitchat::NodeState;
use tidings_identity::NodeRun;

use crate::wire::gossip_message::{ValueRef, write_update};
use crate::wire::keys::LEFT_KEY;
use crate::wire::signed_record::text;

/// Reads the keys and values that one incarnation of a node has written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct State<'a> {
    pub(crate) run: &'a NodeRun,
    pub(super) stored: &'a NodeState,
}

impl<'a> State<'a> {
    /// The version of its newest value.
    pub(crate) fn version(self) -> u64 {
        self.stored.max_version()
    }

    /// The approximate memory that its values take.
    pub(crate) fn bytes(self) -> usize {
        self.values().map(ValueRef::bytes).sum()
    }

    pub(crate) fn has_left(self) -> bool {
        self.text(LEFT_KEY) == Some("1")
    }

    /// Returns all values, sorted by key.
    pub(crate) fn values(self) -> impl Iterator<Item = ValueRef<'a>> {
        let values = self.stored.key_values_including_deleted();
        values.map(|(key, stored)| ValueRef {
            key,
            value: &stored.value,
            version: stored.version,
        })
    }

    /// Returns the values that were written after a version, sorted by key.
    pub(crate) fn values_after(self, version: u64) -> impl Iterator<Item = ValueRef<'a>> {
        self.values().filter(move |value| value.version > version)
    }

    /// Returns each key with its version.
    pub(crate) fn versions(self) -> impl Iterator<Item = (&'a str, u64)> {
        self.values().map(|value| (value.key, value.version))
    }

    pub(crate) fn version_of(self, key: &str) -> Option<u64> {
        Some(self.stored.get_versioned(key)?.version)
    }

    /// Returns the text of a key, without its seal.
    pub(crate) fn text(self, key: &str) -> Option<&'a str> {
        self.stored.get(key).map(text)
    }

    /// Encodes the values after a version as an update, unless they are too long for one.
    pub(crate) fn update(self, after: u64) -> Option<Bytes> {
        write_update(self.run, after, self.values_after(after).collect()).map(Bytes::from)
    }
}
