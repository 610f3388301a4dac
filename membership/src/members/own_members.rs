//! Admits, counts and numbers the changes of this node's memberships.

use crate::config::{BUCKET_BYTES_MAX, CHECKPOINT_BYTES_MAX, Config};
use crate::error::{JoinError, UpdateError};
use crate::members::Members;
use crate::members::change_log::ChangeLog;
use crate::members::entry::{Change, MemberEntry, Profile, TopicKey};
use crate::members::footprint::Footprint;
use crate::members::size::{bucket_text_bytes, packed_bytes_max};
use crate::{MemberId, Metadata};

/// Every change of this node's members passes here. The members themselves are in the view, so that
/// they change in place unless somebody holds a snapshot.
#[derive(Debug)]
pub(crate) struct OwnMembers {
    pub(crate) log: ChangeLog,
    pub(crate) footprint: Footprint,
    bytes_max: usize,
    buckets: usize,
}

impl OwnMembers {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            log: ChangeLog::default(),
            footprint: Footprint::default(),
            bytes_max: config.memberships_bytes_max.get(),
            buckets: config.buckets.get(),
        }
    }

    /// Adds a membership. `held` is the bytes that its holder would then have.
    pub(crate) fn join(
        &mut self,
        members: &mut Members,
        topic: TopicKey,
        MemberEntry { member, profile }: MemberEntry,
        held: usize,
    ) -> Result<(), JoinError> {
        let others = members.of(&topic);
        if others.is_some_and(|others| others.get(member).is_some()) {
            return Err(JoinError::AlreadyMember);
        }
        let new_topic = others.is_none().then_some(&topic);
        let bytes = self.footprint.bytes_with(new_topic, member, &profile);
        let Some(left) = self.left_after(bytes) else {
            let (bytes, bytes_max) = (bucket_text_bytes(bytes), self.bytes_max);
            return Err(JoinError::Full { bytes, bytes_max });
        };
        if left < held {
            return Err(JoinError::Crowded { bytes: held, left });
        }
        self.apply(members, topic, member, Some(profile));
        Ok(())
    }

    /// Replaces the metadata of these members of a topic, for all or none. `held` is what their holder
    /// has before the change. Returns the growth in bytes.
    pub(crate) fn update(
        &mut self,
        members: &mut Members,
        topic: &TopicKey,
        ids: &[MemberId],
        metadata: &Metadata,
        held: usize,
    ) -> Result<isize, UpdateError> {
        let mut updated = std::collections::BTreeMap::new();
        let mut growth = 0;
        for &member in ids {
            let old = &members
                .get(topic, member)
                .ok_or(UpdateError::NotAMember)?
                .profile;
            if old.metadata != *metadata && !updated.contains_key(&member) {
                let metadata = metadata.clone();
                let new = Profile {
                    metadata,
                    ..old.clone()
                };
                growth += new.packed_bytes().cast_signed() - old.packed_bytes().cast_signed();
                updated.insert(member, new);
            }
        }
        if let Ok(more @ 1..) = usize::try_from(growth) {
            let bytes = self.footprint.bytes() + more;
            let Some(left) = self.left_after(bytes) else {
                let (bytes, bytes_max) = (bucket_text_bytes(bytes), self.bytes_max);
                return Err(UpdateError::Full { bytes, bytes_max });
            };
            if left < held + more {
                return Err(UpdateError::Crowded { left });
            }
        }
        for (member, profile) in updated {
            self.apply(members, topic.clone(), member, Some(profile));
        }
        Ok(growth)
    }

    /// Ends a membership. Returns whether it existed.
    pub(crate) fn leave(
        &mut self,
        members: &mut Members,
        topic: TopicKey,
        member: MemberId,
    ) -> bool {
        let exists = members.get(&topic, member).is_some();
        if exists {
            self.apply(members, topic, member, None);
        }
        exists
    }

    pub(crate) fn fits_checkpoint(&self, share: usize) -> bool {
        let for_texts = share.saturating_sub(self.buckets * EMPTY_BUCKET_BYTES);
        let bytes = self.footprint.bytes();
        // The names of agents are not in the buckets.
        let in_buckets = bytes - self.footprint.name_bytes();
        bytes <= packed_bytes_max(for_texts.min(CHECKPOINT_BYTES_MAX))
            && in_buckets <= self.buckets * packed_bytes_max(BUCKET_BYTES_MAX)
    }

    /// Returns the size of the memberships in bytes, and the limit on that size.
    pub(crate) fn fill(&self) -> (usize, usize) {
        (self.footprint.bytes(), packed_bytes_max(self.bytes_max))
    }

    /// Returns the room that is left if the memberships grow to `bytes`, or `None` if they may not.
    fn left_after(&self, bytes: usize) -> Option<usize> {
        packed_bytes_max(self.bytes_max).checked_sub(bytes)
    }

    fn apply(
        &mut self,
        members: &mut Members,
        topic: TopicKey,
        member: MemberId,
        profile: Option<Profile>,
    ) {
        let change = Change {
            topic,
            member,
            profile,
        };
        self.footprint.apply(members, change.clone());
        self.log.push(change, self.footprint.bytes());
    }
}

/// The memory that the key and the seal of a bucket take on a peer.
const EMPTY_BUCKET_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::members::entry::samples;

    /// A node with room for this many packed bytes.
    struct Node(OwnMembers, Members);

    impl Node {
        fn new(packed_bytes: usize, buckets: usize) -> Self {
            let mut own_members = OwnMembers::new(&Config::default());
            own_members.bytes_max = bucket_text_bytes(packed_bytes);
            own_members.buckets = buckets;
            Self(own_members, Members::default())
        }

        fn join(&mut self, n: u64, agent: &str, held: usize) -> Result<(), JoinError> {
            let profile = Profile {
                agent: agent.parse().ok(),
                ..Profile::default()
            };
            let Change { topic, member, .. } = samples::join("a", n, Profile::default());
            let entry = MemberEntry::new(member, profile);
            self.0.join(&mut self.1, topic, entry, held)
        }

        fn update(&mut self, ids: &[u64], bytes: usize, held: usize) -> Result<isize, UpdateError> {
            let change = |n: &u64| samples::join("a", *n, Profile::default());
            let ids: Vec<_> = ids.iter().map(|n| change(n).member).collect();
            let json = format!(r#"{{"a":"{}"}}"#, "x".repeat(bytes - 8));
            let metadata = Metadata::parse(&json).unwrap();
            let topic = change(&0).topic;
            self.0.update(&mut self.1, &topic, &ids, &metadata, held)
        }
    }

    /// The topic `a` in the default scope.
    const TOPIC_BYTES: usize = 11;

    #[test]
    fn agent_name_takes_room_once() {
        let mut node = Node::new(TOPIC_BYTES + 128 + 20, 1_024);
        assert_eq!(node.join(1, "ann", 0), Ok(()));
        assert_eq!(node.join(1, "ann", 0), Err(JoinError::AlreadyMember));
        assert_eq!(node.join(2, "ann", 0), Ok(()));
        assert_matches!(node.join(3, "bo", 0), Err(JoinError::Full { .. }));
        assert_eq!(node.0.log.last(), 2);
    }

    #[test]
    fn checkpoints_do_not_limit_the_memberships() {
        let mut node = Node::new(50_000_000, 1_024);
        assert!(node.0.fits_checkpoint(usize::MAX));
        let joined = (0..50_000).try_for_each(|n| node.join(n, &format!("agent-{n}"), 0));
        assert_eq!(joined, Ok(()));
        assert!(!node.0.fits_checkpoint(usize::MAX));
    }

    #[test]
    fn holder_takes_no_more_than_it_leaves_free() {
        let mut node = Node::new(100, 1_024);
        assert_eq!(node.join(1, "", 60), Ok(()));
        let (bytes, left) = (82, 100 - TOPIC_BYTES - 8);
        assert_eq!(
            node.join(2, "", bytes),
            Err(JoinError::Crowded { bytes, left })
        );
        assert_eq!(node.join(2, "", left), Ok(()));
    }

    #[test]
    fn update_that_does_not_fit_or_names_no_member_changes_nothing() {
        let mut node = Node::new(50_000, 1);
        (0..20).for_each(|n| node.join(n, "", 0).unwrap());
        let all: Vec<_> = (0..20).collect();
        assert_eq!(node.update(&[0, 99], 100, 0), Err(UpdateError::NotAMember));
        let refused = node.update(&all, 4_000, 0);
        assert_matches!(refused, Err(UpdateError::Full { .. }));
        let refused = node.update(&all, 1_000, 20_000);
        assert_matches!(refused, Err(UpdateError::Crowded { .. }));
        assert_eq!(node.0.log.last(), 20);

        assert_eq!(node.update(&[0, 1, 1], 1_000, 0), Ok(2 * 1_003));
        assert_eq!(node.update(&[0], 1_000, 0), Ok(0));
        assert_eq!(
            node.update(&[0], 500, usize::MAX),
            Ok(-500),
            "less always fits"
        );
        assert_eq!(node.0.log.last(), 23);
    }
}
