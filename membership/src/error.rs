use std::error::Error;

use crate::config::ConfigError;
use crate::names::topic_info::TopicInfoError;

/// Membership did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid membership config")]
    Config(#[from] ConfigError),
    /// The node cannot sign its records.
    #[error("cannot sign the node's gossip records")]
    Sign(#[from] tidings_identity::SignError),
}

/// A membership was not made. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The member is already in this topic.
    #[error("the member has already joined this topic")]
    AlreadyMember,
    /// The memberships of this node would exceed its limit.
    #[error(
        "with this membership, the node's memberships would take {bytes} bytes, the limit is \
         {bytes_max}: raise gossip.memberships_bytes_max, or move agents to other nodes"
    )]
    Full {
        /// The bytes that they would take.
        bytes: usize,
        /// The limit ([`Config::memberships_bytes_max`](crate::Config::memberships_bytes_max)).
        bytes_max: usize,
    },
    /// None of the topic's buckets has room. A node does not return this, because its links carry the
    /// memberships that do not fit into gossip.
    #[error(
        "the membership does not fit into any of the topic's {buckets} gossip buckets of \
         {bytes_max} bytes: configure more buckets"
    )]
    BucketsFull {
        /// The number of buckets that the topic may use.
        buckets: usize,
        /// The longest text of each, in bytes.
        bytes_max: usize,
    },
    /// The holder would take more of the node's room than it leaves free for others.
    #[error(
        "with this membership, the session would take {bytes} bytes of the node's room for \
         memberships, more than the {left} bytes left for others: raise gossip.memberships_bytes_max, or \
         move agents to other nodes"
    )]
    Crowded {
        /// The bytes that the holder would take ([`MembershipQuota`](crate::MembershipQuota)).
        bytes: usize,
        /// The bytes that would be free.
        left: usize,
    },
}

/// A membership was not ended. Nothing has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaveError {
    /// This node has no such membership.
    #[error("there is no such membership on this node")]
    NotAMember,
}

/// The metadata of memberships was not replaced. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// This node has no such membership.
    #[error("there is no such membership on this node")]
    NotAMember,
    /// The memberships of this node would exceed its limit.
    #[error(
        "with this metadata, the node's memberships would take {bytes} bytes, the limit is \
         {bytes_max}: raise gossip.memberships_bytes_max, use less metadata, or move agents to \
         other nodes"
    )]
    Full {
        /// The bytes that they would take.
        bytes: usize,
        /// The limit ([`Config::memberships_bytes_max`](crate::Config::memberships_bytes_max)).
        bytes_max: usize,
    },
    /// None of the topic's buckets has room. A node does not return this, because its links carry the
    /// memberships that do not fit into gossip.
    #[error(
        "the metadata does not fit into any of the topic's {buckets} gossip buckets of {bytes_max} \
         bytes: use less metadata, or configure more buckets"
    )]
    BucketsFull {
        /// The number of buckets that the topic may use.
        buckets: usize,
        /// The longest text of each, in bytes.
        bytes_max: usize,
    },
    /// The holder would take more of the node's room than it leaves free for others.
    #[error(
        "with this metadata, the session would take more of the node's room for memberships than \
         the {left} bytes left for others: use less metadata, or move agents to other nodes"
    )]
    Crowded {
        /// The bytes that would be free.
        left: usize,
    },
}

/// A topic was not described. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DescribeError {
    /// A field is invalid.
    #[error(transparent)]
    Info(#[from] TopicInfoError),
    /// The schema cannot be used.
    #[error("cannot use the topic's schema: {problem}")]
    Schema {
        /// The reason.
        problem: String,
    },
    /// This node already describes as many topics as it may.
    #[error(
        "the node may describe at most {max} topics in {bytes_max} bytes: name a schema by its \
         digest, or use another node"
    )]
    Full {
        /// The greatest number of topics.
        max: usize,
        /// The greatest number of bytes of all descriptions.
        bytes_max: usize,
    },
    /// The current description already has the latest possible time.
    #[error("cannot replace the topic's description: it already has the latest possible time")]
    Time,
}

/// Gossip has failed for good. The view no longer follows the cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GossipError {
    /// The gossip task has panicked.
    #[error("gossip has stopped unexpectedly")]
    Broken(#[source] Box<dyn Error + Send + Sync>),
}
