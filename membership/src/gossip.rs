//! The task that connects the view with gossip. It owns all gossip states.
//!
//! Outbound: it writes this node's values to its state and sends them to all live peers. [`Publisher`]
//! decides when. Inbound: it lets the [`Messenger`] answer the messages of peers, and *pulls* the states that
//! have changed into the view. It also shows the members that streams of changes have brought. It never
//! opens a socket: messages go through the [`Links`].

mod compaction;
mod departure;
mod messenger;
mod port;
mod publisher;
pub(crate) mod shared;
mod sink_feed;
mod transfers;
mod update_size;
mod waits;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tidings_identity::{ClusterName, NodeRun, Revocations, SignError};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::changes::reader::StreamEvent;
use crate::checkpoint::budget::Budget;
use crate::config::Config;
use crate::credentials::Keyring;
use crate::exchange::Exchange;
use crate::fault::Fault;
use crate::gossip::compaction::{compact, drop_checkpoint, shorten_for_departure};
use crate::gossip::messenger::{Followup, Messenger};
use crate::gossip::port::{Arrival, Port};
use crate::gossip::publisher::Publisher;
use crate::gossip::shared::{GossipShared, Written};
use crate::gossip::sink_feed::SinkFeed;
use crate::gossip::waits::{align, at, changed_in, every};
use crate::limits::Limit;
use crate::links::Links;
use crate::network::Network;
use crate::peers::Peers;
use crate::peers::observe::observe_node;
use crate::record_signer::{RecordSigner, log_unsigned};
use crate::rounds::{Outgoing, Round, Rounds};
use crate::view::store::ViewStore;
use crate::wire::keys::{LACKS_KEY, LEFT_KEY};
use crate::wire::refusal::Refusal;

pub(crate) struct Gossip {
    config: Config,
    pub(crate) shared: Arc<GossipShared>,
    pub(crate) views: Arc<ViewStore>,
    pub(crate) keyring: Keyring,
    links: Arc<dyn Links>,
    messenger: Messenger,
    peers: Peers,
    rounds: Rounds,
    feed: SinkFeed,
    /// `None` if the node has no credentials.
    revoked: Option<Revocations>,
    record_signer: RecordSigner,
    publisher: Publisher,
    /// When to look for empty buckets next.
    compact_at: Instant,
    is_leaving: bool,
    /// The readers of changes that wait until the next pull has added their peers to the routes.
    awaiting_pull: Vec<oneshot::Sender<()>>,
}

impl Gossip {
    pub(crate) async fn start(
        config: Config,
        local_run: NodeRun,
        cluster: ClusterName,
        network: Network,
    ) -> Result<Self, SignError> {
        let now = Instant::now();
        let keyring = Keyring::new(network.credentials);
        let revoked = keyring.credentials().map(|it| it.revocations);
        let beat = config.interval.get() / BEATS;
        let record_signer =
            RecordSigner::new(cluster.clone(), local_run.clone(), keyring.clone(), beat)?;
        let heartbeat = record_signer.heartbeat.clone();
        let mut exchange = Exchange::start(
            cluster,
            local_run.clone(),
            heartbeat.clone(),
            keyring.clone(),
        )
        .await;
        record_signer.begin(&mut exchange.engine, config.buckets.get())?;
        let shared = Arc::<GossipShared>::default();
        shared
            .version
            .store(exchange.engine.local().version(), Relaxed);
        let rng = StdRng::from_rng(&mut rand::rng());
        let links = network.links;
        let port = Port::new(Arc::clone(&links), network.inbound, Arc::clone(&shared));
        let mut peers = Peers::new(&config, local_run.clone());
        peers.hold = links.hold();
        peers.has_change_streams = links.carry_changes();
        Ok(Self {
            views: Arc::new(ViewStore::new(&config, local_run.clone())),
            messenger: Messenger::new(&config, exchange, port),
            keyring,
            links,
            shared,
            peers,
            rounds: Rounds::new(&config, local_run, heartbeat, rng, now),
            feed: SinkFeed::new(network.events),
            revoked,
            record_signer,
            publisher: Publisher::new(&config, now),
            compact_at: now + COMPACTION_INTERVAL,
            is_leaving: false,
            awaiting_pull: Vec::new(),
            config,
        })
    }

    /// Adds the optional features that this node lacks to its state. Call it before [`run`](Self::run).
    pub(crate) fn announce_lacking(&mut self, features: &[&str]) -> Result<(), SignError> {
        if !features.is_empty() {
            let text = features.join(" ");
            self.views.set_lacks(&text);
            self.record_signer
                .write(self.messenger.engine(), LACKS_KEY, &text)?;
        }
        Ok(())
    }

    /// Runs until it is cancelled.
    pub(crate) async fn run(
        mut self,
        mut seeds: watch::Receiver<Vec<SocketAddr>>,
        mut streams: mpsc::UnboundedReceiver<(NodeRun, StreamEvent)>,
    ) {
        let mut round = every(self.config.interval.get());
        let mut rejoin = every(self.config.rejoin_interval.get());
        let mut revoked = self.revoked.as_ref().map(Revocations::watch);
        let mut outline = self.views.subscribe_to_outline();
        let mut last_change = self.views.subscribe_to_last_change();
        self.report_checkpoint();
        self.set_seeds(&seeds.borrow_and_update());
        let mut is_aligned = false;
        loop {
            self.messenger.send_requests();
            let version = self.messenger.local().version();
            self.shared.version.store(version, Relaxed);
            if self.messenger.has_departed() {
                let _ = self.shared.has_left.set(());
            }
            let write_at = self
                .views
                .read(|view| self.publisher.next_at(&view.local, Instant::now()));
            let awaits_changes = self.publisher.checkpoints.awaits_change();
            tokio::select! {
                arrival = self.messenger.port.next() => self.receive(arrival).await,
                Some((run, event)) = streams.recv() => self.follow_stream(&run, event).await,
                () = at(self.rounds.pull_at) => self.pull().await,
                () = changed_in(&mut revoked) => self.follow_revocations(),
                () = self.shared.renewed.notified() => self.renew().await,
                () = self.shared.leaving.notified() => self.leave().await,
                _ = round.tick() => {
                    if !is_aligned && let Some(origin) = self.links.timer_origin() {
                        align(&mut round, origin);
                        align(&mut rejoin, origin);
                        is_aligned = true;
                    }
                    self.tick().await;
                }
                _ = rejoin.tick() => self.step(|round| round.rejoin()),
                // These only end the wait, so that the next turn finds what has changed.
                Ok(()) = outline.changed() => {}
                Ok(()) = last_change.changed(), if awaits_changes => {}
                () = self.publisher.checkpoints.packed() => {}
                () = at(write_at) => self.write().await,
                Ok(()) = seeds.changed() => self.set_seeds(&seeds.borrow_and_update()),
            }
        }
    }

    /// Does the work of one interval.
    async fn tick(&mut self) {
        self.step(|round| round.tick());
        self.fit_checkpoints().await;
        self.messenger.repeat_departure(&self.peers);
        let engine = self.messenger.engine();
        log_unsigned(self.record_signer.renew_heartbeat_anchors(engine));
        let now = Instant::now();
        if now >= self.compact_at {
            self.compact_at = now + COMPACTION_INTERVAL;
            log_unsigned(compact(engine, &self.record_signer).await);
        }
        self.messenger.send_news(&self.peers);
    }

    async fn receive(&mut self, arrival: Arrival) {
        let (from, bytes) = match arrival {
            Arrival::Message(from, bytes) => (from, bytes),
            Arrival::Unanswered(peer) => return self.messenger.gossip_with([peer]),
        };
        let now = Instant::now();
        match self.messenger.read(&from, &bytes, &self.peers, now).await {
            Ok(followup) => {
                if self.shared.set_heard(&from, now) || matches!(followup, Followup::Pull) {
                    self.rounds.request_pull();
                }
                if let Followup::Probe(probe) = followup {
                    self.step(|round| round.receive(from, probe));
                }
            }
            Err(error) => self.messenger.port.reject(&from, &error),
        }
        // A seed answers hundreds of digests in a row. Meanwhile the runtime may not look at its
        // sockets, and peers would take the missing acknowledgements for a death.
        yield_now().await;
    }

    /// Handles a report from the reader of a peer's changes.
    async fn follow_stream(&mut self, run: &NodeRun, event: StreamEvent) {
        let now = Instant::now();
        match event {
            StreamEvent::Opened(answer) => {
                let resumption = self.peers.open_stream(run, now);
                if resumption.is_some() {
                    self.messenger.linked(run);
                }
                let _ = answer.send(resumption.unwrap_or_default());
            }
            StreamEvent::Advanced(members, done) => {
                let Some(view) = self.peers.advance(run, members, now) else {
                    return;
                };
                if self.feed.advance_peer(&view).await && self.views.set_members_of(view) {
                    return;
                }
                if !self.feed.has(run) {
                    self.awaiting_pull.push(done);
                }
                self.peers.touch(&run.node);
            }
            StreamEvent::Closed(reservation) => self.peers.close_stream(run, reservation, now),
            StreamEvent::Refused => {
                self.shared.stats.lock().faults.add(Fault::Room, 1);
                self.messenger.refuse(run, Refusal::Members);
            }
        }
        self.rounds.request_pull();
    }

    fn follow_revocations(&mut self) {
        self.messenger.exchange.touch_all();
        if let Some(revoked) = &self.revoked {
            self.peers
                .revoke_forgotten(|name| revoked.revoked_at(name).is_some());
        }
        // The transport first closes the links, and gives the peers the reason.
        let due = Instant::now() + REVOKED_PAUSE;
        self.rounds.pull_at.get_or_insert(due);
    }

    /// Adapts the checkpoints to the size of the cluster and of this node's memberships.
    async fn fit_checkpoints(&mut self) {
        let now = Instant::now();
        let peers = self.peers.count_recent(now);
        let is_only_path = peers > 0 && !self.links.carry_changes();
        let checkpoints = &mut self.publisher.checkpoints;
        if checkpoints.budget.is_only_path() != is_only_path {
            checkpoints.budget = Budget::new(is_only_path, now);
        }
        let share = checkpoints.budget.share(1 + peers);
        let fits = self.views.fits_checkpoint(share);
        let left_out = checkpoints.complete().map_or(0, |writer| writer.left_out);
        let is_missed = std::mem::take(&mut self.rounds.has_unlinked_peer) || is_only_path;
        if is_missed && (!fits || left_out > 0) {
            self.shared.limits.reach(Limit::Checkpoint, None);
        }
        match fits {
            _ if self.is_leaving => {}
            true => checkpoints.resume(),
            false if checkpoints.is_off() => {}
            false => {
                self.stop_checkpoints();
                log_unsigned(drop_checkpoint(self.messenger.engine(), &self.record_signer).await);
            }
        }
    }

    fn stop_checkpoints(&mut self) {
        self.publisher.checkpoints.stop();
        self.shared.checkpoint.send_replace(None);
    }

    /// If the checkpoint is complete, notifies the callers that wait for it.
    fn report_checkpoint(&self) {
        if let Some(writer) = self.publisher.checkpoints.complete() {
            self.shared.checkpoint.send_replace(Some(Written {
                last_change: writer.number,
                version: self.messenger.local().version(),
            }));
        }
    }

    /// Writes the next update, and sends it to live peers.
    async fn write(&mut self) {
        // The memberships may have outgrown a checkpoint since the last interval.
        self.fit_checkpoints().await;
        let peers = self
            .peers
            .book
            .live()
            .count()
            .clamp(1, self.config.eager_peers_max.get());
        let is_slow = self.record_signer.is_slow();
        let texts = self
            .publisher
            .take(&self.views, peers, is_slow, Instant::now());
        for (key, text) in &texts {
            log_unsigned(self.record_signer.write(self.messenger.engine(), key, text));
        }
        self.messenger.send_news(&self.peers);
        self.report_checkpoint();
        // The next update may be due at once.
        yield_now().await;
    }

    /// Signs all records again, with the renewed certificate.
    async fn renew(&mut self) {
        log_unsigned(self.record_signer.renew(self.messenger.engine()).await);
        self.messenger.send_news(&self.peers);
    }

    /// Announces to all running peers that this node leaves.
    async fn leave(&mut self) {
        self.is_leaving = true;
        self.stop_checkpoints();
        let engine = self.messenger.engine();
        log_unsigned(shorten_for_departure(engine, &self.record_signer).await);
        log_unsigned(self.record_signer.write(engine, LEFT_KEY, "1"));
        self.messenger.announce_departure(&self.peers);
    }

    /// Reads the states that have changed into the view, together with the peers that may have turned.
    async fn pull(&mut self) {
        let mut names = self.messenger.exchange.take_changed();
        names.extend(self.peers.unsettled().cloned());
        let exchange = &self.messenger.exchange;
        let observe = |name| observe_node(exchange, name, &self.peers, self.revoked.as_ref());
        let nodes = names.iter().filter_map(observe).collect();
        let mut observed = self.step(|round| round.observe(nodes));
        for run in &observed.forgotten {
            let has_ended = self.peers.book.has_ended(run);
            self.messenger.exchange.forget(run, has_ended);
            self.shared.forget_heard(&run.node);
        }
        self.shared.stats.lock().values_malformed += observed.malformed;
        if let Some(later) = observed.outdated_by {
            self.shared.outdated_by.send_replace(Some(later));
        }
        let _readers = std::mem::take(&mut self.awaiting_pull);
        let has_caught_up = self.messenger.exchange.has_caught_up;
        let is_current = self.views.read(|view| view.has_caught_up == has_caught_up);
        if observed.changed.is_empty() && is_current {
            return;
        }
        self.fit_checkpoints().await;
        let mut remote = self.views.read(|view| view.remote.clone());
        let mut routed = self.feed.known();
        let described = self
            .peers
            .update_views(&observed.changed, &mut remote, &mut routed);
        let gone = Arc::new(self.peers.gone());
        self.feed.advance(routed, &gone).await;
        self.feed.set_held(self.peers.held(), &remote, &*self.links);
        // Replaces only the remote part, because local joins may have happened meanwhile.
        self.views
            .set_peers(remote, self.feed.held(), gone, has_caught_up);
        self.views.adopt(&described);
        // The transport dials in this order, and not all nodes should begin with the same peer.
        observed.met.shuffle(&mut rand::rng());
        // These peers may not know this node yet. The view shows them by now, so they can rely on that.
        self.messenger.greet(observed.met);
    }

    /// Runs one step of the rounds, and sends its messages.
    fn step<T>(&mut self, work: impl FnOnce(&mut Round<'_>) -> T) -> T {
        let mut round = Round {
            version: self.messenger.local().version(),
            rounds: &mut self.rounds,
            peers: &mut self.peers,
            links: &*self.links,
            now: Instant::now(),
            outgoing: Vec::new(),
        };
        let result = work(&mut round);
        self.shared.stats.lock().last_pause = round.rounds.last_pause();
        for message in round.outgoing {
            match message {
                Outgoing::Digest(to) => self.messenger.gossip_with([to]),
                Outgoing::Knock(to, probe) => self.messenger.port.send(&to, probe),
                Outgoing::Probe(to, probe) => self.messenger.port.probe(&to, probe),
            }
        }
        result
    }

    fn set_seeds(&mut self, seeds: &[SocketAddr]) {
        self.peers.book.set_seeds(seeds);
        let seeds = self.peers.book.seeds_if_alone(&mut rand::rng());
        self.messenger.join(seeds);
    }
}

/// The most heartbeats per gossip interval.
const BEATS: u32 = 10;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(60);
const REVOKED_PAUSE: Duration = Duration::from_millis(50);
