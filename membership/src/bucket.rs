//! The buckets of a [checkpoint](crate::checkpoint), and their text in gossip.
//!
//! A bucket holds the members of some topics. Its text is short: member ids share a base, and
//! numbers stand for agent names. Buckets are plain data. They never send or sign anything, and
//! do not know which buckets have been published.

pub(crate) mod id_codec;
pub(crate) mod name_table;
pub(crate) mod packed;

use std::sync::Arc;

use crate::bucket::id_codec::{IdBase, IdCodec};
use crate::members::entry::MemberEntry;
use crate::members::size::{FULL_ID_BYTES, NUMBER_BYTES, topic_bytes, varint_bytes};
use crate::{MemberId, Pattern, Scope};

/// A part of one node's memberships: those of some of its topics.
///
/// Gossip sends a bucket as a whole, so the bucket is the unit of change, transfer and comparison.
/// It always knows its packed size, so a member that does not fit goes to another bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bucket {
    /// The id base that most member ids share. The first UUIDv7 in the bucket sets it, and it stays
    /// until the bucket is empty.
    id_base: Option<IdBase>,
    /// Sorted by scope and pattern. Each topic has at least one member.
    topics: Vec<TopicMembers>,
    /// The packed length of the id base and all topics, in bytes.
    packed_bytes: usize,
}

/// The members of one topic in one bucket of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicMembers {
    pub(crate) scope: Scope,
    pub(crate) pattern: Pattern,
    /// Sorted by id, without duplicates, never empty.
    pub(crate) members: Arc<Vec<MemberEntry>>,
}

impl Bucket {
    /// Returns the hash that decides the bucket of a topic. Part of the protocol: 64-bit FNV-1a of
    /// the scope, a zero byte and the pattern.
    pub(crate) fn hash(scope: &Scope, pattern: &str) -> u64 {
        let bytes = scope.as_str().bytes().chain([0]).chain(pattern.bytes());
        fnv1a(bytes)
    }

    /// Returns the index of a topic's own bucket. Some of its members may
    /// be in the buckets that follow.
    pub(crate) fn index(hash: u64, buckets: usize) -> usize {
        (hash % buckets as u64) as usize
    }

    /// Returns the buckets that a topic may use: its own and those that follow.
    pub(crate) fn places(hash: u64, buckets: usize) -> impl Iterator<Item = usize> {
        let home = Self::index(hash, buckets);
        (0..buckets.min(PLACES_MAX)).map(move |further| (home + further) % buckets)
    }

    /// Whether a topic with this hash may use the bucket at this index.
    pub(crate) fn is_place(hash: u64, index: usize, buckets: usize) -> bool {
        (index + buckets - Self::index(hash, buckets)) % buckets < PLACES_MAX
    }

    /// Creates a bucket of topics that are sorted and have members.
    pub(crate) fn from_sorted(id_base: Option<IdBase>, topics: Vec<TopicMembers>) -> Self {
        if topics.is_empty() {
            return Self::default();
        }
        let bytes = topics.iter().map(|topic| topic.packed_bytes(id_base));
        let packed_bytes = id_base_bytes(id_base) + bytes.sum::<usize>();
        Self {
            id_base,
            topics,
            packed_bytes,
        }
    }

    pub(crate) fn id_base(&self) -> Option<IdBase> {
        self.id_base
    }

    /// All topics, sorted by scope and pattern.
    pub(crate) fn topics(&self) -> &[TopicMembers] {
        &self.topics
    }

    /// The members of exactly this topic or pattern.
    pub(crate) fn members(&self, scope: &Scope, pattern: &str) -> &[MemberEntry] {
        match self.find(scope, pattern) {
            Ok(at) => &self.topics[at].members,
            Err(_) => &[],
        }
    }

    pub(crate) fn member(
        &self,
        scope: &Scope,
        pattern: &str,
        member: MemberId,
    ) -> Option<&MemberEntry> {
        find(self.members(scope, pattern), member)
    }

    /// The packed length, in bytes.
    pub(crate) fn packed_bytes(&self) -> usize {
        self.packed_bytes
    }

    /// The packed length with one more membership, which must not be in the bucket yet.
    pub(crate) fn packed_bytes_with(
        &self,
        scope: &Scope,
        pattern: &Pattern,
        entry: &MemberEntry,
    ) -> usize {
        let id_base = self.id_base.or_else(|| IdBase::of(entry.member));
        let members = self.members(scope, pattern.as_str());
        let topics_bytes = match self.topics.is_empty() {
            true => 0,
            false => self.packed_bytes - id_base_bytes(self.id_base),
        };
        let added = added_bytes(id_base, scope, pattern, members, entry);
        id_base_bytes(id_base) + topics_bytes + added
    }

    /// Adds a membership, which must not be in the bucket yet.
    pub(crate) fn join(&mut self, scope: &Scope, pattern: &Pattern, entry: MemberEntry) {
        self.packed_bytes = self.packed_bytes_with(scope, pattern, &entry);
        self.id_base = self.id_base.or_else(|| IdBase::of(entry.member));
        match self.find(scope, pattern.as_str()) {
            Ok(at) => {
                let topic = &mut self.topics[at];
                let (Ok(place) | Err(place)) = topic.find(entry.member);
                Arc::make_mut(&mut topic.members).insert(place, entry);
            }
            Err(at) => {
                let topic = TopicMembers {
                    scope: scope.clone(),
                    pattern: pattern.clone(),
                    members: Arc::new(vec![entry]),
                };
                self.topics.insert(at, topic);
            }
        }
    }

    /// Removes a membership and returns it.
    pub(crate) fn leave(
        &mut self,
        scope: &Scope,
        pattern: &Pattern,
        member: MemberId,
    ) -> Option<MemberEntry> {
        let at = self.find(scope, pattern.as_str()).ok()?;
        let topic = &mut self.topics[at];
        let place = topic.find(member).ok()?;
        let members = Arc::make_mut(&mut topic.members);
        let entry = members.remove(place);
        self.packed_bytes -= added_bytes(self.id_base, scope, pattern, members, &entry);
        if members.is_empty() {
            self.topics.remove(at);
        }
        if self.topics.is_empty() {
            *self = Self::default();
        }
        Some(entry)
    }

    fn find(&self, scope: &Scope, pattern: &str) -> Result<usize, usize> {
        self.topics
            .binary_search_by(|topic| topic.key().cmp(&(scope.as_str(), pattern)))
    }
}

impl TopicMembers {
    /// The sort key of topics.
    pub(crate) fn key(&self) -> (&str, &str) {
        (self.scope.as_str(), self.pattern.as_str())
    }

    pub(crate) fn hash(&self) -> u64 {
        Bucket::hash(&self.scope, self.pattern.as_str())
    }

    fn find(&self, member: MemberId) -> Result<usize, usize> {
        self.members.binary_search_by_key(&member, |m| m.member)
    }

    fn packed_bytes(&self, id_base: Option<IdBase>) -> usize {
        let mut codec = IdCodec::new(id_base);
        let members = self.members.iter().map(|m| m.packed_bytes(&mut codec));
        members.sum::<usize>() + topic_bytes(&self.scope, &self.pattern, self.members.len())
    }
}

impl MemberEntry {
    /// The packed length of a member that the codec encodes next.
    fn packed_bytes(&self, codec: &mut IdCodec) -> usize {
        let id = match codec.encode(self.member) {
            Some((later_ms, number)) => varint_bytes(later_ms << 1) + varint_bytes(number.into()),
            None => FULL_ID_BYTES,
        };
        id + NUMBER_BYTES + self.profile.packed_bytes()
    }
}

pub(crate) fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Finds a member in a list that is sorted by id.
pub(crate) fn find(members: &[MemberEntry], member: MemberId) -> Option<&MemberEntry> {
    let at = members.binary_search_by_key(&member, |m| m.member).ok()?;
    members.get(at)
}

/// The packed length that one more member adds to a topic. The member that follows it changes its
/// length, too, because ids are encoded as differences.
fn added_bytes(
    id_base: Option<IdBase>,
    scope: &Scope,
    pattern: &Pattern,
    others: &[MemberEntry],
    entry: &MemberEntry,
) -> usize {
    let (before, after) = others.split_at(others.partition_point(|m| m.member < entry.member));
    let start = IdCodec::new(id_base);
    let is_relative = |m: &&MemberEntry| start.is_relative(m.member);
    let mut without = start;
    if let Some(last) = before.iter().rev().find(is_relative) {
        without.encode(last.member);
    }
    let mut with = without;
    let of_topic = |count| topic_bytes(scope, pattern, count);
    let bytes = entry.packed_bytes(&mut with) + of_topic(others.len() + 1) - of_topic(others.len());
    match after.iter().find(is_relative) {
        Some(next) => bytes + next.packed_bytes(&mut with) - next.packed_bytes(&mut without),
        None => bytes,
    }
}

/// The packed length of the id base.
fn id_base_bytes(id_base: Option<IdBase>) -> usize {
    1 + id_base.map_or(0, |id_base| {
        varint_bytes(id_base.random) + varint_bytes(id_base.unix_ms)
    })
}

/// The number of buckets that a topic may use. Together they hold more than a node may have in all
/// its buckets. So a topic never runs out of buckets while the node has room.
const PLACES_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Profile;

    fn id(n: u8) -> MemberId {
        MemberId::from_bytes([n; 16])
    }

    fn join(bucket: &mut Bucket, pattern: &str, n: u8) {
        let entry = MemberEntry::new(id(n), Profile::default());
        let pattern = Pattern::parse(pattern).unwrap();
        bucket.join(&Scope::default(), &pattern, entry);
    }

    fn leave(bucket: &mut Bucket, pattern: &str, n: u8) -> bool {
        let pattern = Pattern::parse(pattern).unwrap();
        bucket.leave(&Scope::default(), &pattern, id(n)).is_some()
    }

    #[test]
    fn a_topic_exists_only_while_it_has_members() {
        let mut bucket = Bucket::default();
        join(&mut bucket, "a", 2);
        join(&mut bucket, "a", 1);
        let members = bucket.members(&Scope::default(), "a");
        assert_eq!(
            members.iter().map(|m| m.member).collect::<Vec<_>>(),
            [id(1), id(2)]
        );
        assert!(leave(&mut bucket, "a", 1));
        assert!(!leave(&mut bucket, "a", 1));
        assert!(leave(&mut bucket, "a", 2));
        assert_eq!(bucket, Bucket::default());
    }

    #[test]
    fn the_bucket_of_a_topic_is_part_of_the_protocol() {
        let index = |topic| Bucket::index(Bucket::hash(&Scope::default(), topic), 64);
        assert_eq!(index("kb.updates"), 63);
        assert_eq!(index("resource:weather:sf"), 7);
    }

    #[test]
    fn topic_may_use_its_own_bucket_and_the_following_ones() {
        for buckets in [1, 5, 128, 1_024] {
            for hash in [0, 900, 1_023, u64::MAX] {
                let places: Vec<_> = Bucket::places(hash, buckets).collect();
                assert_eq!(places.len(), buckets.min(PLACES_MAX));
                assert_eq!(places[0], Bucket::index(hash, buckets));
                for index in 0..buckets {
                    let is_place = Bucket::is_place(hash, index, buckets);
                    assert_eq!(is_place, places.contains(&index));
                }
            }
        }
    }
}
