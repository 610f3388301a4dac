//! The node: starts all its parts, connects them, and ends them.
//!
//! This is the only place that connects membership with transport. Messages from peers enter
//! through [receiving], and those of agents through their sessions.

// rustdoc lists the methods of modules in this order, so `start` comes first.
mod start;

mod answering;
pub(crate) mod backup;
mod change_streams;
mod claims;
pub(crate) mod config;
pub(crate) mod data_dir;
pub(crate) mod error;
pub(crate) mod expiry;
#[cfg(feature = "jobs")]
mod jobs;
mod known_peers;
mod last_values;
mod own_addrs;
pub(crate) mod policy;
mod quorum;
pub(crate) mod reachability;
mod receiving;
mod recovery;
mod search;
pub(crate) mod seeds;
mod solitude;
mod stored;
mod stored_holders;
mod tasks;
pub(crate) mod telemetry;
mod wiring;

mod fence_bound;
mod gateways;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidings_bounds::accounts::Accounts;
use tidings_identity::{ClusterName, Identity, Incarnation, NodeId, Revocations, Validity};
use tidings_membership::{
    DescribeError, GossipError, Member, NodeSummary, Pattern, ReachedLimit, Scope, Topic,
    TopicInfo, TopicRecord, TopicSummary, View, Watch, WatchFilter,
};
use tidings_transport::{Checkup, LinkInfo, Net, Transport};
use tokio::sync::{OnceCell, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use self::config::Config;
use self::data_dir::cluster_record::ClusterRecord;
use self::data_dir::lock::DirLock;
use self::error::RenewError;
use self::last_values::succession;
use self::search::{SEARCH_MAX, Search};
use crate::core::backup_disk::BackupDisk;
use crate::core::registry::OpenError;
use crate::core::stats::Stats;
use crate::features::agents::listing::{AgentFilter, AgentPage, Sources};
use crate::features::agents::wire::AgentsQuery;
use crate::features::claims::service::Phase;
use crate::features::explanation::Explanation;
use crate::features::history::HistoryStats;
use crate::features::history::file::HistoryFile;
#[cfg(feature = "jobs")]
use crate::features::jobs::service::Service;
use crate::features::kept::file::KeptFile;
use crate::features::quorum::lessees::Work;
use crate::features::quorum::participant::Legacy;
use crate::features::streams::local_streams::StreamStats;
use crate::features::{explanation, schemas};
use crate::session::inbox::Inbox;
use crate::session::{Session, SessionOptions, Sessions};

/// A node of a cluster. It stores the memberships of its sessions, knows those of all
/// other nodes, and delivers broadcasts among them.
///
/// `Node` is cheap to clone; all clones are the same node. If the last clone is dropped
/// without [`leave`](Self::leave), the other nodes see a crash: they notice it once
/// their failure detector does.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use tidings::{Config, Node, Scope, SessionOptions};
///
/// // On its own. With an identity, and the address of a seed, it would join a cluster.
/// let node = Node::start(Config::default(), None).await?;
/// let (session, _inbox) = node.session(SessionOptions::default())?;
/// session.subscribe(&"tool:llm:*".parse()?)?;
/// assert_eq!(node.members(&Scope::default(), &"tool:llm:req-123".parse()?).len(), 1);
/// assert_eq!(node.topics()[0].pattern.as_str(), "tool:llm:*");
/// node.leave().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Node {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    config: Config,
    cluster: ClusterName,
    incarnation: Incarnation,
    sessions: Arc<Sessions>,
    search: Arc<Search>,
    /// Limits how many addresses are diagnosed at a time.
    diagnoses: Semaphore,
    /// None without a data directory.
    kept_file: Option<Arc<KeptFile>>,
    history_file: Option<Arc<HistoryFile>>,
    /// None unless the stores are in the data directory.
    backup_disk: Option<Arc<BackupDisk>>,
    /// A task owns the lock, so that a clone of a node that has stopped does not keep it.
    dir_lock: Weak<DirLock>,
    /// None without a data directory, and for a node on its own.
    cluster_record: Option<watch::Sender<ClusterRecord>>,
    data_dir_warning: Option<String>,
    #[cfg(feature = "jobs")]
    jobs: Arc<Service>,
    net: Arc<dyn Net>,
    tasks: TaskTracker,
    /// The tasks that a graceful leave waits for. They are in `tasks` as well.
    draining: TaskTracker,
    /// Set once the node has left.
    left: OnceCell<()>,
    jobs_closed: CancellationToken,
    token: CancellationToken,
}

impl Node {
    /// The node's name.
    pub fn name(&self) -> &NodeId {
        &self.inner.sessions.broker.node
    }

    /// The cluster's name.
    pub fn cluster(&self) -> &ClusterName {
        &self.inner.cluster
    }

    /// The node's incarnation. Each run of the node has a greater one than the run before.
    pub fn incarnation(&self) -> Incarnation {
        self.inner.incarnation
    }

    /// The address that peers use; none for a node on its own.
    pub fn addr(&self) -> Option<SocketAddr> {
        self.transport().map(Transport::advertise)
    }

    /// The configuration that the node was started with.
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    /// Says why the data directory may be the wrong one, if its last node had another name or authority.
    pub fn data_dir_warning(&self) -> Option<&str> {
        self.inner.data_dir_warning.as_deref()
    }

    /// The period in which the node's certificate is valid; none for a node on its own.
    pub fn certificate(&self) -> Option<Validity> {
        self.transport().map(Transport::validity)
    }

    /// The revocations that the node knows; none for a node on its own.
    ///
    /// A list that [`learn`](Revocations::learn) adds here is sent to all other nodes
    /// and stored in the data directory.
    pub fn revocations(&self) -> Option<&Revocations> {
        self.transport().map(Transport::revocations)
    }

    /// Replaces the node's certificate, key and authorities. The new identity must have
    /// the same node and cluster name.
    ///
    /// Handshakes use it from now on. Links that are up stay up, with two exceptions. A link
    /// is closed within a second if its peer would no longer be admitted. When this node's
    /// old certificate expires, its peers close their links to it and new ones replace them.
    ///
    /// # Errors
    /// See [`RenewError`]; the node keeps its old identity then.
    pub fn renew(&self, identity: &Identity) -> Result<(), RenewError> {
        let transport = self.transport().ok_or(RenewError::Alone)?;
        let (signer, trust) = (identity.signer(), identity.trust()?);
        transport.renew(identity)?;
        let credentials = wiring::credentials(signer, trust, transport, &self.inner.net);
        #[cfg(feature = "jobs")]
        self.inner.jobs.router.renew(credentials.clone());
        self.sessions()
            .features
            .histories
            .notary
            .renew(credentials.clone());
        self.inner.sessions.membership.renew(credentials);
        if let Some(record) = &self.inner.cluster_record {
            record.send_replace(ClusterRecord::of(identity));
        }
        Ok(())
    }

    /// The time at which the node started, since the Unix epoch.
    pub fn started_unix(&self) -> Duration {
        self.inner.sessions.clock.unix_at_start()
    }

    /// The time since the Unix epoch. It never steps back while the node runs.
    pub fn unix_time(&self) -> Duration {
        self.inner.sessions.clock.unix_steady()
    }

    /// Opens a session and its inbox.
    ///
    /// # Errors
    /// When too many sessions are open, or the node is leaving.
    pub fn session(&self, options: SessionOptions) -> Result<(Session, Inbox), OpenError> {
        self.inner.sessions.open(options)
    }

    /// Returns the members that a broadcast on this topic would reach, as far as this node
    /// knows, in no particular order. For a pattern with wildcards it returns the members
    /// that subscribed to exactly that pattern; [`View::members_matching`] returns all that
    /// overlap it. An unknown scope or topic has no members.
    pub fn members(&self, scope: &Scope, pattern: &Pattern) -> Vec<Member> {
        self.view().members(scope, pattern)
    }

    /// Returns the [`members`](Self::members) that are on this node.
    pub fn local_members(&self, scope: &Scope, pattern: &Pattern) -> Vec<Member> {
        self.view().local_members(scope, pattern)
    }

    /// Returns a page of the cluster's agents: all open sessions, whether or not they have
    /// subscriptions. It asks the live nodes, and waits two seconds for each answer. Pages are not a
    /// snapshot, so an agent that comes or goes meanwhile may be missing.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::agents::AgentFilter;
    /// use tidings::{Config, Node, SessionOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (session, _inbox) = node.session(SessionOptions::default())?;
    /// session.subscribe(&"kb.*".parse()?)?;
    ///
    /// let page = node.agents(AgentFilter::default()).await;
    /// assert_eq!(page.agents[0].subscriptions[0].topic.as_str(), "kb.*");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn agents(&self, filter: AgentFilter) -> AgentPage {
        let sessions = self.sessions();
        let _turn = sessions.features.agent_listings.acquire().await;
        let sources = Sources {
            view: &self.view(),
            transport: self.transport(),
            node: self.name(),
            local: |query: &AgentsQuery| sessions.agents(query),
        };
        sources.list(filter).await
    }

    /// Returns all topics and patterns that have members.
    pub fn topics(&self) -> Vec<TopicSummary> {
        self.view().topics()
    }

    /// Returns the [`topics`](Self::topics) that have members on this node.
    pub fn local_topics(&self) -> Vec<TopicSummary> {
        self.view().local_topics()
    }

    /// Publishes information about a topic to the cluster and replaces what was known
    /// of it. Empty information removes it. The topic needs no members.
    ///
    /// This node shows the new information at once, connected nodes within milliseconds. When
    /// several nodes set it at the same time, all nodes end up with the one that has the greater
    /// [`Stamp`](crate::topics::Stamp). The information lasts while any node that has described
    /// this topic is running. With a schema it lasts as long as any node runs or has a data
    /// directory, for up to 1,024 topics or 4 MiB.
    ///
    /// With a schema, each node that knows of it refuses to publish payloads that do not fit.
    /// Compiling a schema takes some milliseconds, here and once on each node that publishes.
    ///
    /// # Errors
    /// When a part of the information is too long or has control characters, or the
    /// schema cannot be used. Also when this node has described 256 other topics,
    /// including those whose information was removed, or its descriptions would take
    /// more than half a MiB. Nothing has changed then.
    pub fn describe_topic(
        &self,
        scope: &Scope,
        topic: &Topic,
        info: TopicInfo,
    ) -> Result<(), DescribeError> {
        if let Some(schema) = &info.json_schema {
            schemas::compile(schema).map_err(|problem| DescribeError::Schema { problem })?;
        }
        let sessions = &self.inner.sessions;
        let unix_ms = sessions.clock.unix_ms();
        sessions.membership.describe(scope, topic, info, unix_ms)?;
        // The schema applies to the next message that is published here.
        sessions.apply_descriptions();
        Ok(())
    }

    /// Returns what the cluster knows of a topic, and who set it when; none if nothing is set.
    pub fn topic_info(&self, scope: &Scope, topic: &Topic) -> Option<Arc<TopicRecord>> {
        self.view().topic_info(scope, topic)
    }

    /// Compares what this node knows of a topic with what the other nodes see. It asks
    /// them and waits for their answers for at most `limit`. For a pattern with
    /// wildcards it compares the members that subscribed to exactly that pattern.
    ///
    /// It delays nobody else and changes nothing.
    pub fn explain(
        &self,
        scope: Scope,
        pattern: Pattern,
        limit: Duration,
    ) -> impl Future<Output = Explanation> + Send + use<> {
        let membership = self.inner.sessions.membership.clone();
        let transport = self.transport().cloned();
        explanation::explain(membership, transport, scope, pattern, limit)
    }

    /// Returns this node, its live peers, and the peers that died recently.
    pub fn nodes(&self) -> Vec<NodeSummary> {
        self.view().nodes()
    }

    /// Returns the current view of the cluster and the stream of changes that follows it.
    pub fn watch(&self) -> (Arc<View>, Watch) {
        self.inner.sessions.membership.watch()
    }

    /// Like [`watch`](Self::watch), but the stream reports changes in this part of the cluster
    /// only. The view is complete; [`Joins`](crate::view::Joins) selects the watched part of it.
    pub fn watch_only(&self, watched: WatchFilter) -> (Arc<View>, Watch) {
        self.inner.sessions.membership.watch_only(watched)
    }

    /// Like [`watch_only`](Self::watch_only) with [`WatchFilter::Nodes`], but cheaper: its views have no
    /// members, whose changes therefore do not wake it.
    pub fn watch_nodes(&self) -> (Arc<View>, Watch) {
        self.inner.sessions.membership.watch_nodes()
    }

    /// Returns the current view of the cluster.
    pub fn view(&self) -> Arc<View> {
        self.inner.sessions.membership.view()
    }

    /// Whether programs may rely on this node's view: it has found a peer and has fetched its kept
    /// messages, schemas and history, or it has found nobody for 8 s. Then it stays ready. A node is ready at
    /// once if it has no seeds, and no peers in its data directory.
    pub fn is_ready(&self) -> bool {
        self.inner.search.is_over(self.view().has_live_peer())
    }

    /// Returns why the node is alone: it has seeds, but sees no live peer. `None` if it is not alone.
    pub fn alone(&self) -> Option<String> {
        let is_alone = !self.view().has_live_peer();
        let problem = is_alone.then(|| self.inner.search.problem()).flatten()?;
        let mut limits = self.reached_limits().into_iter();
        let lack_of_room = limits.find(|limit| limit.refused.is_some());
        Some(lack_of_room.map_or(problem, |limit| limit.to_string()))
    }

    /// Returns the links to other nodes; none for a node on its own.
    pub fn links(&self) -> Vec<LinkInfo> {
        let links = self.transport().map(Transport::links);
        links.unwrap_or_default()
    }

    /// Tests the node's ports, paths and clock against its peers, which takes a few seconds at most.
    /// Returns `None` for a node on its own.
    pub async fn check_up(&self) -> Option<Checkup> {
        Some(self.transport()?.check_up().await)
    }

    /// Returns the limits on subscriptions and gossip that this node has reached in the last five minutes, and
    /// those because of which a peer has refused something of this node.
    pub fn reached_limits(&self) -> Vec<ReachedLimit> {
        self.inner.sessions.membership.reached_limits()
    }

    /// Returns the accounts of the node's clients. They show how much clients make the node hold, and the
    /// resources for which it has recently had no room.
    pub fn accounts(&self) -> &Arc<Accounts> {
        self.inner.sessions.accounts()
    }

    /// Returns what the node has done since it started.
    pub fn stats(&self) -> Stats {
        let sessions = &self.inner.sessions;
        let values = &sessions.features.last_values;
        Stats {
            sessions: sessions.open.count(),
            waiting_bytes: sessions.budget.held(),
            kept: values.kept.read().count_live(values.now_us()),
            membership: sessions.membership.stats(),
            transport: self.transport().map(Transport::stats),
            ..sessions.broker.counters.snapshot()
        }
    }

    /// Leaves the cluster.
    ///
    /// The node sends what was published, delivers what waits for its agents, and announces that it
    /// leaves, so peers remove it from their views at once. It [hands over](Self::hand_over) its
    /// kept messages and its [jobs](Self::hand_over_jobs). Then all tasks end, at the latest after the
    /// configured `drain` time. A second call waits for the first one to finish.
    pub async fn leave(&self) {
        self.inner
            .left
            .get_or_init(|| self.inner.leave(self.close_claims(Phase::Leaving)))
            .await;
    }

    /// Waits until a peer has all kept messages and schemas of this node, for at most `limit`. Logs
    /// a warning if there are peers and none has confirmed that.
    ///
    /// [`leave`](Self::leave) does the same within a part of its `drain` time. Call this before it
    /// to allow more time.
    pub async fn hand_over(&self, limit: Duration) {
        succession::hand_over(&self.inner.sessions, limit).await;
    }

    /// Returns how much history the node has.
    pub fn history_stats(&self) -> HistoryStats {
        self.inner.sessions.features.histories.stats()
    }

    /// Counts the streams and readers that would be cut off if the node left now.
    pub fn stream_stats(&self) -> StreamStats {
        self.inner.sessions.streams.stats()
    }

    /// Resolves when the node's streams have ended and their readers have everything. A reader that has
    /// gone away early gets 4 s to return. [`leave`](Self::leave) does not wait for streams, so call this
    /// before it, with a timeout.
    pub fn drain_streams(&self) -> impl Future<Output = ()> + Send + use<> {
        Arc::clone(&self.inner.sessions.streams).idle()
    }

    /// Resolves when the node cannot go on because something in it has broken.
    /// Otherwise it never does.
    pub async fn failed(&self) -> GossipError {
        self.inner.sessions.membership.failed().await
    }

    /// Resolves when peers treat this run of the node as outdated, because they know a
    /// later run that has ended.
    ///
    /// This happens when the clock was ahead in that run or has stepped back since, and there
    /// is no data directory. The node is useless then. Stop it, and start it again with an
    /// [`incarnation_min`](Config::incarnation_min) greater than the returned incarnation.
    pub async fn outdated(&self) -> Incarnation {
        let membership = self.inner.sessions.membership.outdated();
        match self.transport() {
            Some(transport) => tokio::select! {
                later = membership => later,
                later = transport.outdated() => later,
            },
            None => membership.await,
        }
    }

    /// Cancelled when the node begins to leave. Accept no new clients from then on.
    pub fn leaving(&self) -> &CancellationToken {
        &self.inner.sessions.leaving
    }

    /// Cancelled when the node stops.
    pub fn token(&self) -> &CancellationToken {
        &self.inner.token
    }

    /// Runs a task that ends with the node.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Not generic, so that the wrappers are compiled once for all tasks.
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let token = self.inner.token.clone();
        let task = self.inner.tasks.track_future(async move {
            token.run_until_cancelled_owned(task).await;
        });
        self.inner.net.spawn(Box::pin(task));
    }

    /// Runs a task that a graceful [`leave`](Self::leave) waits for, such as the task of
    /// a gateway's client. The task should end by itself once its session's inbox
    /// reports that the node has stopped. It is cancelled when the `drain` time is over.
    pub fn spawn_draining(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.inner.draining.track_future(task));
    }

    /// The state that the sessions of the node share.
    pub(crate) fn sessions(&self) -> &Arc<Sessions> {
        &self.inner.sessions
    }

    /// Returns a check of whether the node has found its cluster, or has given up its first search. The first
    /// peer may have just started too, so it waits a moment for the other seeds, and until the view `is_enough`.
    /// Call this at the start.
    fn has_searched(&self, is_enough: fn(&View) -> bool) -> impl Fn() -> bool + use<> {
        let membership = self.sessions().membership.clone();
        let search = Arc::clone(&self.inner.search);
        let first_seeds = search.addrs().borrow().clone();
        let began = Instant::now();
        // Without seeds and remembered peers, a restarted node learns of its cluster only when a peer dials its port.
        let Config {
            listen, data_dir, ..
        } = self.config();
        let may_have_forgotten =
            self.transport().is_some() && listen.port() != 0 && data_dir.is_none();
        move || {
            let view = membership.view();
            let nodes = view.nodes();
            let have_all_answered = || {
                let is_live = |seed: &SocketAddr| {
                    nodes.iter().any(|node| node.live && node.run.addr == *seed)
                };
                first_seeds
                    .iter()
                    .chain(&*search.addrs().borrow())
                    .all(is_live)
            };
            // The peers that it has found may have left meanwhile.
            match nodes.iter().any(|node| !node.is_self) {
                true => {
                    began.elapsed() >= SEEDS_WAIT
                        || view.has_live_peer() && is_enough(&view) && have_all_answered()
                }
                false if may_have_forgotten => began.elapsed() >= SEARCH_MAX,
                false => search.is_over(false),
            }
        }
    }

    /// The links to other nodes; none for a node on its own.
    fn transport(&self) -> Option<&Transport> {
        self.inner.sessions.transport.as_ref()
    }
}

impl Inner {
    /// Returns the exclusive work that agents go on with after this node has left.
    async fn legacy(&self) -> Legacy {
        let (claims, data_dir) = (&self.sessions.claims, self.config.data_dir.as_deref());
        let mut legacy = claims.legacy();
        if legacy.is_on_disk && !stored_holders::store_last(claims, data_dir).await {
            legacy.work = Work::CLAIMS;
        }
        #[cfg(feature = "jobs")]
        {
            legacy.work = legacy.work.and(self.jobs.router.legacy());
        }
        legacy
    }

    async fn leave(&self, claims_released: impl Future<Output = ()>) {
        // The kept messages are written after the tasks have been cancelled.
        let dir_lock = self.dir_lock.upgrade();
        let drain = self.config.drain.get();
        let until = Instant::now() + drain;
        self.sessions.leaving.cancel();
        if let Some(lock) = &dir_lock {
            lock.announce_leave().await;
        }
        // Holders and workers need their sessions to finish their work. Successors of slower holders wait for the TTL.
        let _ = tokio::join!(
            timeout(drain / 4, claims_released),
            timeout(drain / 4, async {
                #[cfg(feature = "jobs")]
                self.jobs.router.stop_serial_attempts().await;
            })
        );
        self.sessions.stop();
        self.draining.close();
        let goodbye = async {
            let left = || until.saturating_duration_since(Instant::now());
            // Peers stop listening to a node's messages about jobs once it has departed.
            let jobs_left = async {
                #[cfg(feature = "jobs")]
                self.jobs.leave(drain / 4).await;
                self.jobs_closed.cancel();
            };
            let legacy = self.legacy().await;
            let _ = tokio::join!(
                jobs_left,
                timeout(left() / 2, self.sessions.quorum.leave(legacy))
            );
            let _ = timeout(left() / 4, self.sessions.features.histories.hand_over()).await;
            self.sessions.membership.depart(left() / 2).await;
            succession::hand_over(&self.sessions, left() / 2).await;
            // Peers know now that this node leaves. They keep their links until they
            // have received what was published here.
            if let Some(transport) = &self.sessions.transport {
                transport.close(left().min(drain / 2)).await;
            }
        };
        // Clients that do not read their messages in time are closed regardless.
        let _ = tokio::join!(timeout_at(until, self.draining.wait()), goodbye);
        self.token.cancel();
        if let Some(kept_file) = &self.kept_file
            && timeout(FLUSH_MAX, kept_file.flush()).await.is_err()
        {
            warn!("the disk has not taken the last kept messages in time");
        }
        if let Some(history_file) = &self.history_file
            && timeout(FLUSH_MAX, history_file.close()).await.is_err()
        {
            warn!("the disk has not taken the last messages of the history in time");
        }
        self.tasks.close();
        if timeout(TASKS_END, self.tasks.wait()).await.is_err() {
            warn!("some tasks did not end in time");
        }
        let (claims, data_dir) = (&self.sessions.claims, self.config.data_dir.as_deref());
        tokio::join!(
            fence_bound::store_last_number(claims, data_dir),
            stored_holders::store_last(claims, data_dir)
        );
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.token.cancel();
        if let Some(lock) = self.dir_lock.upgrade() {
            lock.release();
        }
    }
}

/// The longest time that tasks may take to end after they are cancelled.
const TASKS_END: Duration = Duration::from_secs(1);
/// The longest time that a leaving node waits for its disk.
const FLUSH_MAX: Duration = Duration::from_secs(5);
/// How long claims and serial jobs wait for silent nodes, once the node has a peer.
const SEEDS_WAIT: Duration = Duration::from_secs(3);
