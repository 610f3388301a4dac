use std::collections::BTreeSet;
use std::sync::Arc;

use rpds::RedBlackTreeSetSync;
use tidings_identity::NodeRun;
use tokio::time::Instant;

use crate::bucket::agent_name_counts::AgentNameCounts;
use crate::bucket::buckets::Buckets;
use crate::bucket::packed::{bucket_text_bytes, packed_bytes_max};
use crate::bucket::{Bucket, MemberEntry, TopicMembers, find};
use crate::config::BUCKET_BYTES_MAX;
use crate::error::{JoinError, UpdateError};
use crate::names::client_listeners::ClientListeners;
use crate::view::topic_records::TopicRecords;
use crate::{MemberId, Metadata, Pattern, Scope, Topic};

/// One node in a view: its incarnation and its members.
///
/// A topic has one bucket of its own. If it has many members, or that bucket is full, further
/// members go to the buckets that follow. A member stays in its bucket unless new metadata does
/// not fit there. So a change in a large topic costs no more than in a small one, and a topic
/// has no size limit of its own.
///
/// A clone shares everything with the original until one of them changes.
#[derive(Debug, Clone)]
pub(crate) struct NodeView {
    pub(crate) run: NodeRun,
    /// The version of the gossip state that this shows completely. 0 for this node itself.
    pub(crate) version: u64,
    /// When this version was first shown. `None` for this node itself.
    pub(crate) shown_since: Option<Instant>,
    buckets: Buckets,
    /// The buckets that contain patterns with wildcards. A search for the members
    /// of a topic reads only these.
    with_wildcards: RedBlackTreeSetSync<usize>,
    /// The hashes of topics with members outside their own bucket, each with such a bucket. These
    /// topics have many members, or their own bucket is full.
    overflow: RedBlackTreeSetSync<(u64, usize)>,
    /// The agent names in use. Maintained only for this node itself.
    agent_names: AgentNameCounts,
    /// The packed length of all buckets.
    packed_bytes: usize,
    /// The number of members in all buckets.
    members_count: usize,
    /// The topics that this node describes.
    pub(crate) records: Arc<TopicRecords>,
    /// The client listeners of this node.
    pub(crate) door: Arc<ClientListeners>,
}

impl NodeView {
    /// Creates a node without members. It has at least one bucket.
    pub(crate) fn new(run: NodeRun, buckets: usize) -> Self {
        Self {
            run,
            version: 0,
            shown_since: None,
            buckets: Buckets::new(buckets.max(1)),
            with_wildcards: RedBlackTreeSetSync::new_sync(),
            overflow: RedBlackTreeSetSync::new_sync(),
            agent_names: AgentNameCounts::default(),
            packed_bytes: 0,
            members_count: 0,
            records: Arc::default(),
            door: Arc::default(),
        }
    }

    pub(crate) fn buckets(&self) -> &Buckets {
        &self.buckets
    }

    /// The number of members of all topics.
    pub(crate) fn members_count(&self) -> usize {
        self.members_count
    }

    /// Returns all topics in no order. A topic in several buckets comes once for
    /// each, with different members.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &TopicMembers> {
        self.buckets.iter().flat_map(|bucket| bucket.topics())
    }

    /// Returns each topic once, in no order, with some of its members.
    pub(crate) fn distinct_topics(&self) -> impl Iterator<Item = &TopicMembers> {
        let buckets = self.buckets.iter().enumerate();
        buckets.flat_map(move |(index, bucket)| {
            let is_first = move |topic: &&TopicMembers| {
                let (scope, pattern) = (&topic.scope, topic.pattern.as_str());
                let has = |place: &usize| !self.bucket(*place).members(scope, pattern).is_empty();
                self.places(scope, pattern).find(has) == Some(index)
            };
            bucket.topics().iter().filter(is_first)
        })
    }

    /// Returns the members of exactly this topic or pattern, each once.
    pub(crate) fn members(&self, scope: &Scope, pattern: &str) -> Vec<&MemberEntry> {
        let parts = self.places(scope, pattern);
        let mut parts = parts.map(|index| self.bucket(index).members(scope, pattern));
        let mut members: Vec<_> = parts.next().into_iter().flatten().collect();
        let in_home = members.len();
        members.extend(parts.flatten());
        if members.len() > in_home {
            // A member that is moving may be in two buckets. The first one counts.
            members.sort_by_key(|m| m.member);
            members.dedup_by_key(|m| m.member);
        }
        members
    }

    /// Returns the members that a broadcast on a topic reaches. For a pattern with wildcards,
    /// returns the members of exactly that pattern.
    pub(crate) fn audience(&self, scope: &Scope, pattern: &Pattern) -> Vec<&MemberEntry> {
        let mut audience = self.members(scope, pattern.as_str());
        if let Ok(topic) = Topic::try_from(pattern) {
            let matching = self.matching(scope, &topic).into_iter();
            audience.extend(matching.flat_map(|pattern| self.members(scope, pattern)));
        }
        audience
    }

    /// Returns one member of the [`audience`](Self::audience) of a topic.
    pub(crate) fn in_audience(
        &self,
        scope: &Scope,
        topic: &Topic,
        member: MemberId,
    ) -> Option<&MemberEntry> {
        let exact = self.member(scope, topic.as_str(), member);
        exact.or_else(|| {
            let mut matching = self.matching(scope, topic).into_iter();
            matching.find_map(|pattern| self.member(scope, pattern, member))
        })
    }

    /// Returns the patterns with wildcards that match a topic. One
    /// pattern may be in several buckets.
    fn matching(&self, scope: &Scope, topic: &Topic) -> BTreeSet<&str> {
        let wildcards = self.with_wildcards.iter();
        let wildcards = wildcards.flat_map(|&index| self.bucket(index).wildcards_in(scope));
        let matching = wildcards.filter(|(_, pattern)| pattern.matches(topic));
        matching.map(|(_, pattern)| pattern.as_str()).collect()
    }

    /// Returns one of the [`members`](Self::members) of exactly this topic or pattern.
    pub(crate) fn member(
        &self,
        scope: &Scope,
        pattern: &str,
        member: MemberId,
    ) -> Option<&MemberEntry> {
        let found = self.find(scope, pattern, member);
        found.map(|(_, entry)| entry)
    }

    /// Returns the buckets that now contain the members which have left the
    /// bucket at `index` since `before`.
    pub(crate) fn moved_from(&self, index: usize, before: &Bucket) -> BTreeSet<usize> {
        let topics = before.topics().iter();
        let moved = topics.flat_map(|topic| {
            let (scope, pattern) = (&topic.scope, topic.pattern.as_str());
            let staying = self.bucket(index).members(scope, pattern);
            let gone = topic.members.iter();
            let gone = gone.filter(move |m| find(staying, m.member).is_none());
            gone.filter_map(move |m| self.place_of(scope, pattern, m.member))
        });
        moved.collect()
    }

    /// Returns the index of the bucket that contains this member of a topic.
    pub(crate) fn place_of(&self, scope: &Scope, pattern: &str, member: MemberId) -> Option<usize> {
        self.find(scope, pattern, member).map(|(place, _)| place)
    }

    fn find(
        &self,
        scope: &Scope,
        pattern: &str,
        member: MemberId,
    ) -> Option<(usize, &MemberEntry)> {
        let mut places = self.places(scope, pattern);
        places.find_map(|place| Some((place, self.bucket(place).member(scope, pattern, member)?)))
    }

    /// Adds a membership. Refuses it if the gossip text of all memberships would exceed `bytes_max`,
    /// or would leave less than `held`, the bytes that its holder would then have.
    pub(crate) fn join(
        &mut self,
        scope: &Scope,
        pattern: &Pattern,
        entry: MemberEntry,
        bytes_max: usize,
        held: usize,
    ) -> Result<(), JoinError> {
        let known = self.place_of(scope, pattern.as_str(), entry.member);
        if known.is_some() {
            return Err(JoinError::AlreadyMember);
        }
        let index = self.place_for(scope, pattern, &entry);
        let index = index.map_err(|buckets| JoinError::BucketsFull {
            buckets,
            bytes_max: BUCKET_BYTES_MAX,
        })?;
        let bucket = self.bucket(index);
        let more = bucket.packed_bytes_with(scope, pattern, &entry) - bucket.packed_bytes()
            + self.agent_names.added_bytes(entry.profile.agent.as_ref());
        let bytes = self.bytes() + more;
        match packed_bytes_max(bytes_max).checked_sub(bytes) {
            None => Err(JoinError::Full {
                bytes: bucket_text_bytes(bytes),
                bytes_max,
            }),
            Some(left) if left < held => Err(JoinError::Crowded { bytes: held, left }),
            Some(_) => {
                self.put(index, scope, pattern, entry);
                Ok(())
            }
        }
    }

    /// The packed length of all memberships and agent names.
    fn bytes(&self) -> usize {
        self.packed_bytes + self.agent_names.bytes()
    }

    /// Adds a membership to the bucket at this index. It must not exist yet.
    fn put(&mut self, index: usize, scope: &Scope, pattern: &Pattern, entry: MemberEntry) {
        self.members_count += 1;
        self.agent_names.join(entry.profile.agent.as_ref());
        self.change(index, |bucket| {
            Arc::make_mut(bucket).join(scope, pattern, entry);
        });
        let hash = Bucket::hash(scope, pattern.as_str());
        let is_home = index == Bucket::index(hash, self.buckets.len());
        if !is_home && !self.overflow.contains(&(hash, index)) {
            self.overflow.insert_mut((hash, index));
        }
    }

    /// Replaces the metadata of these members of a topic, for all or none. If it is
    /// longer, the same limits as in [`join`](Self::join) apply. `held` is what the
    /// holder has before the change.
    ///
    /// Returns the growth in bytes, or `None` if nothing has changed.
    pub(crate) fn update(
        &mut self,
        scope: &Scope,
        pattern: &Pattern,
        members: &[MemberId],
        metadata: &Metadata,
        bytes_max: usize,
        held: usize,
    ) -> Result<Option<isize>, UpdateError> {
        let (mut next, mut grown) = (self.clone(), None);
        for &member in members {
            if let Some(more) = next.update_one(scope, pattern, member, metadata)? {
                grown = Some(grown.unwrap_or(0) + more);
            }
        }
        if let Some(more @ 1..) = grown {
            let bytes = next.bytes();
            match packed_bytes_max(bytes_max).checked_sub(bytes) {
                None => {
                    return Err(UpdateError::Full {
                        bytes: bucket_text_bytes(bytes),
                        bytes_max,
                    });
                }
                Some(left) if left < held.saturating_add_signed(more) => {
                    return Err(UpdateError::Crowded { left });
                }
                Some(_) => {}
            }
        }
        if grown.is_some() {
            *self = next;
        }
        Ok(grown)
    }

    /// Replaces the metadata of one member. Moves the member if it no longer fits into its bucket.
    /// Returns the growth in bytes, or `None` if nothing has changed.
    fn update_one(
        &mut self,
        scope: &Scope,
        pattern: &Pattern,
        member: MemberId,
        metadata: &Metadata,
    ) -> Result<Option<isize>, UpdateError> {
        let found = self.find(scope, pattern.as_str(), member);
        let (place, old) = found.ok_or(UpdateError::NotAMember)?;
        if old.profile.metadata == *metadata {
            return Ok(None);
        }
        let mut entry = old.clone();
        entry.profile.metadata = metadata.clone();
        let (before, after) = (old.profile.packed_bytes(), entry.profile.packed_bytes());
        let bytes = self.bucket(place).packed_bytes() + after - before;
        if bytes <= packed_bytes_max(BUCKET_BYTES_MAX) {
            self.change(place, |bucket| {
                Arc::make_mut(bucket).update(scope, pattern, member, metadata);
            });
        } else {
            self.leave(scope, pattern, member);
            let place = self.place_for(scope, pattern, &entry);
            let place = place.map_err(|buckets| UpdateError::BucketsFull {
                buckets,
                bytes_max: BUCKET_BYTES_MAX,
            })?;
            self.put(place, scope, pattern, entry);
        }
        Ok(Some(after.cast_signed() - before.cast_signed()))
    }

    /// Removes a membership. Returns whether it existed.
    pub(crate) fn leave(&mut self, scope: &Scope, pattern: &Pattern, member: MemberId) -> bool {
        let Some(index) = self.place_of(scope, pattern.as_str(), member) else {
            return false;
        };
        let left = self.change(index, |bucket| {
            Arc::make_mut(bucket).leave(scope, pattern, member)
        });
        self.forget(index, left.as_slice(), [(scope, pattern)]);
        true
    }

    /// Removes memberships from the bucket at this index. Returns whether any existed.
    pub(crate) fn leave_all(
        &mut self,
        index: usize,
        memberships: &[(Scope, Pattern, MemberId)],
    ) -> bool {
        let left = self.change(index, |bucket| Arc::make_mut(bucket).leave_all(memberships));
        let mut topics: Vec<_> = memberships.iter().map(|(s, p, _)| (s, p)).collect();
        topics.sort_unstable();
        topics.dedup();
        self.forget(index, &left, topics);
        !left.is_empty()
    }

    /// Updates what derives from the bucket at this index, after members of these topics have left.
    fn forget<'a>(
        &mut self,
        index: usize,
        left: &[MemberEntry],
        topics: impl IntoIterator<Item = (&'a Scope, &'a Pattern)>,
    ) {
        self.members_count -= left.len();
        for entry in left {
            self.agent_names.leave(entry.profile.agent.as_ref());
        }
        for (scope, pattern) in topics {
            let place = (Bucket::hash(scope, pattern.as_str()), index);
            if self.overflow.contains(&place) {
                // Another topic may have the same hash.
                let mut staying = self.bucket(index).topics().iter();
                if !staying.any(|topic| topic.hash() == place.0) {
                    self.overflow.remove_mut(&place);
                }
            }
        }
    }

    /// Replaces the bucket at this index, which must exist.
    pub(crate) fn replace(&mut self, index: usize, bucket: Bucket) {
        let (buckets, members) = (self.buckets.len(), bucket.members_count());
        let overflowing = |bucket: &Bucket| -> Vec<u64> {
            let hashes = bucket.topics().iter().map(TopicMembers::hash);
            let hashes = hashes.filter(|&hash| Bucket::index(hash, buckets) != index);
            hashes.collect()
        };
        let after = overflowing(&bucket);
        let before = self.change(index, |slot| std::mem::replace(slot, Arc::new(bucket)));
        self.members_count = self.members_count - before.members_count() + members;
        for hash in overflowing(&before) {
            self.overflow.remove_mut(&(hash, index));
        }
        for hash in after {
            self.overflow.insert_mut((hash, index));
        }
    }

    /// Returns the buckets that may contain this topic, its own first.
    fn places(&self, scope: &Scope, pattern: &str) -> impl Iterator<Item = usize> {
        let hash = Bucket::hash(scope, pattern);
        let home = Bucket::index(hash, self.buckets.len());
        let overflow = self.overflow.range((hash, 0)..=(hash, usize::MAX));
        std::iter::once(home).chain(overflow.map(|(_, index)| *index))
    }

    /// Returns the bucket for a new membership: the first with room and few members of this topic,
    /// or else the first with room. If there is none, returns the number of buckets it may use.
    fn place_for(
        &self,
        scope: &Scope,
        pattern: &Pattern,
        entry: &MemberEntry,
    ) -> Result<usize, usize> {
        let hash = Bucket::hash(scope, pattern.as_str());
        let places = || Bucket::places(hash, self.buckets.len());
        let has_room = |place: &usize| {
            let bytes = self.bucket(*place).packed_bytes_with(scope, pattern, entry);
            bytes <= packed_bytes_max(BUCKET_BYTES_MAX)
        };
        let has_few = |place: &usize| {
            let members = self.bucket(*place).members(scope, pattern.as_str());
            members.len() < MEMBERS_TOGETHER_MAX
        };
        let mut preferred = places().filter(has_few).chain(places());
        preferred.find(has_room).ok_or_else(|| places().count())
    }

    fn bucket(&self, index: usize) -> &Arc<Bucket> {
        self.buckets.get(index)
    }

    /// Changes a bucket, and keeps the bytes and wildcards up to date.
    fn change<T>(&mut self, index: usize, change: impl FnOnce(&mut Arc<Bucket>) -> T) -> T {
        let bucket = self.buckets.get_mut(index);
        let bytes = bucket.packed_bytes();
        let changed = change(bucket);
        self.packed_bytes = self.packed_bytes - bytes + bucket.packed_bytes();
        let has_wildcards = !bucket.wildcards().is_empty();
        if has_wildcards && !self.with_wildcards.contains(&index) {
            self.with_wildcards.insert_mut(index);
        } else if !has_wildcards && self.with_wildcards.contains(&index) {
            self.with_wildcards.remove_mut(&index);
        }
        changed
    }
}

/// The members of a topic in one bucket before the next bucket is used. A greater number makes each
/// change cost more; a smaller one takes more space.
const MEMBERS_TOGETHER_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AgentName, MemberIds, Profile};

    const ALL: usize = usize::MAX;

    fn node(buckets: usize) -> NodeView {
        let run = NodeRun::new("n0".parse().unwrap(), 1.into(), ([10, 0, 0, 1], 1).into());
        NodeView::new(run, buckets)
    }

    /// Lets up to `count` members join a topic, one a minute, until one is refused.
    fn join(node: &mut NodeView, topic: &str, count: u64, max: usize) -> Vec<MemberId> {
        let (mut ids, pattern) = (MemberIds::default(), topic.parse().unwrap());
        let members = (0..count).map(|n| ids.next(1_700_000_000_000 + n * 60_000));
        let join = |member: &MemberId| {
            let entry = MemberEntry::new(*member, Profile::default());
            let joined = node.join(&Scope::default(), &pattern, entry, max, 0);
            joined.is_ok()
        };
        members.take_while(join).collect()
    }

    fn leave(node: &mut NodeView, topic: &str, members: &[MemberId]) {
        let pattern = topic.parse().unwrap();
        for member in members {
            assert!(node.leave(&Scope::default(), &pattern, *member));
        }
    }

    fn ids(found: Vec<&MemberEntry>) -> Vec<MemberId> {
        found.into_iter().map(|m| m.member).collect()
    }

    #[test]
    fn a_topic_with_very_many_members_is_one_topic_and_no_bucket_is_large() {
        let (mut node, scope) = (node(1_024), Scope::default());
        let large = join(&mut node, "large.one", 20_000, ALL);
        let wild = join(&mut node, "large.*", 1_000, ALL);
        assert_eq!(ids(node.members(&scope, "large.one")), large);
        let audience = ids(node.audience(&scope, &"large.one".parse().unwrap()));
        assert_eq!(audience, [&large[..], &wild].concat());
        let longest = node.buckets().iter().map(|bucket| bucket.packed_bytes());
        assert!(
            longest
                .max()
                .is_some_and(|bytes| bucket_text_bytes(bytes) < 5_000)
        );
        let pattern: Pattern = "large.one".parse().unwrap();
        let entry = MemberEntry::new(large[19_000], Profile::default());
        let again = node.join(&scope, &pattern, entry, ALL, 0);
        assert_eq!(again, Err(JoinError::AlreadyMember));
        let before: Vec<_> = node.buckets().iter().map(|b| b.topics().len()).collect();
        leave(&mut node, "large.one", &large[5_000..5_500]);
        let fresh = join(&mut node, "large.one", 500, ALL);
        let after: Vec<_> = node.buckets().iter().map(|b| b.topics().len()).collect();
        assert_eq!(before, after, "who comes takes the place of who has left");
        leave(&mut node, "large.one", &fresh);
        leave(&mut node, "large.one", &large[..5_000]);
        leave(&mut node, "large.one", &large[5_500..]);
        leave(&mut node, "large.*", &wild);
        assert_eq!((node.packed_bytes, node.topics().count()), (0, 0));
        assert_eq!(node.place_of(&scope, "large.one", large[0]), None);
    }

    #[test]
    fn full_bucket_overflows_into_the_next() {
        let mut node = node(2);
        let long = "x".repeat(200);
        let many = (0..).map(|n| format!("{long}.{n}"));
        let joined = many.take_while(|topic| join(&mut node, topic, 1, ALL).len() == 1);
        let joined: Vec<_> = joined.collect();
        for topic in &joined {
            assert_eq!(node.members(&Scope::default(), topic).len(), 1);
        }
        for bucket in node.buckets().iter() {
            let bytes = bucket_text_bytes(bucket.packed_bytes());
            assert!(
                (BUCKET_BYTES_MAX - 400..=BUCKET_BYTES_MAX).contains(&bytes),
                "{bytes}"
            );
        }
        let pattern = format!("{long}.more").parse().unwrap();
        let member = MemberId::from_bytes([1; 16]);
        let entry = MemberEntry::new(member, Profile::default());
        let refused = node.join(&Scope::default(), &pattern, entry, ALL, 0);
        let full = JoinError::BucketsFull {
            buckets: 2,
            bytes_max: BUCKET_BYTES_MAX,
        };
        assert_eq!(refused, Err(full));
    }

    #[test]
    fn all_buckets_together_keep_to_the_limit_of_the_node() {
        let mut node = node(1_024);
        let joined = join(&mut node, "a", 100_000, bucket_text_bytes(30_000));
        let packed: usize = node.buckets().iter().map(|b| b.packed_bytes()).sum();
        assert_eq!(node.packed_bytes, packed);
        assert!((29_980..=30_000).contains(&packed), "{packed}");
        let bytes_max = bucket_text_bytes(packed);
        let named = |node: &mut NodeView, member: u8, agent: u8| {
            let member = MemberId::from_bytes([member; 16]);
            let profile = Profile {
                agent: AgentName::parse(&format!("agent-{agent}")).ok(),
                ..Profile::default()
            };
            let entry = MemberEntry::new(member, profile);
            let pattern = "a".parse().unwrap();
            node.join(&Scope::default(), &pattern, entry, bytes_max, 0)
        };
        leave(&mut node, "a", &joined[..10]);
        let refused = named(&mut node, 1, 1);
        assert!(matches!(refused, Err(JoinError::Full { bytes, .. }) if bytes > bytes_max));
        leave(&mut node, "a", &joined[10..30]);
        assert_eq!(named(&mut node, 1, 1), Ok(()));
        assert_eq!(named(&mut node, 2, 1), Ok(()));
        let refused = named(&mut node, 3, 2);
        assert!(
            matches!(refused, Err(JoinError::Full { .. })),
            "a name takes room once"
        );
    }

    fn of_bytes(bytes: usize) -> Metadata {
        let says = "x".repeat(bytes - r#"{"a":""}"#.len());
        Metadata::parse(&format!(r#"{{"a":"{says}"}}"#)).unwrap()
    }

    #[test]
    fn update_moves_members_that_no_longer_fit_to_other_buckets() {
        let (mut node, scope) = (node(1_024), Scope::default());
        let (pattern, large) = ("a".parse().unwrap(), of_bytes(1_000));
        let members = join(&mut node, "a", 300, ALL);
        let before = node.clone();
        let updated = node.update(&scope, &pattern, &members, &large, ALL, 0);
        assert_eq!(updated, Ok(Some(300 * 1_003)));
        let found = node.members(&scope, "a");
        assert!(found.iter().all(|m| m.profile.metadata == large));
        assert_eq!(ids(found), members);
        let buckets = || node.buckets().iter().map(|bucket| bucket.packed_bytes());
        assert!(buckets().all(|bytes| bytes <= packed_bytes_max(BUCKET_BYTES_MAX)));
        assert_eq!(buckets().sum::<usize>(), node.packed_bytes);
        let home = before.place_of(&scope, "a", members[0]).unwrap();
        let moved = node.moved_from(home, before.bucket(home));
        assert!(moved.len() >= 6 && moved.iter().all(|&place| place != home));

        let shrunk = node.update(&scope, &pattern, &members, &Metadata::default(), 0, 0);
        assert_eq!(shrunk, Ok(Some(-300 * 1_003)), "less may always be");
        leave(&mut node, "a", &members);
        assert_eq!((node.packed_bytes, node.topics().count()), (0, 0));
    }

    #[test]
    fn update_that_does_not_fit_or_names_no_member_changes_nothing() {
        let (mut node, scope) = (node(2), Scope::default());
        let (pattern, large) = ("a".parse().unwrap(), of_bytes(1_000));
        let members = join(&mut node, "a", 100, ALL);
        let stranger = [members[0], MemberId::from_bytes([7; 16])];
        let before = node.packed_bytes;
        let few = &members[..3];
        let mut update = |members: &[MemberId], metadata: &Metadata, packed_max, held| {
            let bytes_max = bucket_text_bytes(packed_max);
            node.update(&scope, &pattern, members, metadata, bytes_max, held)
        };
        let refused = update(&stranger, &large, 1_000_000, 0);
        assert_eq!(refused, Err(UpdateError::NotAMember));
        let room = before + 3_009;
        let refused = update(few, &large, room - 1, 0);
        let full = UpdateError::Full {
            bytes: bucket_text_bytes(room),
            bytes_max: bucket_text_bytes(room - 1),
        };
        assert_eq!(refused, Err(full));
        let refused = update(few, &large, room + 3_103, 95);
        assert_eq!(refused, Err(UpdateError::Crowded { left: 3_103 }));
        let refused = update(&members, &large, 1_000_000, 0);
        let full = UpdateError::BucketsFull {
            buckets: 2,
            bytes_max: BUCKET_BYTES_MAX,
        };
        assert_eq!(refused, Err(full));
        assert_eq!(update(&members, &Metadata::default(), 0, 0), Ok(None));
        assert_eq!(update(few, &large, room + 3_104, 95), Ok(Some(3_009)));
        let updated = node.members(&scope, "a");
        let updated = updated
            .iter()
            .filter(|m| !m.profile.metadata.is_empty())
            .count();
        assert_eq!((updated, node.packed_bytes), (3, room));
    }

    #[test]
    fn holder_takes_no_more_than_it_leaves_free() {
        let mut node = node(1_024);
        let pattern: Pattern = "a".parse().unwrap();
        let mut join = |n: u8, held| {
            let member = MemberId::from_bytes([n; 16]);
            let entry = MemberEntry::new(member, Profile::default());
            let bytes_max = bucket_text_bytes(100);
            node.join(&Scope::default(), &pattern, entry, bytes_max, held)
        };
        assert_eq!(join(1, 60), Ok(()));
        let (bytes, left) = (60, 50);
        assert_eq!(join(2, bytes), Err(JoinError::Crowded { bytes, left }));
        assert_eq!(join(2, 50), Ok(()));
    }
}
