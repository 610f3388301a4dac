//! Tidings: process groups and pub/sub among agents on many nodes, without a central broker.
//!
//! A [`Node`] stores the topic memberships of the [`Session`]s on it. It gossips them until every
//! node of the cluster has the same view of all members. It delivers broadcasts over one
//! authenticated QUIC link to each peer. During a partition, each side goes on working. When the
//! partition heals, the view and the delivery recover by themselves.

mod access;
mod assured;
mod atomic_file;
mod batch;
mod broker;
mod changes;
mod config;
mod flow;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod headers;
mod instructions;
mod last_values;
mod limits;
mod local_cluster;
mod mailbox;
mod message;
mod node;
mod policy;
mod questions;
mod rates;
mod resumable;
mod routing;
mod schemas;
mod sender;
mod session;
mod spans;
mod stats;
mod streams;

pub use access::grant::Disallowed;
pub use access::handle::Access;
pub use access::permissions::{
    Denied, Permissions, Responses, RuleError, Rules, SubscribeRule, Visibility,
};
pub use assured::Assured;
pub use assured::acknowledger::Acknowledger;
pub use assured::outcome::{AssuredOptions, MemberOutcome, Outcome, Outcomes, WaitFor};
pub use assured::quorum::MIN_MEMBERS_HEADER;
pub use atomic_file::replace_file;
pub use changes::number::{CHANGE_HEADER, ChangeNumber};
pub use changes::position::Position;
pub use changes::recall::{Recall, Recalled};
pub use config::{Config, ConfigError, PORT};
pub use flow::congestion::Congestion;
pub use headers::{Headers, HeadersError};
pub use last_values::keep::{AGE_HEADER, KEEP_HEADER, KeepError};
pub use limits::Limits;
pub use local_cluster::{LocalCluster, LocalClusterError, NotJoinedError};
pub use mailbox::delivery::{Delivery, RecvError};
pub use mailbox::inbox::Inbox;
pub use mailbox::{MailboxConfig, Overflow};
pub use message::Message;
pub use node::Node;
pub use node::data_dir::{IncarnationError, RevokedError, SchemasError};
pub use node::error::{RenewError, StartError};
pub use node::seeds::{Seed, SeedError};
pub use node::telemetry::UsageMeter;
pub use policy::PolicyRules;
pub use questions::ask_gateway::{AskGatewayError, GATEWAY_QUESTION_BYTES_MAX};
pub use questions::everywhere::{NotEverywhere, UnconfirmedNode, UnconfirmedReason};
pub use questions::explanation::{
    Difference, ExplainedNode, Explanation, ObservedState, OtherView, ViewComparison,
};
pub use questions::gateway_questions::{
    GATEWAY_ANSWER_BYTES_MAX, GatewayQuestion, GatewayQuestions,
};
pub use rates::RateRule;
pub use rates::rate::{Rate, RateError};
pub use resumable::{InboxItem, ResumableInbox};
pub use schemas::SchemaRule;
pub use sender::Sender;
pub use session::publishing::{Audience, BroadcastOptions};
pub use session::receipt::Receipt;
pub use session::registry::OpenError;
pub use session::requests::{Answer, AnswerError, Asker, FROM_HEADER, Gathered, RequestError};
pub use session::session_error::{BroadcastError, PresenceError, SubscribeError, UnsubscribeError};
pub use session::{Observer, Session, SessionOptions, SubscribeOptions};
pub use spans::{Span, Spans, Step, TRACEPARENT_HEADER, TRACESTATE_HEADER};
pub use stats::Stats;
pub use stats::histogram::Distribution;
pub use stats::usage::{Published, Usage};
pub use streams::StreamOptions;
pub use streams::chunk_log::StreamEnd;
pub use streams::following::{Followed, Following};
pub use streams::stream_error::{FollowError, StreamError};
pub use streams::stream_id::{StreamId, StreamIdError};
pub use streams::stream_writer::{STREAM_END_HEADER, STREAM_OFFSET_HEADER, StreamWriter};
pub use tidings_bounds::{Count, CountError, Time, TimeError};
pub use tidings_identity::{
    Authority, AuthorityError, AuthorityKey, ClusterName, DamagedFile, Document, DocumentWatch,
    Documents, ForeignListError, Identity, IdentityError, Incarnation, LearnOutcome, NameError,
    NodeCertificate, NodeId, NodeRun, Policies, Renewable, RevocationList, RevocationListError,
    RevocationWatch, Revocations, RevokeError, SignPolicyError, SignedPolicy, SignedPolicyError,
    Validity, ValidityError,
};
pub use tidings_membership::{
    AgentName, AgentNameError, CLIENT_ADDRS_MAX, ClientAddr, ClientListeners, ClientListenersError,
    Config as GossipConfig, DescribeError, Event, Fault as GossipFault, GossipError, JoinError,
    Joins, ListenerWatch, METADATA_BYTES_MAX, Member, MemberId, Metadata, MetadataError,
    NodeSummary, Pattern, QUEUE_GROUP_BYTES_MAX, QueueGroup, QueueGroupError, SCHEMA_BYTES_MAX,
    Schema, SchemaDigest, SchemaError, Scope, ScopeError, Stamp, TOPIC_DESCRIPTION_BYTES_MAX,
    TOPIC_LABEL_BYTES_MAX, Topic, TopicError, TopicInfo, TopicInfoError, TopicPart, TopicRecord,
    TopicSummary, UpdateError, View, Watch, WatchFilter,
};
pub use tidings_transport::{
    BudgetShare, Carried, Config as LinksConfig, CongestionControl, LinkInfo, LinkNumber, LinkUp,
    MissingLink, Net, SystemNet,
};

// Former names, which keep working.
#[doc(hidden)]
pub use crate::{
    BudgetShare as Held, ClientListeners as ClientDoor, ClientListenersError as ClientDoorError,
    LearnOutcome as Learnt, ListenerWatch as DoorWatch, ObservedState as Seen,
    UnconfirmedNode as Lacking, UnconfirmedReason as Lack, ViewComparison as Testimony,
    Visibility as Sight, WatchFilter as Watched,
};

/// Runs the program in the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

#[doc = include_str!("guide.md")]
pub mod guide {}
