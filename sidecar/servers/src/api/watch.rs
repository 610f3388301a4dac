use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;
use tidings::view::{Event, Incarnation, NodeRun, NodeSummary};
use tidings::{Member, MemberId, NodeId, Pattern, Scope};

/// An event for a client that watches the cluster. The first events
/// are a snapshot in one or more parts. Then come the changes.
///
/// For server-sent events, the JSON is the event's data,
/// and its field `event` is also the event's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
#[serde(tag = "event", rename_all = "kebab-case")]
#[schemars(rename = "WatchEvent")]
pub enum WatchAnswer {
    /// The present state. All parts show the same moment, and no other event comes between them.
    #[schemars(title = "SnapshotEvent")]
    Snapshot {
        /// All live nodes in the first part. Empty in the others.
        nodes: Vec<LiveNode>,
        /// The memberships in the watched part of the cluster.
        members: Vec<MembershipAnswer>,
        /// Whether another part follows.
        more: bool,
    },
    /// A node is up. Its members follow as [`joined`](Self::Joined).
    #[schemars(title = "NodeUpEvent")]
    NodeUp(LiveNode),
    /// A node is down, or this incarnation of it has ended.
    /// [`left`](Self::Left) was sent for each of its members before.
    #[schemars(title = "NodeDownEvent")]
    NodeDown {
        /// The node's name.
        node: NodeId,
        /// The incarnation that ended.
        incarnation: Incarnation,
        /// Whether it announced that it leaves. Otherwise it crashed or cannot be reached.
        left: bool,
    },
    /// A member joined.
    #[schemars(title = "MemberEvent")]
    Joined(MembershipAnswer),
    /// A member's metadata or agent name changed.
    #[schemars(
        title = "MemberEvent",
        description = "A member has joined, or its metadata or agent name has changed."
    )]
    Updated(MembershipAnswer),
    /// A member left.
    #[schemars(title = "LeftEvent")]
    Left {
        /// The member's scope.
        scope: Scope,
        /// The member's topic or pattern.
        topic: Pattern,
        /// The member's node.
        node: NodeId,
        /// The member's id.
        member: MemberId,
    },
    /// Messages from one node to another were lost.
    #[schemars(title = "GapEvent")]
    Gap {
        /// The node that published them.
        from: NodeId,
        /// The node that did not receive them.
        to: NodeId,
        /// The number of lost messages, or `None` if it is unknown. Then perhaps none was lost.
        frames: Option<u64>,
    },
}

/// A live node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LiveNode {
    /// The node's name.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
}

/// A membership: one subscription to a topic or pattern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Membership")]
pub struct MembershipAnswer {
    /// The member's scope.
    pub scope: Scope,
    /// The member's topic or pattern.
    pub topic: Pattern,
    /// The member itself.
    #[serde(flatten)]
    pub member: Member,
}

impl WatchAnswer {
    /// Converts an event of the library. Returns `None` for kinds that this API does not have.
    pub fn of(event: Event) -> Option<Self> {
        Some(match event {
            Event::NodeUp { run } => Self::NodeUp(run.into()),
            Event::NodeDown { run, left } => Self::NodeDown {
                node: run.node,
                incarnation: run.incarnation,
                left,
            },
            Event::Joined { .. } => Self::Joined(MembershipAnswer::of(event)?),
            Event::Updated { .. } => Self::Updated(MembershipAnswer::of(event)?),
            Event::Left {
                scope,
                pattern,
                node,
                member,
                ..
            } => Self::Left {
                scope,
                topic: pattern,
                node,
                member,
            },
            Event::Gap { from, to, frames } => Self::Gap { from, to, frames },
            _ => return None,
        })
    }

    /// Returns the name of the server-sent event.
    pub fn name(&self) -> &'static str {
        self.into()
    }
}

impl MembershipAnswer {
    fn of(event: Event) -> Option<Self> {
        let (scope, topic, member) = event.into_member()?;
        Some(Self {
            scope,
            topic,
            member,
        })
    }
}

impl LiveNode {
    /// Returns the live ones among these nodes.
    pub fn all(nodes: Vec<NodeSummary>) -> Vec<Self> {
        let live = nodes.into_iter().filter(|node| node.live);
        live.map(|node| node.run.into()).collect()
    }
}

impl From<NodeRun> for LiveNode {
    fn from(run: NodeRun) -> Self {
        Self {
            node: run.node,
            incarnation: run.incarnation,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_has_the_same_name_in_its_data() {
        let node: NodeId = "n1".parse().unwrap();
        let (incarnation, live) = (
            Incarnation::new(1),
            LiveNode {
                node: node.clone(),
                incarnation: Incarnation::new(1),
            },
        );
        let member = MemberId::from_bytes([1; 16]);
        let membership = json!({
            "scope": "default", "topic": "a.*", "node": node, "member": member,
            "metadata": { "n": 1 }, "queue": "workers",
        });
        let membership: MembershipAnswer = serde_json::from_value(membership).unwrap();
        let MembershipAnswer { scope, topic, .. } = membership.clone();
        let all = [
            WatchAnswer::Snapshot {
                nodes: vec![live.clone()],
                members: vec![membership.clone()],
                more: false,
            },
            WatchAnswer::NodeUp(live),
            WatchAnswer::NodeDown {
                node: node.clone(),
                incarnation,
                left: true,
            },
            WatchAnswer::Joined(membership.clone()),
            WatchAnswer::Updated(membership),
            WatchAnswer::Left {
                scope,
                topic,
                node: node.clone(),
                member,
            },
            WatchAnswer::Gap {
                from: node.clone(),
                to: node,
                frames: None,
            },
        ];
        for answer in all {
            let text = serde_json::to_string(&answer).unwrap();
            let value: serde_json::Value = serde_json::from_str(&text).unwrap();
            assert_eq!(value["event"], answer.name(), "{text}");
            assert_eq!(serde_json::from_str::<WatchAnswer>(&text).unwrap(), answer);
        }
    }
}
