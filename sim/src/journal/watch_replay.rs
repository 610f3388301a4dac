use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use tidings::view::Event;
use tidings::{MemberId, Metadata, NodeId};

/// The state that the events of one watch add up to. It finds events
/// that are impossible, such as a leave of a member that is not there.
#[derive(Debug, Default)]
pub struct WatchReplay {
    nodes: BTreeSet<NodeId>,
    /// The metadata of each member, by node.
    members: BTreeMap<NodeId, BTreeMap<MemberId, Metadata>>,
    /// The members that left a node that is still up. They can never join again.
    left: BTreeMap<NodeId, BTreeSet<MemberId>>,
}

impl WatchReplay {
    /// Starts with this node only.
    pub fn new(local: NodeId) -> Self {
        Self {
            nodes: [local].into(),
            ..Self::default()
        }
    }

    /// Adds an event. Returns the reason if it is impossible.
    pub fn add(&mut self, event: &Event) -> Result<(), String> {
        let wrong = |why: &str| Err(format!("{why}: {event:?}"));
        match event {
            Event::Joined { pattern, .. } if pattern.as_str().starts_with("_INBOX.") => {
                return wrong("an inbox is reported");
            }
            Event::NodeUp { run } if !self.nodes.insert(run.node.clone()) => {
                return wrong("a node comes up that is already up");
            }
            Event::NodeDown { run, .. } => {
                let members = self.members.remove(&run.node).unwrap_or_default();
                self.left.remove(&run.node);
                if !self.nodes.remove(&run.node) || !members.is_empty() {
                    return wrong("a node goes down that is not up or still has members");
                }
            }
            Event::Joined {
                node,
                member,
                metadata,
                ..
            } => {
                let left = self.left.get(node);
                if left.is_some_and(|left| left.contains(member)) {
                    return wrong("a member joins again after it left");
                }
                let members = self.members.entry(node.clone()).or_default();
                if members.insert(*member, metadata.clone()).is_some() {
                    return wrong("a member joins that has already joined");
                }
            }
            Event::Updated {
                node,
                member,
                metadata,
                ..
            } => {
                let members = self.members.get_mut(node);
                match members.and_then(|members| members.get_mut(member)) {
                    None => return wrong("a member is updated that has not joined"),
                    Some(value) if value == metadata => return wrong("an update changes nothing"),
                    Some(value) => value.clone_from(metadata),
                }
            }
            Event::Left { node, member, .. } => {
                let members = self.members.get_mut(node);
                if members.and_then(|members| members.remove(member)).is_none() {
                    return wrong("a member leaves that has not joined");
                }
                self.left.entry(node.clone()).or_default().insert(*member);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the number of running nodes.
    pub fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the number of members.
    pub fn members(&self) -> usize {
        self.members.values().map(BTreeMap::len).sum()
    }

    /// Returns a hash of the metadata of all members.
    pub fn metadata_hash(&self) -> u64 {
        metadata_hash(
            self.members
                .values()
                .flatten()
                .map(|(id, value)| (*id, value)),
        )
    }
}

/// Returns a hash of the metadata of these members, which does not depend on their order.
pub fn metadata_hash<'a>(members: impl Iterator<Item = (MemberId, &'a Metadata)>) -> u64 {
    let one = |value: (MemberId, &Metadata)| {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        hasher.finish()
    };
    members.map(one).fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use tidings::Scope;

    use super::*;

    fn events(node: &NodeId) -> [Event; 3] {
        let (scope, pattern) = (Scope::default(), "a".parse().unwrap());
        let member = MemberId::from_bytes([1; 16]);
        let (agent, metadata) = (None, Metadata::parse(r#"{"n":1}"#).unwrap());
        let node = node.clone();
        let joined = Event::Joined {
            scope: scope.clone(),
            pattern,
            node: node.clone(),
            member,
            agent: agent.clone(),
            metadata: Metadata::default(),
            queue: None,
        };
        let updated = Event::Updated {
            scope: scope.clone(),
            pattern: "a".parse().unwrap(),
            node: node.clone(),
            member,
            agent,
            metadata,
            queue: None,
        };
        let left = Event::Left {
            scope,
            pattern: "a".parse().unwrap(),
            node,
            member,
            queue: None,
        };
        [joined, updated, left]
    }

    #[test]
    fn update_reported_as_a_leave_and_a_join_is_found() {
        let node: NodeId = "n0".parse().unwrap();
        let [joined, updated, left] = events(&node);
        let mut replay = WatchReplay::new(node.clone());
        assert!(replay.add(&updated).is_err(), "nobody is there yet");
        replay.add(&joined).unwrap();
        let before = replay.metadata_hash();
        replay.add(&updated).unwrap();
        assert_ne!(replay.metadata_hash(), before);
        assert!(replay.add(&updated).is_err(), "it changes nothing");
        replay.add(&left).unwrap();
        assert!(replay.add(&joined).is_err());
        assert_eq!(
            (replay.nodes(), replay.members(), replay.metadata_hash()),
            (1, 0, 0)
        );
    }
}
