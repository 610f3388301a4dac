//! Turns the buckets in a peer's gossip state into its members.

use std::sync::Arc;

use crate::bucket::name_table::{NameTable, PageError};
use crate::bucket::packed::{UnpackError, unpack};
use crate::bucket::{Bucket, find};
use crate::checkpoint::placement::Placement;
use crate::config::BUCKET_BYTES_MAX;
use crate::members::Members;
use crate::members::entry::{Change, TopicKey};
use crate::wire::keys::{BUCKET_PREFIX, NAMES_PREFIX, key_index};

/// The buckets of one peer, as far as they were read.
#[derive(Debug)]
pub(crate) struct CheckpointReader {
    pub(crate) members: Members,
    /// The version of the peer's state up to which its buckets were read.
    pub(crate) version: u64,
    placement: Placement,
    /// The names behind the numbers in the buckets.
    names: NameTable,
}

/// A bucket or a page of names was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    #[error("bucket {0:?} does not exist")]
    Index(String),
    #[error("cannot read bucket {0:x}")]
    Bucket(usize, #[source] UnpackError),
    #[error("cannot read page {0:?} of agent names")]
    Names(String, #[source] PageError),
}

impl CheckpointReader {
    pub(crate) fn new(buckets: usize) -> Self {
        Self {
            members: Members::default(),
            version: 0,
            placement: Placement::new(buckets),
            names: NameTable::default(),
        }
    }

    /// Reads a page of names or a bucket. A bucket needs its names first. An error changes nothing.
    pub(crate) fn apply(&mut self, key: &str, text: &str) -> Result<(), CheckpointError> {
        if let Some(page) = key.strip_prefix(NAMES_PREFIX) {
            let names = self.names.set_page(key_index(page), text);
            return names.map_err(|error| CheckpointError::Names(page.into(), error));
        }
        let buckets = self.placement.buckets().len();
        let index = key.strip_prefix(BUCKET_PREFIX).map(key_index);
        let index = index.filter(|index| *index < buckets);
        let index = index.ok_or_else(|| CheckpointError::Index(key.into()))?;
        let bucket = unpack(text, BUCKET_BYTES_MAX, index, buckets, &self.names);
        let bucket = bucket.map_err(|error| CheckpointError::Bucket(index, error))?;
        let old = self.placement.replace(index, bucket);
        let new = Arc::clone(&self.placement.buckets()[index]);
        self.follow(&old, &new);
        self.follow(&new, &old);
        Ok(())
    }

    /// Updates the members that one version of a bucket has, and that the other lacks or has differently.
    fn follow(&mut self, one: &Bucket, other: &Bucket) {
        for topic in one.topics() {
            let others = other.members(&topic.scope, topic.pattern.as_str());
            let differing = topic.members.iter();
            for entry in differing.filter(|entry| find(others, entry.member) != Some(entry)) {
                let topic = TopicKey::new(&topic.scope, &topic.pattern);
                // The member may be in other buckets as well.
                let present = self.placement.find(&topic, entry.member);
                self.members.apply(Change {
                    profile: present.map(|(_, entry)| entry.profile.clone()),
                    member: entry.member,
                    topic,
                });
            }
        }
    }
}
