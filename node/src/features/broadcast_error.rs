use std::time::Duration;

use tidings_identity::NodeId;
use tidings_membership::{MemberId, Topic};

use super::kept::request::KeepError;
use super::rates::rate::Rate;
use crate::core::access::permissions::Denied;

/// Why a message was refused. Nobody has received it, unless the error is [`KeepError::NotStored`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BroadcastError {
    /// The permissions of the session do not allow it.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// Payload and headers are larger than `payload_bytes_max` of the node or of the
    /// session's permissions.
    #[error(
        "payload and headers have {bytes} bytes, the limit (payload_bytes_max) is {max}; raise that setting, or send the data as a stream"
    )]
    PayloadTooLarge {
        /// Their size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The message would go to another node, whose `payload_bytes_max` is too low for it.
    #[error(
        "payload and headers have {bytes} bytes, but node {node} would get them, and its limit (payload_bytes_max) is {max}; raise that setting there, or send the data as a stream"
    )]
    TooLargeForNode {
        /// The node.
        node: NodeId,
        /// The size of payload and headers.
        bytes: usize,
        /// The node's limit.
        max: usize,
    },
    /// The topic is longer than `topic_bytes_max`.
    #[error("the topic has {bytes} bytes, the limit (topic_bytes_max) is {max}")]
    TopicTooLong {
        /// Its length.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The payload does not fit the schema of its topic.
    #[error("{}", misfit("its topic", pointer, problem))]
    Payload {
        /// The place in the payload as a JSON pointer; empty for the whole payload.
        pointer: String,
        /// The error there.
        problem: String,
    },
    /// The topic has a schema that cannot be used.
    #[error("the schema of the topic cannot be used: {problem}")]
    Schema {
        /// Why it cannot be used.
        problem: String,
    },
    /// The publisher has sent as many messages as a [rule](crate::policy::RateRule) allows.
    #[error(
        "the publish rate of {rate} is reached; the next message may go in {} ms",
        retry_after.as_micros().div_ceil(1000)
    )]
    RateExceeded {
        /// The rate.
        rate: Rate,
        /// The time until the next message may go.
        retry_after: Duration,
    },
    /// The message cannot be kept.
    #[error(transparent)]
    Keep(#[from] KeepError),
    /// No live node has this name.
    #[error("no live node is called {node}")]
    UnknownNode {
        /// The name.
        node: NodeId,
    },
    /// This node shows no such member of the topic.
    #[error("no member {member} of {topic} is known: it has left, or never existed")]
    UnknownMember {
        /// The member.
        member: MemberId,
        /// The topic.
        topic: Topic,
    },
    /// The topic has fewer members than the assured message
    /// [requires](crate::Message::requiring_members).
    #[error(
        "the message requires {min} or more members, but the topic has {members}; nobody has received it"
    )]
    TooFewMembers {
        /// The number of members that this node shows. A queue group counts as one.
        members: usize,
        /// The required number.
        min: usize,
    },
    /// The header [`MIN_MEMBERS_HEADER`](crate::assured::MIN_MEMBERS_HEADER) is not a number.
    #[error("Tidings-Min-Members must be a whole number")]
    MinMembers,
    /// The node waits for a peer to replace a damaged file with rules for messages.
    #[error(
        "the node's stored policy or schemas are damaged, and no peer has replaced them yet; its log names the file"
    )]
    RulesMissing,
    /// The session or the node has too many open assured messages.
    #[error("too many assured messages are open: the limit is {max}")]
    TooManyAssured {
        /// The limit.
        max: usize,
    },
    /// The open assured messages would have too many members.
    #[error(
        "waiting for {members} more members would exceed {max}, the limit of all assured messages"
    )]
    TooManyMembers {
        /// The number of members of this message.
        members: usize,
        /// The limit for all open messages of the node.
        max: usize,
    },
    /// The assured message is for too many queue groups on one other node.
    #[error("the assured message is for {groups} queue groups on one node, the limit is {max}")]
    TooManyGroups {
        /// The number of those groups.
        groups: usize,
        /// The limit.
        max: usize,
    },
    /// The open assured messages already take their share of the bytes that may wait on the node.
    #[error(
        "assured messages already use their share of the memory for waiting messages (waiting_bytes_max)"
    )]
    NoRoom,
    /// The session was cut off, or the node has stopped.
    #[error("the session has ended")]
    Ended,
}

impl BroadcastError {
    /// Returns the kind of error as one word that programs can rely on, for gateways.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Denied(_) => "denied",
            Self::RateExceeded { .. } => "rate",
            Self::Payload { .. } | Self::Schema { .. } => "schema",
            Self::PayloadTooLarge { .. }
            | Self::TooLargeForNode { .. }
            | Self::Keep(KeepError::TooLarge(_)) => "too_large",
            Self::Keep(KeepError::Full) => "full",
            Self::RulesMissing | Self::Keep(KeepError::NotStored(_)) => "unavailable",
            Self::TopicTooLong { .. } | Self::Keep(_) | Self::MinMembers => "invalid",
            Self::UnknownNode { .. } | Self::UnknownMember { .. } => "unknown",
            Self::TooFewMembers { .. } => "too_few_members",
            Self::TooManyAssured { .. }
            | Self::TooManyMembers { .. }
            | Self::TooManyGroups { .. }
            | Self::NoRoom => "busy",
            Self::Ended => "ended",
        }
    }

    /// Returns the error's text for a message on this topic, for gateways.
    pub fn text_for(&self, topic: &str) -> String {
        match self {
            Self::Payload { pointer, problem } => misfit(topic, pointer, problem),
            other => other.to_string(),
        }
    }
}

fn misfit(topic: &str, pointer: &str, problem: &str) -> String {
    let place = match problem.contains(pointer) {
        true => String::new(),
        false => format!("at {pointer}, "),
    };
    format!("payload does not fit the schema of {topic}: {place}{problem}")
}
