//! One membership, and one change of it.

use crate::{AgentName, MemberId, Metadata, Pattern, QueueGroup, Scope};

/// A topic or pattern with its scope. Keys sort by scope first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TopicKey {
    pub(crate) scope: Scope,
    pub(crate) pattern: Pattern,
}

/// One member of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberEntry {
    pub(crate) member: MemberId,
    pub(crate) profile: Profile,
}

/// The properties of a membership besides its topic and id. Empty by default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Profile {
    /// The agent's name.
    pub agent: Option<AgentName>,
    /// The member's queue group, which never changes.
    pub queue: Option<QueueGroup>,
    /// The member's metadata.
    pub metadata: Metadata,
}

/// A join, an update or a leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) topic: TopicKey,
    pub(crate) member: MemberId,
    /// `None` if the membership ends.
    pub(crate) profile: Option<Profile>,
}

impl TopicKey {
    pub(crate) fn new(scope: &Scope, pattern: &Pattern) -> Self {
        Self {
            scope: scope.clone(),
            pattern: pattern.clone(),
        }
    }

    /// Returns a key that sorts directly before all topics of a scope.
    pub(crate) fn start_of(scope: &Scope) -> Self {
        Self::new(scope, &Pattern::LOWEST)
    }
}

impl MemberEntry {
    pub(crate) fn new(member: MemberId, profile: Profile) -> Self {
        Self { member, profile }
    }
}

#[cfg(test)]
pub(crate) mod samples {
    use proptest::prelude::*;

    use crate::members::entry::{Change, Profile, TopicKey};
    use crate::{MemberId, Metadata, Scope};

    /// Returns the join of a topic in the default scope.
    pub(crate) fn join(pattern: &str, member: u64, profile: Profile) -> Change {
        Change {
            topic: TopicKey::new(&Scope::default(), &pattern.parse().unwrap()),
            member: MemberId::from_parts(1_700_000_000_000 + member, 0, 1),
            profile: Some(profile),
        }
    }

    /// Changes of few topics, so that some get many members. Most ids are those of one node.
    pub(crate) fn changes() -> impl Strategy<Value = Vec<Change>> {
        let topic = prop_oneof![4 => Just("a.b".to_owned()), 1 => "([aé*][.])?[aéè*>]"];
        let scope = prop_oneof![4 => Just("s"), 1 => Just("t")];
        let member = prop_oneof![
            8 => (0..40_u64, 0..2_u16).prop_map(|(ms, n)| MemberId::from_parts(ms * 99, n, 7)),
            1 => (0..3_u8).prop_map(|byte| MemberId::from_bytes([byte; 16])),
        ];
        let profile = ("[xyz]?", "q?", 0..3_u8).prop_map(|(agent, queue, n)| Profile {
            agent: agent.parse().ok(),
            queue: queue.parse().ok(),
            metadata: match n {
                0 => Metadata::default(),
                n => Metadata::parse(&format!(r#"{{"n":{n}}}"#)).unwrap(),
            },
        });
        let change = (
            scope,
            topic,
            member,
            proptest::option::weighted(0.7, profile),
        );
        let change = change.prop_map(|(scope, topic, member, profile)| Change {
            topic: TopicKey::new(&scope.parse().unwrap(), &topic.parse().unwrap()),
            member,
            profile,
        });
        proptest::collection::vec(change, 0..200)
    }
}
