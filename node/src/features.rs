//! The features that build on the [core](crate::core), each in a folder or file of its own.
//!
//! A feature knows neither sessions nor the node. Those that act on messages are collected in
//! [`Features`], and are called at the stages of the send path (`session/send_path.rs`) and of the
//! receive path (`node/receiving.rs`).

pub(crate) mod agents;
pub(crate) mod assured;
pub(crate) mod broadcast_error;
pub(crate) mod calls;
pub(crate) mod claims;
pub(crate) mod everywhere;
pub(crate) mod explanation;
pub(crate) mod frame_marks;
pub(crate) mod history;
#[cfg(feature = "jobs")]
pub(crate) mod jobs;
pub(crate) mod kept;
pub(crate) mod last_values;
pub(crate) mod mcp_changes;
pub(crate) mod notary;
pub(crate) mod operations;
pub(crate) mod quorum;
pub(crate) mod rates;
pub(crate) mod release_0_6;
pub(crate) mod resume_key;
pub(crate) mod schemas;
pub(crate) mod spans;
pub(crate) mod streams;
pub(crate) mod tool_rules;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use tidings_identity::Incarnation;
use tokio::sync::Semaphore;

use self::agents::listing::LISTINGS_MAX;
use self::assured::exchange::AssuredMessages;
use self::everywhere::barriers::Barriers;
use self::history::Histories;
use self::history::record::Origin;
#[cfg(feature = "jobs")]
use self::jobs::router::Router;
use self::kept::KeptMessages;
use self::last_values::LastValues;
use self::mcp_changes::McpChanges;
use self::rates::Rates;
use self::schemas::Schemas;
use self::spans::Tracer;
use self::streams::inbound_feeds::InboundFeeds;
use crate::core::broker::Broker;
use crate::core::clock::Clock;
use crate::core::limits::Limits;

/// The state of the features that act on messages.
#[derive(Debug)]
pub(crate) struct Features {
    /// A permit for each page of agents that is being filled.
    pub(crate) agent_listings: Semaphore,
    pub(crate) assured: AssuredMessages,
    pub(crate) barriers: Arc<Barriers>,
    pub(crate) mcp_changes: Arc<McpChanges>,
    pub(crate) feeds: Arc<InboundFeeds>,
    pub(crate) histories: Arc<Histories>,
    #[cfg(feature = "jobs")]
    pub(crate) jobs: Arc<Router>,
    pub(crate) kept: Arc<KeptMessages>,
    pub(crate) last_values: Arc<LastValues>,
    pub(crate) rates: Rates,
    pub(crate) schemas: Schemas,
    /// Set once somebody collects spans.
    pub(crate) tracer: OnceLock<Tracer>,
    /// The number of sessions that want to know the senders of messages.
    pub(crate) sender_askers: AtomicUsize,
}

impl Features {
    pub(crate) fn new(
        broker: &Arc<Broker>,
        incarnation: Incarnation,
        limits: &Limits,
        mcp_changes: McpChanges,
        feeds: Arc<InboundFeeds>,
        #[cfg(feature = "jobs")] jobs: Arc<Router>,
        clock: Clock,
    ) -> Self {
        let last_values = Arc::new(LastValues::new(clock.clone()));
        let node = broker.node.clone();
        let origin = Origin { node, incarnation };
        let histories = Histories::new(origin, &last_values, &broker.counters, limits, clock);
        Self {
            agent_listings: Semaphore::new(LISTINGS_MAX),
            assured: AssuredMessages::new(broker),
            barriers: Arc::default(),
            mcp_changes: Arc::new(mcp_changes),
            feeds,
            histories: Arc::new(histories),
            #[cfg(feature = "jobs")]
            jobs,
            kept: Arc::new(KeptMessages::new(broker, &last_values)),
            last_values,
            rates: Rates::default(),
            schemas: Schemas::default(),
            tracer: OnceLock::new(),
            sender_askers: AtomicUsize::new(0),
        }
    }

    /// Whether messages in mailboxes need their senders. Rates need them too, to log which two
    /// agents are answering each other in a loop.
    pub(crate) fn shows_senders(&self) -> bool {
        self.sender_askers.load(Relaxed) > 0 || self.rates.any()
    }
}
