//! Sessions: the connection through which one agent uses its node.
//!
//! A session checks limits, permissions and schemas, then hands messages to the broker
//! and memberships to the cluster's state. It never delivers a message itself, and
//! ending it never delays other agents.

// rustdoc lists the methods of modules in this order, so the common ones come first.
mod publishing;
mod subscriptions;

mod admission;
mod agents;
pub(crate) mod audience;
pub(crate) mod claims;
mod ending;
pub(crate) mod errors;
pub(crate) mod inbox;
mod instructions;
#[cfg(feature = "jobs")]
pub(crate) mod job_output;
#[cfg(feature = "jobs")]
pub(crate) mod jobs;
pub(crate) mod joining;
mod loops;
mod permissions;
pub(crate) mod requests;
pub(crate) mod resumable;
mod resuming;
mod send_path;
mod senders;
mod streams;

mod gateways;
pub(crate) mod history;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tidings_bounds::RecentCases;
use tidings_bounds::accounts::{
    Account, Accounts, Capacity, Charge, ExplainedResource, Owner, Refusal, Resource,
};
use tidings_identity::SignedPolicy;
use tidings_membership::{
    AgentName, MemberId, MemberIds, Membership, MembershipQuota, Metadata, Pattern, QueueGroup,
    Scope,
};
use tidings_transport::{Budget, Transport};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::inbox::Inbox;
pub(crate) use self::loops::LoggedLoops;
use crate::core::access::grant::Grant;
use crate::core::access::handle::{Access, Holder, SessionSlot};
use crate::core::broker::Broker;
use crate::core::clock::Clock;
use crate::core::flow::congestion::Congestion;
use crate::core::flow::full_queues::FullQueues;
use crate::core::limits::Limits;
use crate::core::mailbox::delivery::RecvError;
use crate::core::mailbox::{Mailbox, MailboxConfig, Undelivered};
use crate::core::message::sender::Sender;
use crate::core::questions::long_polls::LongPolls;
use crate::core::registry::{OpenError, Registry, SessionId};
use crate::core::routing::scopes::HeldRoutes;
use crate::core::stats::usage::UsageSwitch;
use crate::features::Features;
use crate::features::calls::CallReceivers;
use crate::features::claims::service::Claims;
use crate::features::history::followers::Followers;
use crate::features::quorum::service::Quorum;
use crate::features::resume_key::Mark;
use crate::features::streams::local_streams::LocalStreams;
use crate::features::streams::naming::Naming;

/// How a session is opened.
#[derive(Debug, Clone, Default)]
pub struct SessionOptions {
    /// The scope of all its topics.
    pub scope: Scope,
    /// The agent's name, which its members show.
    pub agent: Option<AgentName>,
    /// The bounds of its mailbox.
    pub mailbox: MailboxConfig,
    /// How its messages are treated when a queue applies backpressure.
    pub congestion: Congestion,
    /// Its permissions. By default it may do everything.
    pub access: Access,
}

/// How a session subscribes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubscribeOptions {
    /// A tag for the caller's own use. It comes back with every delivery and means
    /// nothing to the node.
    pub tag: u64,
    /// The queue group of the membership. By default it is in none and receives every message.
    ///
    /// Of all members in groups of this name, whatever their patterns, one receives each
    /// message. Members take turns over all nodes.
    pub queue: Option<QueueGroup>,
    /// The metadata of the membership, which other nodes see from the start.
    pub metadata: Metadata,
}

/// An agent's access to topics. Gateways and embedders alike use it for everything they do.
///
/// A session comes with an [`Inbox`] that receives everything the session subscribes
/// to. Each subscriber receives the messages of one session in the order in which they
/// were published, over all topics, and none twice. The order between different
/// sessions is undefined, because they take turns on the way.
///
/// Dropping the session ends its memberships. Messages that still wait in the inbox are
/// lost and counted, except that those for a queue group go to its other members. Up to
/// 256 memberships are out of this node's view when the drop returns. A task of the node
/// ends larger sessions within milliseconds, without delaying the caller or other agents.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use tidings::{AgentName, BroadcastOptions, Config, Message, Node, Scope, SessionOptions};
///
/// let node = Node::start(Config::default(), None).await?;
/// let (session, _inbox) = node.session(SessionOptions {
///     agent: Some(AgentName::parse("planner")?),
///     ..SessionOptions::default()
/// })?;
/// let member = session.subscribe(&"kb.*".parse()?)?;
/// assert_eq!(node.members(&Scope::default(), &"kb.updates".parse()?).len(), 1);
///
/// let receipt = session.broadcast(Message::new("kb.updates".parse()?, "rebuilt"))?;
/// assert_eq!(receipt.local, 1);
/// let options = BroadcastOptions { skip_own: true, ..Default::default() };
/// let others = session.broadcast_with(Message::new("kb.updates".parse()?, "again"), options)?;
/// assert_eq!(others.local, 0);
///
/// session.unsubscribe(member)?;
/// assert!(node.topics().is_empty());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Session {
    pub(crate) state: Arc<SessionState>,
}

/// Observes a session without keeping it open. A gateway uses it to report on its clients.
#[derive(Debug, Clone)]
pub struct Observer(Weak<SessionState>);

/// The sessions of a node and what they share.
#[derive(Debug)]
pub(crate) struct Sessions {
    pub(crate) broker: Arc<Broker>,
    pub(crate) features: Arc<Features>,
    pub(crate) membership: Membership,
    pub(crate) quorum: Arc<Quorum>,
    /// None for a node on its own.
    pub(crate) transport: Option<Transport>,
    pub(crate) limits: Limits,
    /// The node's own access to its memory budget, and through it to all accounts.
    pub(crate) budget: Arc<Budget>,
    pub(crate) clock: Clock,
    /// Until this time, the node may not know all subscribers on other nodes. None for a node
    /// without seeds.
    pub(crate) joins_until: Option<Instant>,
    pub(crate) open: Registry<SessionState>,
    /// The policy whose rules were applied last.
    pub(crate) applied_policy: Mutex<Option<SignedPolicy>>,
    /// Cancelled at the start, or once a damaged policy has been replaced.
    pub(crate) has_policy: CancellationToken,
    /// Cancelled when the node begins to leave, or stops.
    pub(crate) leaving: CancellationToken,
    pub(crate) logged_loops: LoggedLoops,
    /// Paces the warnings about messages that exceed the limit of a peer.
    pub(crate) logged_peer_limit: RecentCases<(), ()>,
    pub(crate) usage: UsageSwitch,
    pub(crate) member_ids: Mutex<MemberIds>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) naming: Naming,
    pub(crate) polls: LongPolls,
    pub(crate) calls: CallReceivers,
    pub(crate) claims: Arc<Claims>,
    /// Sends ended sessions with many memberships or waiting messages to the task that cleans them
    /// up.
    pub(crate) ended: mpsc::UnboundedSender<(Arc<SessionState>, Remains)>,
}

/// The remaining memberships of a session that has ended, and the messages that other members of
/// its queue groups can still receive.
pub(crate) type Remains = (HashMap<MemberId, Subscription>, Undelivered);

/// The part of a session that its node can end.
#[derive(Debug)]
pub(crate) struct SessionState {
    pub(crate) id: SessionId,
    pub(crate) node: Arc<Sessions>,
    pub(crate) routes: HeldRoutes,
    agent: Option<AgentName>,
    sender: ArcSwap<Sender>,
    /// Whether it counts among the sessions that ask for senders.
    shows_senders: AtomicBool,
    /// Whether it has ever started a worker for jobs.
    has_worked: AtomicBool,
    /// Set if its agent can resume its work in another session.
    mark: OnceLock<Mark>,
    /// Whether the session's jobs and claims are waiting for the agent to resume them.
    is_suspended: AtomicBool,
    /// Whether lists of agents show it.
    is_listed: AtomicBool,
    mailbox: Arc<Mailbox>,
    /// Set once a subscription follows the history. The inbox shares it.
    followers: Arc<OnceLock<Followers>>,
    /// The memory budget. Its account is charged for everything that the node holds for this
    /// session.
    budget: Arc<Budget>,
    pub(crate) congestion: Congestion,
    /// Whether it has ended. It subscribes to nothing and publishes nothing from then on.
    pub(crate) ended: AtomicBool,
    subscriptions: Mutex<Subscriptions>,
    claims: Mutex<ClaimUsage>,
    /// The number of the last change that made or updated one of its memberships, or 0.
    last_change: AtomicU64,
    /// The queues that ask this session to wait before its next message.
    pub(crate) full_queues: FullQueues,
    /// The common part of the topics of its reply inboxes, set by the first request.
    /// `reply_inboxes` counts them.
    pub(crate) inbox: OnceLock<MemberId>,
    pub(crate) reply_inboxes: AtomicU64,
    /// Its permissions; none if it may do everything.
    pub(crate) grant: Option<Arc<Grant>>,
    pub(crate) access: Access,
    /// Its slot among the sessions that share its access.
    slot: Option<SessionSlot>,
}

/// The memberships of a session, and their share of the node's room for memberships.
#[derive(Debug)]
struct Subscriptions {
    made: HashMap<MemberId, Subscription>,
    /// The metadata of those memberships that have any.
    metadata: HashMap<MemberId, Metadata>,
    share: MembershipQuota,
    /// Kept equal to the bytes in `share`.
    charge: Charge,
}

impl Subscriptions {
    fn update_charge(&mut self) {
        self.charge.set(self.share.bytes());
    }
}

/// A session's claims, and the room that their tickets take.
#[derive(Debug, Default)]
struct ClaimUsage {
    /// Each ticket holds a clone, so the reference count gives the number of tickets. An abandoned
    /// claim keeps its clone until its TTL has passed.
    tickets: Arc<()>,
    /// The bytes that their subscriptions will count.
    bytes: usize,
    share: MembershipQuota,
}

/// The pattern of a membership, and its queue group.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Subscription {
    pattern: Pattern,
    queue: Option<QueueGroup>,
}

impl Sessions {
    pub(crate) fn open(
        self: &Arc<Self>,
        mut options: SessionOptions,
    ) -> Result<(Session, Inbox), OpenError> {
        let slot = options.access.reserve_slot()?;
        let grant = Grant::new(&options.access, &self.broker.counters);
        let account = self.accounts().open(match options.access.name() {
            "" => Owner::Connection(options.agent.as_ref().map_or("", AgentName::as_str).into()),
            _ => options.access.owner(),
        });
        let charge = self.charge_session(&account, &options.access)?;
        let budget = Arc::new(self.budget.for_account(Arc::clone(&account)));
        let mailbox = Arc::new(Mailbox::new(options.mailbox, &budget));
        if let Some(user) = options.access.user() {
            options.agent = Some(user.agent().clone());
            mailbox.disable_backpressure();
        }
        let state = self.open.open(charge, |id| SessionState {
            id,
            node: Arc::clone(self),
            routes: self.broker.routes(&options.scope),
            sender: ArcSwap::from_pointee(
                options
                    .access
                    .sender(&self.broker.node, options.agent.as_ref()),
            ),
            shows_senders: AtomicBool::new(false),
            has_worked: AtomicBool::new(false),
            mark: OnceLock::new(),
            is_suspended: AtomicBool::new(false),
            is_listed: AtomicBool::new(true),
            agent: options.agent,
            mailbox: Arc::clone(&mailbox),
            followers: Arc::default(),
            budget,
            congestion: options.congestion,
            ended: AtomicBool::new(false),
            subscriptions: Mutex::new(Subscriptions {
                made: HashMap::new(),
                metadata: HashMap::new(),
                share: self.membership.share(),
                charge: account.charge_unchecked(Resource::Memberships, 0),
            }),
            claims: Mutex::default(),
            last_change: AtomicU64::new(0),
            full_queues: FullQueues::default(),
            inbox: OnceLock::new(),
            reply_inboxes: AtomicU64::new(0),
            grant: grant.clone(),
            access: options.access,
            slot,
        })?;
        if let Some(slot) = &state.slot
            && !slot.fill(state.clone())
        {
            state.end(RecvError::Withdrawn);
            return Err(OpenError::Withdrawn);
        }
        // The role may have changed before the access knew of this session.
        state.update_sender();
        let owner = (state.id, options.scope);
        let sources = (mailbox, Arc::clone(&state.followers));
        let inbox = Inbox::new(sources, &self.broker, &self.features, owner, grant);
        Ok((Session { state }, inbox))
    }

    fn charge_session(&self, account: &Arc<Account>, access: &Access) -> Result<Charge, OpenError> {
        let max = self.limits.sessions_max.get();
        let own_max = access.sessions_max().unwrap_or(usize::MAX);
        let charge = account.charge(
            SESSIONS,
            1,
            Capacity::of(max).elastic().for_account(own_max),
        );
        charge.map_err(|refusal| match refusal {
            _ if self.has_stopped() => OpenError::NodeStopped,
            Refusal::OwnLimit => OpenError::TooManyOfIdentity { max: own_max },
            Refusal::KeptForOthers | Refusal::Full => OpenError::TooMany { max },
        })
    }

    pub(crate) fn accounts(&self) -> &Arc<Accounts> {
        self.budget.account().accounts()
    }

    /// Makes the schemas of the topic descriptions in the current view apply.
    pub(crate) fn apply_descriptions(&self) {
        self.features.schemas.follow(&self.membership.view());
    }

    /// Whether the node is leaving or has left.
    pub(crate) fn has_stopped(&self) -> bool {
        self.open.is_stopped()
    }

    pub(crate) fn next_member(&self) -> MemberId {
        let unix_ms = self.clock.unix_ms();
        self.member_ids.lock().next(unix_ms)
    }
}

impl SessionState {
    pub(crate) fn account(&self) -> &Arc<Account> {
        self.budget.account()
    }
}

impl Session {
    /// Returns the scope of the session.
    pub fn scope(&self) -> &Scope {
        &self.state.routes.scope
    }

    /// Returns an observer of the session.
    pub fn observer(&self) -> Observer {
        Observer(Arc::downgrade(&self.state))
    }
}

impl Observer {
    /// Returns the topics and patterns that the session is subscribed to, in no particular
    /// order, once for each membership. Returns none once the session has ended.
    pub fn patterns(&self) -> Vec<Pattern> {
        let Some(session) = self.0.upgrade() else {
            return Vec::new();
        };
        let subscriptions = session.subscriptions.lock();
        let made = subscriptions.made.values();
        made.map(|subscription| subscription.pattern.clone())
            .collect()
    }

    /// The bytes that wait in the mailbox of the session.
    pub fn waiting_bytes(&self) -> usize {
        let session = self.0.upgrade();
        session.map_or(0, |session| session.mailbox.waiting_bytes())
    }
}

/// The number of memberships that are ended in one step, which takes some hundred microseconds.
const ENDED_AT_ONCE_MAX: usize = 256;

const SESSIONS: ExplainedResource = Resource::Sessions.explained(
    "further sessions",
    "raise limits.sessions_max, or set sessions_max in roles",
);
