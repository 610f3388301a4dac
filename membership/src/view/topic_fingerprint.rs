use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId};
use tokio::time::Instant;

use crate::bucket::fnv1a;
use crate::members::entry::MemberEntry;
use crate::view::node_view::NodeView;
use crate::{AgentName, Pattern, QueueGroup, Scope};

/// A summary of a topic's members on one live node, as a view shows them. Two views show the same
/// members if their summaries are equal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicFingerprint {
    /// The node.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The known version of its gossip state. 0 for the node that owns the view.
    pub version: u64,
    /// The number of members.
    pub members: usize,
    /// The sum of the members' hashes, which does not depend on their order. A hash covers id,
    /// agent name, metadata and queue group.
    pub digest: u64,
}

/// How much of a live node a view shows.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShownVersion {
    /// The version of its gossip state that is shown completely.
    pub version: u64,
    /// When this version, or the last change of its memberships, was first shown.
    pub since: Instant,
}

impl TopicFingerprint {
    pub(crate) fn of(node: &NodeView, scope: &Scope, pattern: &Pattern) -> Self {
        let members = node.members.audience(scope, pattern);
        let hashes = members.iter().map(|member| hash(member));
        Self {
            node: node.run.node.clone(),
            incarnation: node.run.incarnation,
            version: node.version,
            members: members.len(),
            digest: hashes.fold(0, u64::wrapping_add),
        }
    }
}

/// Computes the 64-bit FNV-1a hash of a member.
fn hash(member: &MemberEntry) -> u64 {
    let profile = &member.profile;
    let agent = profile.agent.as_ref().map_or("", AgentName::as_str);
    let id = member.member.to_bytes().into_iter();
    let bytes = id.chain(agent.bytes()).chain([0]);
    let bytes = bytes.chain(profile.metadata.as_json().bytes());
    let queue = profile.queue.as_ref().map_or("", QueueGroup::as_str);
    fnv1a(bytes.chain([0]).chain(queue.bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemberId, Metadata, Profile};

    fn node(members: &[(u8, &str, &str)]) -> NodeView {
        let mut node = NodeView::named("n0");
        for &(n, agent, metadata) in members {
            let profile = Profile {
                agent: AgentName::parse(agent).ok(),
                metadata: Metadata::parse(metadata).unwrap(),
                ..Profile::default()
            };
            let entry = MemberEntry::new(MemberId::from_bytes([n; 16]), profile);
            let pattern = if n.is_multiple_of(2) { "a.b" } else { "a.*" };
            let pattern = pattern.parse().unwrap();
            node.join(&Scope::default(), &pattern, entry);
        }
        node
    }

    #[test]
    fn sights_are_equal_exactly_if_their_members_are() {
        let (scope, topic) = (Scope::default(), "a.b".parse().unwrap());
        let summary = |members: &[_]| TopicFingerprint::of(&node(members), &scope, &topic);
        let known = summary(&[(1, "x", "{}"), (2, "y", "{}")]);
        assert_eq!(known.members, 2);
        assert_eq!(summary(&[(2, "y", "{}"), (1, "x", "{}")]), known);
        for other in [
            summary(&[(1, "x", "{}")]),
            summary(&[(1, "x", "{}"), (4, "y", "{}")]),
            summary(&[(1, "x", "{}"), (2, "z", "{}")]),
            summary(&[(1, "y", "{}"), (2, "x", "{}")]),
            summary(&[(1, "x", "{}"), (2, "y", r#"{"a":1}"#)]),
        ] {
            assert_ne!(other.digest, known.digest);
        }
        let pattern = "a.*".parse().unwrap();
        let of_pattern =
            TopicFingerprint::of(&node(&[(1, "x", "{}"), (2, "y", "{}")]), &scope, &pattern);
        assert_eq!(of_pattern.members, 1, "who subscribed to just that");
        let nobody = TopicFingerprint::of(&node(&[]), &scope, &topic);
        assert_eq!((nobody.members, nobody.digest), (0, 0));
    }
}
