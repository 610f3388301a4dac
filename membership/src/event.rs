use tidings_identity::{NodeId, NodeRun};

use crate::{AgentName, MemberId, Metadata, Pattern, QueueGroup, Scope};

/// A change in the cluster, as this node learned of it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A peer is live. Joins of its members follow.
    NodeUp {
        /// The peer's incarnation.
        run: NodeRun,
    },
    /// A peer is no longer live, or has restarted. Leaves of all its members precede this event.
    NodeDown {
        /// The incarnation that is gone.
        run: NodeRun,
        /// Whether the peer announced its departure. Otherwise it died or cannot be reached.
        left: bool,
    },
    /// A membership was made.
    Joined {
        /// The scope.
        scope: Scope,
        /// The topic or pattern.
        pattern: Pattern,
        /// The member's node.
        node: NodeId,
        /// The member's id.
        member: MemberId,
        /// The agent's name, if it has one.
        agent: Option<AgentName>,
        /// The member's metadata.
        metadata: Metadata,
        /// The member's queue group.
        queue: Option<QueueGroup>,
    },
    /// The metadata or agent name of a member has changed. It was a member all
    /// the time and missed no message.
    Updated {
        /// The scope.
        scope: Scope,
        /// The topic or pattern.
        pattern: Pattern,
        /// The member's node.
        node: NodeId,
        /// The member's id.
        member: MemberId,
        /// The agent's name, if it has one.
        agent: Option<AgentName>,
        /// The new metadata.
        metadata: Metadata,
        /// The member's queue group, which has not changed.
        queue: Option<QueueGroup>,
    },
    /// A membership has ended.
    Left {
        /// The scope.
        scope: Scope,
        /// The topic or pattern.
        pattern: Pattern,
        /// The member's node.
        node: NodeId,
        /// The member's id.
        member: MemberId,
        /// The member's queue group.
        queue: Option<QueueGroup>,
    },
    /// Messages from one node to another were lost, and some of them may have had subscribers
    /// there. One of the two nodes is this one; the other reports the gap as well once it can be
    /// reached. Publishers and subscribers decide how to repair the loss.
    ///
    /// The event comes soon after the loss is known, in no order with the messages that do arrive.
    /// Each watcher gets one event for all losses since its last one.
    Gap {
        /// The node where the messages were published.
        from: NodeId,
        /// The node that did not receive them.
        to: NodeId,
        /// The number of lost messages, over all topics. `None` if it is unknown and may be zero:
        /// one of the nodes died, or took the other for dead.
        frames: Option<u64>,
    },
}

/// Receives changes of peers and their members before the view shows them. So a member that is in
/// the view is always known to the sink. The gossip task calls it, so it must not block. Many
/// events come in several calls, and other tasks run in between. The sink
/// [keeps a silent peer](crate::Links) for longer than the view does, and may learn of a new one earlier.
pub type EventSink = Box<dyn FnMut(Vec<Event>) + Send>;
