//! Cluster membership: gossips topics, members and nodes until every node has the same view.
//!
//! [`Membership::join`] adds a member on this node. A [`View`] is a snapshot of all members on
//! all nodes, and a [`Watch`] reports changes. Gossip messages travel over [`Links`], and the
//! changes of members from a [`ChangeWriter`] to a [`ChangeReader`], so this crate never opens a socket.

mod bucket;
mod changes;
mod checkpoint;
mod config;
mod contact;
mod credentials;
mod engine;
mod error;
mod event;
mod exchange;
mod fault;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod gossip;
mod guard;
mod health;
mod limits;
mod links;
mod members;
mod membership;
mod names;
mod network;
mod peers;
mod record_signer;
mod rounds;
mod stats;
mod view;
mod wire;

pub use changes::reader::{ChangeError, ChangeReader};
pub use changes::writer::ChangeWriter;
pub use config::{BUCKET_BYTES_MAX, BUCKETS_MAX, Config, ConfigError};
pub use credentials::{Credentials, UnixTime};
pub use error::{DescribeError, GossipError, JoinError, LeaveError, StartError, UpdateError};
pub use event::{Event, EventSink};
pub use fault::{Fault, Faults};
pub use limits::{Limit, ReachedLimit};
pub use links::{GOSSIP_BYTES_MAX, Links};
pub use members::entry::Profile;
pub use members::quota::MembershipQuota;
pub use membership::{Membership, Task};
pub use names::agent_name::{AGENT_NAME_BYTES_MAX, AgentName, AgentNameError};
pub use names::client_listeners::{
    CLIENT_ADDRS_MAX, ClientAddr, ClientListeners, ClientListenersError,
};
pub use names::member_id::{MemberId, MemberIdError, MemberIds};
pub use names::metadata::{METADATA_BYTES_MAX, Metadata, MetadataError};
pub use names::pattern::Pattern;
pub use names::queue_group::{QUEUE_GROUP_BYTES_MAX, QueueGroup, QueueGroupError};
pub use names::schema::{SCHEMA_BYTES_MAX, Schema, SchemaDigest, SchemaError};
pub use names::scope::{SCOPE_BYTES_MAX, Scope, ScopeError};
pub use names::topic::{TOPIC_BYTES_MAX, Topic, TopicError};
pub use names::topic_info::{
    Stamp, TOPIC_DESCRIPTION_BYTES_MAX, TOPIC_LABEL_BYTES_MAX, TopicInfo, TopicInfoError,
    TopicPart, TopicRecord,
};
pub use network::Network;
pub use stats::{Pause, Stats};
pub use tidings_bounds::TokenBucket;
pub use view::joins::Joins;
pub use view::topic_fingerprint::{ShownVersion, TopicFingerprint};
pub use view::watch::{ListenerWatch, TopicWatch, Watch};
pub use view::watch_filter::WatchFilter;
pub use view::{Member, NodeSummary, TopicSummary, View};

/// Runs the program in the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
