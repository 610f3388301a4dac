//! The choice of the recipients of a message.

use tidings_identity::NodeId;
use tidings_membership::MemberId;

/// How a session publishes a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BroadcastOptions {
    /// The recipients of the message. Default [everyone](Audience::Everyone).
    pub to: Audience,
    /// Whether the session's own subscriptions receive nothing. Default false. A
    /// [member](Audience::Member) that is named receives the message in any case.
    pub skip_own: bool,
}

/// The recipients of a message, among the members of its topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Audience {
    /// Every member on every node.
    #[default]
    Everyone,
    /// The members on the publisher's node. The message never leaves it.
    ThisNode,
    /// The members on this node.
    Node(NodeId),
    /// This member only, on whatever node it is. The message keeps its order among all that the
    /// session publishes. If the membership ends while the message is under way, nobody receives it.
    Member(MemberId),
}
