use std::collections::BTreeSet;
use std::sync::Arc;

use crate::MemberId;
use crate::bucket::{Bucket, TopicMembers};
use crate::config::BUCKET_BYTES_MAX;
use crate::members::entry::{MemberEntry, TopicKey};
use crate::members::size::packed_bytes_max;

/// All buckets of one node, and which member is in which.
///
/// A topic has one bucket of its own. If it has many members, or that bucket is full, further members
/// go to the buckets that follow. So a bucket stays small, and a topic has no size limit of its own.
#[derive(Debug, Clone)]
pub(crate) struct Placement {
    buckets: Vec<Arc<Bucket>>,
    /// The hashes of topics with members outside their own bucket, each with such a bucket.
    overflow: BTreeSet<(u64, usize)>,
    /// The packed length of all buckets.
    packed_bytes: usize,
}

impl Placement {
    /// Creates empty buckets, at least one.
    pub(crate) fn new(buckets: usize) -> Self {
        let empty = Arc::default();
        Self {
            buckets: vec![empty; buckets.max(1)],
            overflow: BTreeSet::new(),
            packed_bytes: 0,
        }
    }

    pub(crate) fn buckets(&self) -> &[Arc<Bucket>] {
        &self.buckets
    }

    /// Returns the index of the bucket with this member, and its entry. A member that is moving may
    /// be in two buckets. The first one counts.
    pub(crate) fn find(&self, topic: &TopicKey, member: MemberId) -> Option<(usize, &MemberEntry)> {
        let (scope, pattern) = (&topic.scope, topic.pattern.as_str());
        let hash = Bucket::hash(scope, pattern);
        let overflow = self.overflow.range((hash, 0)..=(hash, usize::MAX));
        let home = Bucket::index(hash, self.buckets.len());
        let mut places = std::iter::once(home).chain(overflow.map(|(_, index)| *index));
        places.find_map(|place| Some((place, self.buckets[place].member(scope, pattern, member)?)))
    }

    /// Adds a member that is in no bucket, and returns its bucket: the `preferred` one if it has room.
    /// Returns `None` if no bucket has room, or all together would exceed `bytes_max`.
    pub(crate) fn add(
        &mut self,
        topic: &TopicKey,
        entry: MemberEntry,
        preferred: Option<usize>,
        bytes_max: usize,
    ) -> Option<usize> {
        let (scope, pattern) = (&topic.scope, &topic.pattern);
        let hash = Bucket::hash(scope, pattern.as_str());
        let places = || Bucket::places(hash, self.buckets.len());
        let has_room = |place: &usize| {
            let bucket = &self.buckets[*place];
            let bytes = bucket.packed_bytes_with(scope, pattern, &entry);
            bytes <= packed_bytes_max(BUCKET_BYTES_MAX)
                && self.packed_bytes - bucket.packed_bytes() + bytes <= bytes_max
        };
        let has_few = |place: &usize| {
            self.buckets[*place].members(scope, pattern.as_str()).len() < MEMBERS_TOGETHER_MAX
        };
        let candidates = preferred.into_iter().chain(places().filter(has_few));
        let index = candidates.chain(places()).find(has_room)?;
        self.change(index, |bucket| {
            Arc::make_mut(bucket).join(scope, pattern, entry);
        });
        if index != Bucket::index(hash, self.buckets.len()) {
            self.overflow.insert((hash, index));
        }
        Some(index)
    }

    /// Removes a member, and returns the bucket that had it.
    pub(crate) fn remove(&mut self, topic: &TopicKey, member: MemberId) -> Option<usize> {
        let (index, _) = self.find(topic, member)?;
        self.change(index, |bucket| {
            Arc::make_mut(bucket).leave(&topic.scope, &topic.pattern, member);
        });
        let hash = Bucket::hash(&topic.scope, topic.pattern.as_str());
        // Another topic may have the same hash.
        let mut staying = self.buckets[index].topics().iter();
        if self.overflow.contains(&(hash, index)) && !staying.any(|topic| topic.hash() == hash) {
            self.overflow.remove(&(hash, index));
        }
        Some(index)
    }

    /// Replaces the bucket at this index, which must exist. Returns the previous one.
    pub(crate) fn replace(&mut self, index: usize, bucket: Bucket) -> Arc<Bucket> {
        let buckets = self.buckets.len();
        let overflowing = |bucket: &Bucket| -> Vec<_> {
            let hashes = bucket.topics().iter().map(TopicMembers::hash);
            let hashes = hashes.filter(|&hash| Bucket::index(hash, buckets) != index);
            hashes.map(|hash| (hash, index)).collect()
        };
        for place in overflowing(&self.buckets[index]) {
            self.overflow.remove(&place);
        }
        self.overflow.extend(overflowing(&bucket));
        self.change(index, |slot| std::mem::replace(slot, Arc::new(bucket)))
    }

    fn change<T>(&mut self, index: usize, change: impl FnOnce(&mut Arc<Bucket>) -> T) -> T {
        let bucket = &mut self.buckets[index];
        let bytes = bucket.packed_bytes();
        let changed = change(bucket);
        self.packed_bytes = self.packed_bytes - bytes + bucket.packed_bytes();
        changed
    }
}

/// The members of a topic in one bucket before the next bucket is used. A greater number makes each
/// change cost more; a smaller one takes more space.
const MEMBERS_TOGETHER_MAX: usize = 256;
