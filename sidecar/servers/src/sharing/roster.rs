//! The topics of sharers and callers, and who is on them.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings::NodeId;
use tokio::time::Instant;

use crate::api::{MembershipAnswer, WatchAnswer};

/// A random number that identifies a sharer or a caller for as long as it runs.
pub type PeerId = u64;

pub const SHARER: &str = "sharer";
pub const CALLER: &str = "caller";

/// Returns the topic on which a sharer or a caller receives. Roles refer to these topics.
pub fn topic(name: &str, side: &str, peer: impl std::fmt::Display) -> String {
    format!("mcp-share.{name}.{side}.{peer}")
}

/// The reverse of [`topic`].
pub fn parse_topic(topic: &str) -> Option<(&str, &str, PeerId)> {
    match topic.split('.').collect::<Vec<_>>()[..] {
        ["mcp-share", name, side, peer] => Some((name, side, peer.parse().ok()?)),
        _ => None,
    }
}

/// The metadata of a sharer's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub sessions: usize,
    /// A failing or stopping sharer announces 0, so that callers try it no sooner than a full one.
    pub sessions_max: usize,
    /// The configured `sessions_max`, while that field is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    pub shared: bool,
    /// Whether the server has failed or does not answer.
    #[serde(default)]
    pub failing: bool,
    /// Whether the sharer only finishes its running calls.
    #[serde(default)]
    pub stopping: bool,
    /// How long the sharer keeps a silent session.
    pub session_expiry_secs: u64,
}

#[derive(Debug)]
pub struct Peer {
    pub id: PeerId,
    pub node: String,
    pub load: Option<Load>,
}

/// The members of the other side, by their member ids. The cluster's memberships bound it.
#[derive(Debug, Default)]
pub struct Roster {
    pub present: HashMap<String, Peer>,
    /// The node of each member that has just left, and the time.
    leaving: HashMap<String, (NodeId, Instant)>,
}

impl Roster {
    pub fn apply(&mut self, event: WatchAnswer, now: Instant) {
        match event {
            WatchAnswer::Snapshot { members, .. } => members.iter().for_each(|one| self.add(one)),
            WatchAnswer::Joined(membership) | WatchAnswer::Updated(membership) => {
                self.add(&membership)
            }
            WatchAnswer::Left { member, node, .. } => {
                self.present.remove(&member.to_string());
                self.leaving.insert(member.to_string(), (node, now));
            }
            WatchAnswer::NodeDown { node, .. } => self.leaving.retain(|_, (of, _)| *of != node),
            WatchAnswer::NodeUp(_) | WatchAnswer::Gap { .. } => {}
        }
    }

    pub fn has(&self, member: &str, id: PeerId) -> bool {
        self.present.get(member).is_some_and(|peer| peer.id == id)
    }

    /// Returns the members that have left a live node. Those of a node that is down may return.
    pub fn take_ended(&mut self, now: Instant) -> Vec<String> {
        let ended = self
            .leaving
            .extract_if(|_, (_, at)| now - *at >= NODE_DOWN_LAG);
        ended.map(|(member, _)| member).collect()
    }

    fn add(&mut self, MembershipAnswer { topic, member, .. }: &MembershipAnswer) {
        if let Some((_, _, id)) = parse_topic(topic.as_str()) {
            let load = serde_json::from_str(member.metadata.as_json()).ok();
            let node = member.node.to_string();
            let member = member.member.to_string();
            self.leaving.remove(&member);
            self.present.insert(member, Peer { id, node, load });
        }
    }
}

/// A watch reports that members have left before it reports that their node is down.
const NODE_DOWN_LAG: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn member_of_a_node_that_is_down_has_not_ended() {
        let mut roster = Roster::default();
        let now = Instant::now();
        let [first, second] = [1, 2].map(|number| format!("00000000-0000-7000-8000-{number:012}"));
        for event in [
            json!({ "event": "left", "scope": "s", "topic": "t", "node": "n1", "member": first }),
            json!({ "event": "left", "scope": "s", "topic": "t", "node": "n2", "member": second }),
            json!({ "event": "node-down", "node": "n1", "incarnation": 1, "left": false }),
        ] {
            roster.apply(serde_json::from_value(event).unwrap(), now);
            assert!(roster.take_ended(now).is_empty());
        }
        assert_eq!(roster.take_ended(now + NODE_DOWN_LAG), [second]);
    }
}
