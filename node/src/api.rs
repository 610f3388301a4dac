//! The public modules of the library. They group names by what users want to do, whichever layer or
//! crate defines them.

#[cfg(doc)]
use crate::{Node, Session};

/// Permissions: what the sessions of an identity may publish, subscribe to, work on and see.
///
/// Give a session an [`Access`](crate::access::Access) in its [options](crate::SessionOptions::access).
pub mod access {
    pub use crate::core::access::grant::Disallowed;
    pub use crate::core::access::handle::Access;
    pub use crate::core::access::permissions::{
        Denied, Permissions, Responses, Right, RuleError, Rules, SubscribeRule, Visibility,
    };
    pub use crate::core::access::user::User;
    pub use crate::features::operations::Operation;
}

/// The agents of the cluster, with their identities, subscriptions and workers.
///
/// Start at [`Node::agents`].
pub mod agents {
    pub use crate::features::agents::agent::{
        Agent, AgentId, AgentIdError, AgentSubscription, AgentWorker,
    };
    pub use crate::features::agents::listing::{AgentFilter, AgentPage};
}

/// Assured (acknowledged) delivery: the publisher learns the outcome with each member.
///
/// Start at [`Session::broadcast_assured`].
pub mod assured {
    pub use crate::core::message::acknowledger::Acknowledger;
    pub use crate::features::assured::Assured;
    pub use crate::features::assured::outcome::{
        AssuredOptions, Copies, MemberOutcome, Outcome, Outcomes, WaitFor,
    };
    pub use crate::features::assured::quorum::MIN_MEMBERS_HEADER;
}

/// Backups of the data directory of a running node.
///
/// Start at [`Node::backup_files`].
pub mod backup {
    #[cfg(feature = "jobs")]
    pub use crate::features::jobs::store::merge::merge_stores;
    pub use crate::node::backup::{BackupFile, HISTORY_IS_INCOMPLETE, prepare_restored};
}

/// The numbered changes of MCP servers, which a replica can ask for after it has missed some.
///
/// Start at [`Session::recall`], or use the crate `tidings-mcp`.
pub mod changes {
    pub use crate::features::mcp_changes::number::{CHANGE_HEADER, ChangeNumber};
    pub use crate::features::mcp_changes::position::Position;
    pub use crate::features::mcp_changes::recall::{Recall, Recalled};
}

/// Claims: one holder for a topic, which makes the topic both a lock and an address.
///
/// Start at [`Session::claim`].
pub mod claims {
    pub use crate::features::claims::error::ClaimError;
    pub use crate::features::claims::listing::{ClaimInfo, ClaimPage};
    pub use crate::features::claims::options::{ClaimOptions, ClaimTtl};
    pub use crate::features::claims::reason::ClaimReason;
    pub use crate::features::claims::release::ForcedRelease;
    pub use crate::features::claims::ticket::Claimant;
    pub use crate::features::claims::wait::{ClaimWait, WaitCode};
    pub use crate::features::quorum::listing::{VoterInfo, Voters};
    pub use crate::session::claims::Claim;
}

/// The parts of a node's [`Config`](crate::Config) and of a session's mailbox.
pub mod config {
    pub use tidings_bounds::{Count, CountError, Time, TimeError, format_duration, parse_duration};
    pub use tidings_membership::Config as GossipConfig;
    pub use tidings_transport::{
        Config as LinksConfig, CongestionControl, Connecting, Net, Proxy, SystemNet, TcpOrigin,
    };

    pub use crate::core::limits::Limits;
    pub use crate::core::mailbox::{MailboxConfig, Overflow};
    pub use crate::node::config::{ConfigError, PORT};
    pub use crate::node::data_dir::cluster_record::{CLUSTER_RECORD, check_data_dir, data_dir_in};
    pub use crate::node::seeds::{Seed, SeedError};
}

/// The errors of nodes, sessions and names. The errors of a feature are in its module.
pub mod errors {
    pub use tidings_identity::NameError;
    pub use tidings_membership::{
        AgentNameError, GossipError, JoinError, METADATA_BYTES_MAX, MetadataError,
        QUEUE_GROUP_BYTES_MAX, QueueGroupError, ScopeError, TopicError, UpdateError,
    };

    pub use crate::core::mailbox::delivery::RecvError;
    pub use crate::core::message::headers::HeadersError;
    pub use crate::core::registry::OpenError;
    pub use crate::local_cluster::{LocalClusterError, NotJoinedError};
    pub use crate::node::data_dir::error::DataDirError;
    pub use crate::node::data_dir::{IncarnationError, RevokedError, SchemasError};
    pub use crate::node::error::StartError;
    pub use crate::session::errors::{
        BroadcastError, PresenceError, SubscribeError, UnsubscribeError,
    };
}

/// For gateways: programs that serve other programs' sessions over a protocol such as NATS or HTTP.
///
/// The servers of the `tidings` program use nothing but the public API. A gateway authenticates each
/// client, opens a [`Session`](crate::Session) with the client's [`Access`](crate::access::Access),
/// and translates. These methods exist for that purpose:
///
/// | To | Use |
/// | --- | --- |
/// | check permissions for something that the gateway serves itself | [`Node::may_see`], [`may_enter`](Node::may_enter), [`may_describe`](Node::may_describe); [`Session::may_ask`], [`may_listen`](Session::may_listen), [`may_subscribe`](Session::may_subscribe) |
/// | answer a client's request to the node | [`Session::answered_by_node`] |
/// | avoid reporting "no responders" just after the start | [`Session::seek_subscriber`] |
/// | keep a session that stands for no agent out of lists | [`Session::unlist`] |
/// | count its buffers in the node's memory budget | [`Session::hold`] |
/// | charge a client for anything else that it holds | [`Session::account`], [`Node::account`] |
/// | let a client read again what its connection has lost | [`ResumableInbox`](crate::gateway::ResumableInbox) |
/// | tell clients where the other nodes listen | [`Node::announce_listeners`], [`watch_listeners`](Node::watch_listeners) |
/// | call the same gateway on another node | [`Node::call`], [`calls`](Node::calls) |
/// | serve TLS on the port for peers | [`Node::guests`] |
/// | run tasks that end with the node | [`Node::spawn`], [`spawn_draining`](Node::spawn_draining) |
pub mod gateway {
    pub use tidings_bounds::accounts::{Account, Capacity, Charge, Refusal};
    pub use tidings_bounds::format_timestamp;
    pub use tidings_membership::{
        CLIENT_ADDRS_MAX, ClientAddr, ClientListeners, ClientListenersError, ListenerWatch,
    };
    pub use tidings_transport::{BudgetShare, Guest, TcpPath};

    pub use crate::core::atomic_file::{replace_file, sync_directory};
    pub use crate::core::broker::parcels::Burst;
    pub use crate::features::calls::calling::CallError;
    pub use crate::features::calls::{Call, CallBody, Caller, Calls};
    pub use crate::session::Observer;
    pub use crate::session::resumable::{InboxItem, ResumableInbox};
}

/// The history of topics, with which an agent that was away catches up.
///
/// Start at [`Session::subscribe_from`].
pub mod history {
    pub use crate::features::history::HistoryStats;
    pub use crate::features::history::cursor::{Cursor, CursorError, Start};
    pub use crate::features::history::error::HistoryError;
    pub use crate::features::history::notice::Notice;
    pub use crate::features::history::requests::HistoryPage;
    pub use crate::features::history::rules::{Retention, Rule};
    pub use crate::session::history::{History, HistoryChange};
}

/// Certificates, the cluster's authority, and the revocation lists that it signs.
pub mod identity {
    pub use tidings_identity::{
        Authorities, Authority, AuthorityError, AuthorityKey, ClusterName, DamagedFile, Document,
        DocumentWatch, Documents, ForeignListError, IdentityError, LearnOutcome, NodeCertificate,
        Renewable, RevocationList, RevocationListError, RevocationWatch, Revocations, RevokeError,
        Validity, ValidityError, read_pem,
    };

    pub use crate::node::error::RenewError;
    pub use crate::node::expiry::{ExpiryReports, ExpiryStage};
}

/// Jobs: messages that are stored until one worker has finished them.
///
/// Start at [`Session::submit`] and [`Session::work`].
#[cfg(feature = "jobs")]
pub mod jobs {
    pub use crate::core::disk::{Disk, DiskFile};
    pub use crate::features::jobs::actions::BulkChange;
    pub use crate::features::jobs::config::JobsConfig;
    pub use crate::features::jobs::error::JobError;
    pub use crate::features::jobs::guard::ScheduledRun;
    pub use crate::features::jobs::id::{JobId, JobIdError};
    pub use crate::features::jobs::info::{
        JobAction, JobChanges, JobCounts, JobFilter, JobInfo, JobPage, JobReceipt, JobState,
        JobStream, JobTopic, JobTopics, NextStream, PayloadStart, ScheduleHistory, StopReason,
    };
    pub use crate::features::jobs::options::{Due, JobOptions};
    pub use crate::features::jobs::schedule::{Schedule, ScheduleError};
    pub use crate::features::jobs::stats::{JobHandOver, JobStats, TopicBacklog};
    pub use crate::features::jobs::store::repair::{
        StoreRepair, StoreRepairError, count_unfinished, repair_store,
    };
    pub use crate::features::jobs::worker::{Job, RetryDelay, StopTimeout, Worker, WorkerControl};
    pub use crate::session::job_output::{JobFollowing, JobOutput};
    pub use crate::session::jobs::Jobs;
}

/// Kept (retained) messages: the last message of a topic, which later subscribers get first.
///
/// Start at [`Message::kept`](crate::Message::kept).
pub mod kept {
    pub use crate::features::kept::pending_receipt::PendingReceipt;
    pub use crate::features::kept::request::{AGE_HEADER, KEEP_HEADER, KeepError};
}

/// Statistics, the state of links, and spans for distributed tracing.
///
/// Start at [`Node::stats`], [`Node::links`] and [`Node::trace`].
pub mod monitoring {
    pub use tidings_bounds::accounts::{Accounts, ExplainedResource, Owner, Resource, Shortage};
    pub use tidings_membership::{Fault as GossipFault, Limit as MembershipLimit, ReachedLimit};
    pub use tidings_transport::{
        Carried, Checkup, Diagnosis, LinkInfo, LinkNumber, LinkPath, LinkUp, MissingLink,
        OpenPorts, PeerCheckup, SOCKET_BUFFER_BYTES, Verdict,
    };

    pub use crate::core::stats::Stats;
    pub use crate::core::stats::histogram::Distribution;
    pub use crate::core::stats::usage::{Published, Usage};
    pub use crate::features::spans::{Span, Spans, Step, TRACEPARENT_HEADER, TRACESTATE_HEADER};
    pub use crate::node::reachability::{LostPeer, Reachability, TestedSeed};
    pub use crate::node::telemetry::UsageMeter;
}

/// Publish rates and schemas, and the signed policy that gives them to all nodes.
///
/// Start at [`Node::limit_rates`] and [`Node::policies`].
pub mod policy {
    pub use tidings_identity::{Policies, SignPolicyError, SignedPolicy, SignedPolicyError};

    pub use crate::features::rates::RateRule;
    pub use crate::features::rates::rate::{Rate, RateError};
    pub use crate::features::schemas::SchemaRule;
    pub use crate::node::policy::PolicyRules;
}

/// Requests and their answers.
///
/// Start at [`Session::request`] and [`Session::gather`].
pub mod requests {
    pub use crate::core::message::sender_headers::FROM_HEADER;
    pub use crate::session::requests::{
        Answer, AnswerError, Asker, ERROR_CODE_HEADER, ERROR_HEADER, Gathered, RequestError,
        ResponderError,
    };
}

/// Streams: output that is written bit by bit, and that others can read from any point.
///
/// Start at [`Session::stream`].
pub mod streams {
    pub use crate::features::streams::StreamOptions;
    pub use crate::features::streams::chunk_log::StreamEnd;
    pub use crate::features::streams::directory::FoundStream;
    pub use crate::features::streams::following::{Followed, Following};
    pub use crate::features::streams::local_streams::StreamStats;
    pub use crate::features::streams::naming::NamedStreamOptions;
    pub use crate::features::streams::stream_error::{FollowError, STOPPED_REASON, StreamError};
    pub use crate::features::streams::stream_id::{StreamId, StreamIdError};
    pub use crate::features::streams::stream_writer::{
        STREAM_END_HEADER, STREAM_OFFSET_HEADER, StreamWriter,
    };
}

/// Descriptions of topics, and their schemas.
///
/// Start at [`Node::describe_topic`].
pub mod topics {
    pub use tidings_membership::{
        DescribeError, SCHEMA_BYTES_MAX, Schema, SchemaDigest, SchemaError, Stamp,
        TOPIC_DESCRIPTION_BYTES_MAX, TOPIC_LABEL_BYTES_MAX, TopicInfo, TopicInfoError, TopicPart,
        TopicRecord,
    };
}

/// The nodes and members of the cluster as this node sees them, and how other nodes' views compare.
///
/// Start at [`Node::view`], [`Node::watch`] and [`Node::explain`].
pub mod view {
    pub use tidings_identity::{Incarnation, NodeRun};
    pub use tidings_membership::{
        Event, Joins, NodeSummary, TopicSummary, View, Watch, WatchFilter,
    };

    pub use crate::features::everywhere::{NotEverywhere, UnconfirmedNode, UnconfirmedReason};
    pub use crate::features::explanation::{
        Difference, ExplainedNode, Explanation, ObservedState, OtherView, ViewComparison,
    };
}
