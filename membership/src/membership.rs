use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use tidings_bounds::accounts::Capacity;
use tidings_identity::{ClusterName, Incarnation, NodeId, NodeRun};
use tokio::sync::{OnceCell, mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::changes::reader::{ChangeReader, StreamEvents};
use crate::changes::room::Room;
use crate::changes::writer::ChangeWriter;
use crate::config::Config;
use crate::credentials::{Credentials, Keyring};
use crate::error::{DescribeError, GossipError, JoinError, LeaveError, StartError, UpdateError};
use crate::gossip::Gossip;
use crate::gossip::shared::{GossipShared, Written};
use crate::limits::{Limit, ReachedLimit};
use crate::members::entry::MemberEntry;
use crate::members::quota::MembershipQuota;
use crate::names::client_listeners::ClientListeners;
use crate::names::topic_info::TopicRecord;
use crate::network::Network;
use crate::stats::Stats;
use crate::view::View;
use crate::view::store::ViewStore;
use crate::view::watch::{ListenerWatch, TopicWatch, Watch};
use crate::view::watch_filter::WatchFilter;
use crate::{AgentName, MemberId, Metadata, Pattern, Profile, Scope, Topic, TopicInfo};

/// A node's membership service: it publishes the memberships of this node
/// and learns those of its peers.
///
/// This node's view shows a join or leave when the call returns; connected nodes follow
/// soon after. During a partition each side continues, and the views merge when it
/// heals. Nothing is stored on disk.
///
/// Cheap to clone. Gossip stops when the last clone is dropped or the token from the start is
/// cancelled. To peers this looks like a crash, unless [`depart`](Self::depart) came first.
#[derive(derive_more::Debug, Clone)]
#[debug("Membership({:?})", self.view().local.run)]
pub struct Membership {
    shared: Arc<Shared>,
}

/// The background task of a membership.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

struct Shared {
    views: Arc<ViewStore>,
    gossip: Arc<GossipShared>,
    keyring: Keyring,
    streams: StreamEvents,
    room: Room,
    /// Set once the leave announcement was sent, or its deadline has passed.
    departed: OnceCell<()>,
    token: CancellationToken,
    _stop: DropGuard,
}

impl Membership {
    /// Starts membership. The view first contains only this node.
    ///
    /// `local_run` identifies this node. Its incarnation must be greater than all earlier ones, or
    /// peers ignore it. Gossip of another cluster is rejected.
    ///
    /// `lacking` names the optional features that this node lacks, each by one word. A peer
    /// [knows them](crate::NodeSummary::lacks) as soon as it knows the node.
    ///
    /// `spawn` runs the background task, which ends with `token`.
    ///
    /// # Errors
    /// When the configuration is invalid, or the node cannot sign its records. Nothing is left running.
    pub async fn start(
        config: Config,
        local_run: NodeRun,
        cluster: ClusterName,
        lacking: &[&str],
        network: Network,
        spawn: impl FnOnce(Task),
        token: CancellationToken,
    ) -> Result<Self, StartError> {
        config.check()?;
        let seeds = network.seeds.clone();
        let room = Room::new(&config);
        let mut gossip = Gossip::start(config, local_run, cluster, network).await?;
        gossip.announce_lacking(lacking)?;
        #[expect(
            clippy::disallowed_methods,
            reason = "the reader of each link has at most three events waiting"
        )]
        let (streams, stream_events) = mpsc::unbounded_channel();
        let token = token.child_token();
        let shared = Arc::new(Shared {
            views: Arc::clone(&gossip.views),
            gossip: Arc::clone(&gossip.shared),
            keyring: gossip.keyring.clone(),
            streams,
            room,
            departed: OnceCell::new(),
            token: token.clone(),
            _stop: token.clone().drop_guard(),
        });
        let gossip_shared = Arc::clone(&gossip.shared);
        let running = AssertUnwindSafe(gossip.run(seeds, stream_events)).catch_unwind();
        spawn(Box::pin(async move {
            if let Some(Err(panic)) = token.run_until_cancelled(running).await {
                let literal = panic.downcast_ref::<&str>().copied();
                let reason = literal.or(panic.downcast_ref().map(String::as_str));
                let _ = gossip_shared
                    .failure
                    .set(reason.unwrap_or("no reason given").into());
            }
        }));
        Ok(Self { shared })
    }

    /// Returns the writer of this node's changes for a linked peer. `after` is the
    /// [last change](ChangeReader::last_change) that the peer has of this incarnation.
    pub fn change_writer(&self, after: u64) -> ChangeWriter {
        ChangeWriter::new(Arc::clone(&self.shared.views), after)
    }

    /// Returns the reader for the changes of a linked peer. The link must have authenticated its name.
    pub fn change_reader(&self, run: NodeRun) -> impl Future<Output = ChangeReader> + Send + use<> {
        ChangeReader::open(run, self.shared.streams.clone(), self.shared.room.clone())
    }

    /// Returns the number of the last change of this node's memberships. A peer shows the present
    /// memberships once [its view has](View::last_change) that number.
    pub fn last_change(&self) -> u64 {
        self.shared.views.last_change()
    }

    /// Makes a membership on this node. Joining a topic with several member
    /// ids makes several memberships.
    ///
    /// The [`view`](Self::view) shows it when this returns.
    ///
    /// # Errors
    /// When the member is already in this topic, or there is no room. Nothing has changed.
    pub fn join(
        &self,
        scope: &Scope,
        pattern: &Pattern,
        member: MemberId,
        agent: Option<AgentName>,
    ) -> Result<(), JoinError> {
        let profile = Profile {
            agent,
            ..Profile::default()
        };
        let entry = MemberEntry::new(member, profile);
        let joined = self.shared.views.join(scope, pattern, entry, 0);
        joined.inspect_err(|error| self.note_refusal(error))
    }

    /// Returns this node's room for memberships, and how much of it is used.
    pub fn capacity(&self) -> Capacity {
        let (used, size) = self.shared.views.fill();
        Capacity::of(size).with_used(used)
    }

    /// Creates an empty share of this node's room for memberships.
    pub fn share(&self) -> MembershipQuota {
        MembershipQuota::default()
    }

    /// Makes a membership like [`join`](Self::join), with a whole profile, and counts its bytes
    /// towards a share. A share may grow only while it holds no more than is left free. So one
    /// holder gets at most half of the room, and `n` holders get one part in `n + 1` each.
    ///
    /// # Errors
    /// Those of [`join`](Self::join), and when the share would hold more than is
    /// left free. Nothing has changed.
    pub fn join_within(
        &self,
        share: &mut MembershipQuota,
        scope: &Scope,
        pattern: &Pattern,
        member: MemberId,
        profile: &Profile,
    ) -> Result<(), JoinError> {
        let held = share.bytes_with(scope, pattern, profile);
        let entry = MemberEntry::new(member, profile.clone());
        let joined = self.shared.views.join(scope, pattern, entry, held);
        joined.inspect_err(|error| self.note_refusal(error))?;
        share.take(scope, pattern, profile);
        Ok(())
    }

    /// Replaces the metadata of several memberships of one topic or pattern on this node. They
    /// remain members, and every [`view`](Self::view) shows either all changes or none. Added bytes
    /// count towards the share, as in [`join_within`](Self::join_within).
    ///
    /// # Errors
    /// When one of the memberships does not exist, or there is no room. Nothing has changed.
    pub fn update_within(
        &self,
        share: &mut MembershipQuota,
        scope: &Scope,
        pattern: &Pattern,
        members: &[MemberId],
        metadata: &Metadata,
    ) -> Result<(), UpdateError> {
        let views = &self.shared.views;
        let grown = views.update(scope, pattern, members, metadata, share.bytes())?;
        share.grow(grown);
        Ok(())
    }

    /// Makes many memberships with one profile, like [`join_within`](Self::join_within). Each
    /// succeeds or fails alone; the results are in the order of the memberships.
    ///
    /// The call works in steps of a few hundred. So other callers wait for one step at most, and a
    /// view in between shows some of the memberships.
    pub fn join_all_within(
        &self,
        share: &mut MembershipQuota,
        scope: &Scope,
        memberships: &[(Pattern, MemberId)],
        profile: &Profile,
    ) -> Vec<Result<(), JoinError>> {
        let views = &self.shared.views;
        let results = views.join_all(share, scope, memberships, profile);
        let errors = results.iter().filter_map(|joined| joined.as_ref().err());
        errors.for_each(|error| self.note_refusal(error));
        results
    }

    /// Ends a membership of this node. No [`view`](Self::view) taken after this returns shows it.
    ///
    /// # Errors
    /// When there is no such membership. Nothing has changed.
    pub fn leave(
        &self,
        scope: &Scope,
        pattern: &Pattern,
        member: MemberId,
    ) -> Result<(), LeaveError> {
        self.shared.views.leave(scope, pattern, member)
    }

    /// Ends many memberships of this node, for example when a session dies. Skips
    /// those that have ended already.
    ///
    /// The call works in steps of a few hundred and lets other tasks run in between. So other callers
    /// wait for one step at most, and a view in between shows some of the memberships. If the
    /// call is cancelled, some remain.
    pub async fn leave_all(
        &self,
        memberships: impl IntoIterator<Item = (Scope, Pattern, MemberId)>,
    ) {
        // The caller's iterator need not be `Send`.
        let mut memberships = Vec::from_iter(memberships).into_iter();
        while self.shared.views.leave_some(&mut memberships) {
            yield_now().await;
        }
    }

    /// Ends many memberships like [`leave_all`](Self::leave_all), without yielding to other tasks.
    pub fn leave_many(&self, memberships: impl IntoIterator<Item = (Scope, Pattern, MemberId)>) {
        let mut memberships = memberships.into_iter();
        while self.shared.views.leave_some(&mut memberships) {}
    }

    /// Describes a topic, in place of its current description. Empty information
    /// removes it. `unix_ms` is the time since the Unix epoch; the new record always
    /// counts as later than the current one.
    ///
    /// The [`view`](Self::view) shows it when this returns; connected nodes follow soon after. As
    /// long as it runs, this node publishes the newest description of this topic that it learns of.
    ///
    /// # Errors
    /// When a field is too long or has control characters, or this node describes too many
    /// topics. Nothing has changed.
    pub fn describe(
        &self,
        scope: &Scope,
        topic: &Topic,
        info: TopicInfo,
        unix_ms: u64,
    ) -> Result<(), DescribeError> {
        self.shared.views.describe(scope, topic, info, unix_ms)
    }

    /// Makes this node's view show these descriptions, also without the nodes that set them. They
    /// replace those of the last call, and gossip does not carry them.
    pub fn remember(&self, records: Vec<Arc<TopicRecord>>) {
        self.shared.views.remember(records);
    }

    /// Watches the descriptions of topics.
    pub fn watch_topics(&self) -> TopicWatch {
        TopicWatch::new(self.shared.views.subscribe_to_outline())
    }

    /// Announces the client listeners of this node. The [`view`](Self::view) shows them when this
    /// returns; connected nodes follow soon after.
    pub fn announce_listeners(&self, listeners: ClientListeners) {
        self.shared.views.set_listeners(listeners);
    }

    /// Watches the client listeners of all live nodes.
    pub fn watch_listeners(&self) -> ListenerWatch {
        ListenerWatch::new(self.shared.views.subscribe_to_outline())
    }

    /// Reports lost messages between pairs of nodes to all watches. Each entry has the sending
    /// node, the receiving node and the number of messages, if it is known. See
    /// [`Event::Gap`](crate::Event::Gap).
    pub fn tell_gaps(&self, gaps: impl IntoIterator<Item = ((NodeId, NodeId), Option<u64>)>) {
        self.shared.views.add_gaps(gaps);
    }

    /// Returns the current view.
    pub fn view(&self) -> Arc<View> {
        self.shared.views.snapshot()
    }

    /// Returns the current view and a stream of all later events.
    pub fn watch(&self) -> (Arc<View>, Watch) {
        self.watch_only(WatchFilter::Everything)
    }

    /// Like [`watch`](Self::watch), but the stream covers only a part of the cluster. The view is
    /// complete; [`Joins`](crate::Joins) selects the watched part of it.
    pub fn watch_only(&self, watched: WatchFilter) -> (Arc<View>, Watch) {
        let views = self.shared.views.subscribe();
        let watch = Watch::new(views, watched, self.shared.token.clone());
        (watch.view(), watch)
    }

    /// Like [`watch_only`](Self::watch_only) with [`WatchFilter::Nodes`], but cheaper: its views lack
    /// all members, whose changes therefore do not wake it.
    pub fn watch_nodes(&self) -> (Arc<View>, Watch) {
        let watch = Watch::new(
            self.node_views(),
            WatchFilter::Nodes,
            self.shared.token.clone(),
        );
        (watch.view(), watch)
    }

    /// Returns a receiver of every new view, including those without a
    /// change that a [`Watch`] reports.
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        self.shared.views.subscribe()
    }

    /// Like [`views`](Self::views), but without any members and their changes.
    pub fn node_views(&self) -> watch::Receiver<Arc<View>> {
        self.shared.views.subscribe_to_outline()
    }

    /// Waits until this node's gossip state contains all its current memberships, and returns the version
    /// of that state. A peer shows the memberships once its view [has](View::has) this incarnation at
    /// that version. Returns `None` once membership has ended.
    ///
    /// On a node with change streams this takes about a second, but it can take minutes or longer after many changes.
    /// The call keeps waiting while there are too many memberships for gossip. To wait for linked peers, use
    /// [`last_change`](Self::last_change) instead.
    pub fn written(&self) -> impl Future<Output = Option<u64>> + Send + use<> {
        let change = self.last_change();
        let mut checkpoint = self.shared.gossip.checkpoint.subscribe();
        let written = async move {
            let has_change = |it: &Option<Written>| it.is_some_and(|it| it.last_change >= change);
            let written = checkpoint.wait_for(has_change).await.ok()?;
            written.map(|written| written.version)
        };
        let token = self.shared.token.clone();
        token
            .run_until_cancelled_owned(written)
            .map(Option::flatten)
    }

    /// Returns the version of this node's gossip state.
    pub fn version(&self) -> u64 {
        self.shared.gossip.version.load(Relaxed)
    }

    /// Announces that this node leaves. Live peers remove it from their
    /// views when they learn of it.
    ///
    /// Returns when each live peer has confirmed the announcement, or after the
    /// deadline. A second call sends nothing: it waits for the first, up to its own
    /// deadline. This incarnation cannot come back. The node's own view and gossip continue
    /// until the token is cancelled.
    pub async fn depart(&self, deadline: Duration) {
        let at = Instant::now() + deadline;
        // The inner timeout also completes the departure when the deadline passes.
        let leave = async {
            self.shared.gossip.leaving.notify_one();
            let _ = timeout_at(at, self.shared.gossip.has_left.wait()).await;
        };
        let _ = timeout_at(at, self.shared.departed.get_or_init(|| leave)).await;
    }

    /// Resolves when gossip has failed for good, but not when it was stopped on purpose. The view
    /// no longer follows the cluster, so the node must stop and report the error.
    pub async fn failed(&self) -> GossipError {
        let reason = self.shared.gossip.failure.wait().await;
        GossipError::Broken(reason.as_str().into())
    }

    /// Replaces the credentials, which must be of the same node. The node signs all its records
    /// again, and checks those of peers with the new credentials.
    pub fn renew(&self, credentials: Credentials) {
        self.shared.keyring.renew(credentials);
        self.shared.gossip.renewed.notify_one();
    }

    /// Resolves when a later incarnation of this node is known and has ended, for example because
    /// the clock was ahead then. Its records are signed, so it is genuine. Peers ignore the present
    /// incarnation; they accept one that is greater than the returned number.
    pub async fn outdated(&self) -> Incarnation {
        let mut outdated_by = self.shared.gossip.outdated_by.subscribe();
        let later = outdated_by.wait_for(Option::is_some).await;
        match later.map(|later| *later) {
            Ok(Some(later)) => later,
            // Unreachable: `shared` holds the sender.
            _ => std::future::pending().await,
        }
    }

    /// Returns the nodes that sent gossip directly over a link: the incarnation of each, and the
    /// time of its last message.
    pub fn heard(&self) -> BTreeMap<NodeId, (NodeRun, Instant)> {
        self.shared.gossip.heard()
    }

    /// Returns counters and the current state of membership.
    pub fn stats(&self) -> Stats {
        let view = self.view();
        let (memberships_local, memberships) = view.count_memberships();
        Stats {
            nodes_live: 1 + view.remote.len(),
            nodes_gone: view.gone.len(),
            memberships_local,
            memberships,
            ..*self.shared.gossip.stats.lock()
        }
    }

    /// Returns the limits that this node has reached in the last five minutes, and those because of which
    /// a peer has refused something of this node.
    pub fn reached_limits(&self) -> Vec<ReachedLimit> {
        self.shared.gossip.limits.recent()
    }

    fn note_refusal(&self, error: &JoinError) {
        if *error != JoinError::AlreadyMember {
            self.shared.gossip.limits.reach(Limit::Memberships, None);
        }
    }
}
