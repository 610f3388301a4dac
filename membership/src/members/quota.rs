use crate::members::size::topic_bytes;
use crate::{Pattern, Profile, Scope};

/// The part of a node's room for memberships that one holder, such as a session, has taken.
///
/// A membership counts as if it were alone in its topic: 20 bytes, plus scope, topic, agent name,
/// queue group and metadata with a byte or two for each. So a membership always releases exactly
/// what it took, whoever else is in the topic. Several memberships in one topic or with one agent
/// name count more than they need.
#[derive(Debug, Default)]
pub struct MembershipQuota {
    bytes: usize,
}

impl MembershipQuota {
    /// Returns the bytes that a membership counts.
    pub fn bytes_of(scope: &Scope, pattern: &Pattern, profile: &Profile) -> usize {
        let agent = profile.agent.as_ref();
        topic_bytes(scope, pattern, 1)
            + profile.member_bytes_max()
            + agent.map_or(0, |agent| 1 + agent.as_str().len())
    }

    /// Returns the bytes taken.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Releases the bytes of a membership that has ended or is about to end.
    pub fn give_back(&mut self, scope: &Scope, pattern: &Pattern, profile: &Profile) {
        let bytes = Self::bytes_of(scope, pattern, profile);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// The bytes taken with one more membership.
    pub(crate) fn bytes_with(&self, scope: &Scope, pattern: &Pattern, profile: &Profile) -> usize {
        self.bytes + Self::bytes_of(scope, pattern, profile)
    }

    /// Takes the bytes of a membership. Also use it for subscriptions that gossip does
    /// not carry, but that must count.
    pub fn take(&mut self, scope: &Scope, pattern: &Pattern, profile: &Profile) {
        self.bytes = self.bytes_with(scope, pattern, profile);
    }

    /// Takes this many more bytes, or releases them if negative.
    pub(crate) fn grow(&mut self, bytes: isize) {
        self.bytes = self.bytes.saturating_add_signed(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AgentName, MemberId, Metadata, QueueGroup};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn membership_counts_at_least_its_gossip_bytes_and_releases_them_all(
            topics in proptest::collection::vec(
                (
                    "[a-z]{1,200}",
                    proptest::option::of("[a-z]{1,30}"),
                    "[a-z]{0,200}",
                    proptest::option::of("[a-z]{1,200}"),
                ),
                1..6,
            ),
        ) {
            let mut share = MembershipQuota::default();
            let scope = Scope::default();
            let parsed = topics.iter().map(|(topic, agent, does, queue)| {
                let metadata = match does.as_str() {
                    "" => Metadata::default(),
                    does => Metadata::parse(&format!(r#"{{"does":"{does}"}}"#)).unwrap(),
                };
                let profile = Profile {
                    agent: agent.as_deref().map(|name| AgentName::parse(name).unwrap()),
                    queue: queue.as_deref().map(|name| QueueGroup::parse(name).unwrap()),
                    metadata,
                };
                (Pattern::parse(topic).unwrap(), profile)
            });
            let memberships: Vec<_> = parsed.collect();
            for (pattern, profile) in &memberships {
                let least = topic_bytes(&scope, pattern, 1) + profile.member_bytes_min(MemberId::from_bytes([1; 16]));
                let before = share.bytes();
                share.take(&scope, pattern, profile);
                let name = profile.agent.as_ref().map_or(0, |name| name.as_str().len());
                prop_assert!(share.bytes() - before >= least + name);
            }
            for (pattern, profile) in &memberships {
                share.give_back(&scope, pattern, profile);
            }
            prop_assert_eq!(share.bytes(), 0);
        }
    }
}
