//! The topics of sharers and callers, and who is on them.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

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

/// The events of a watch, as far as the roster needs them.
#[derive(Debug, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Change {
    Snapshot {
        members: Vec<Membership>,
        more: bool,
    },
    #[serde(alias = "updated")]
    Joined(Membership),
    Left(Membership),
    NodeDown {
        node: String,
    },
}

#[derive(Debug, Deserialize)]
pub struct Membership {
    topic: String,
    node: String,
    member: String,
    #[serde(default)]
    metadata: Value,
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
    leaving: HashMap<String, (String, Instant)>,
}

impl Roster {
    pub fn apply(&mut self, change: Change, now: Instant) {
        match change {
            Change::Snapshot { members, .. } => members.into_iter().for_each(|one| self.add(one)),
            Change::Joined(membership) => self.add(membership),
            Change::Left(Membership { member, node, .. }) => {
                self.present.remove(&member);
                self.leaving.insert(member, (node, now));
            }
            Change::NodeDown { node } => self.leaving.retain(|_, (of, _)| *of != node),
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

    fn add(&mut self, membership: Membership) {
        if let Some((_, _, id)) = parse_topic(&membership.topic) {
            let load = serde_json::from_value(membership.metadata).ok();
            let node = membership.node;
            self.leaving.remove(&membership.member);
            self.present
                .insert(membership.member, Peer { id, node, load });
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
        for (event, node) in [("left", "n1"), ("left", "n2"), ("node-down", "n1")] {
            let event = json!({ "event": event, "node": node, "member": node, "topic": "t" });
            roster.apply(serde_json::from_value(event).unwrap(), now);
            assert!(roster.take_ended(now).is_empty());
        }
        assert_eq!(roster.take_ended(now + NODE_DOWN_LAG), ["n2"]);
    }
}
