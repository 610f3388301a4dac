use std::collections::HashMap;

use crate::members::Members;
use crate::members::entry::{Change, Profile, TopicKey};
use crate::members::size::{NAME_BYTES, topic_bytes};
use crate::{AgentName, MemberId};

/// The bytes that a node's memberships count towards limits. The node and its peers count alike, so a
/// peer accepts whatever the node has accepted.
///
/// A topic and an agent's name each count once, however many memberships have them.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    /// The bytes of topics and members.
    bytes: usize,
    /// Each agent name in use, with the number of its memberships.
    agent_names: HashMap<AgentName, usize>,
}

impl Footprint {
    pub(crate) fn of(members: &Members) -> Self {
        let mut footprint = Self::default();
        for (topic, list) in members.topics() {
            footprint.bytes += header_bytes(topic);
            for entry in list.iter() {
                footprint.add(entry.member, &mut entry.profile.clone());
            }
        }
        footprint
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.name_bytes()
    }

    /// The part of the bytes that agent names take.
    pub(crate) fn name_bytes(&self) -> usize {
        self.agent_names.len() * NAME_BYTES
    }

    /// Returns the bytes with one more membership. `new_topic` is its topic, if that has no member yet.
    pub(crate) fn bytes_with(
        &self,
        new_topic: Option<&TopicKey>,
        member: MemberId,
        profile: &Profile,
    ) -> usize {
        let is_new = |agent: &AgentName| !self.agent_names.contains_key(agent);
        let has_new_name = profile.agent.as_ref().is_some_and(is_new);
        self.bytes()
            + new_topic.map_or(0, header_bytes)
            + profile.member_bytes_min(member)
            + usize::from(has_new_name) * NAME_BYTES
    }

    /// Moves the counts into a new footprint. This one keeps its size, but can apply no further change.
    pub(crate) fn hand_over(&mut self) -> Self {
        let size = Self {
            bytes: self.bytes(),
            agent_names: HashMap::new(),
        };
        std::mem::replace(self, size)
    }

    /// Applies a change to the members that this footprint counts.
    pub(crate) fn apply(&mut self, members: &mut Members, mut change: Change) {
        let member = change.member;
        let header = header_bytes(&change.topic);
        let topics_before = members.topics_count();
        if let Some(profile) = &mut change.profile {
            self.add(member, profile);
        }
        if let Some(previous) = members.apply(change) {
            self.remove(member, &previous);
        }
        self.bytes = self.bytes + members.topics_count() * header - topics_before * header;
    }

    /// Counts a member, and lets it share the text of its agent's name with the others of that name.
    fn add(&mut self, member: MemberId, profile: &mut Profile) {
        self.bytes += profile.member_bytes_min(member);
        if let Some(agent) = profile.agent.take() {
            let name = self.agent_names.entry(agent);
            profile.agent = Some(name.key().clone());
            *name.or_default() += 1;
        }
    }

    fn remove(&mut self, member: MemberId, profile: &Profile) {
        self.bytes -= profile.member_bytes_min(member);
        let Some(agent) = &profile.agent else { return };
        match self.agent_names.get_mut(agent) {
            Some(memberships) if *memberships > 1 => *memberships -= 1,
            _ => _ = self.agent_names.remove(agent),
        }
    }
}

fn header_bytes(topic: &TopicKey) -> usize {
    topic_bytes(&topic.scope, &topic.pattern, 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::members::entry::samples::changes;

    proptest! {
        #[test]
        fn footprint_depends_on_the_members_and_not_on_their_history(changes in changes()) {
            let (mut members, mut footprint) = (Members::default(), Footprint::default());
            for change in changes {
                let new_topic = members.of(&change.topic).is_none().then_some(&change.topic);
                let is_new = members.get(&change.topic, change.member).is_none();
                let joining = change.profile.as_ref().filter(|_| is_new);
                let foreseen = joining.map(|it| footprint.bytes_with(new_topic, change.member, it));
                footprint.apply(&mut members, change);
                prop_assert!(foreseen.is_none_or(|bytes| bytes == footprint.bytes()));
            }
            prop_assert_eq!(footprint.bytes(), Footprint::of(&members).bytes());
        }
    }
}
