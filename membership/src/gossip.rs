//! The task that connects the view with gossip. It owns all gossip states.
//!
//! Outbound: it writes this node's values to its state and sends them to all live peers. [`Publisher`]
//! decides when. Inbound: it lets the [`Messenger`] answer the messages of peers, and *pulls* the states that
//! have changed into the view. It also shows the members that streams of changes have brought. It never
//! opens a socket: messages go through a [`Pipe`](crate::Pipe).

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
pub(crate) mod write_barrier;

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
use crate::config::Config;
use crate::credentials::Keyring;
use crate::event::EventSink;
use crate::exchange::Exchange;
use crate::fault::Fault;
use crate::gossip::compaction::Compaction;
use crate::gossip::messenger::{Followup, Messenger};
use crate::gossip::port::Arrival;
use crate::gossip::publisher::Publisher;
use crate::gossip::shared::GossipShared;
use crate::gossip::sink_feed::SinkFeed;
use crate::gossip::waits::{align, at, changed_in, every};
use crate::gossip::write_barrier::{WriteBarrier, Written};
use crate::limits::Limit;
use crate::links::Links;
use crate::peers::Peers;
use crate::peers::observe::observe_node;
use crate::pipe::Pipe;
use crate::record_signer::{RecordSigner, log_unsigned};
use crate::rounds::{Outgoing, Round, Rounds};
use crate::view::store::ViewStore;
use crate::wire::keys::{LACKS_KEY, LEFT_KEY};
use crate::wire::refusal::Refusal;

pub(crate) struct Gossip {
    config: Config,
    pub(crate) shared: Arc<GossipShared>,
    pub(crate) views: Arc<ViewStore>,
    /// Callers that wait until their memberships are written.
    pub(crate) write_barrier: Arc<WriteBarrier>,
    messenger: Messenger,
    peers: Peers,
    rounds: Rounds,
    feed: SinkFeed,
    /// `None` if the node has no credentials.
    revoked: Option<Revocations>,
    record_signer: RecordSigner,
    publisher: Publisher,
    compaction: Compaction,
    /// The readers of changes that wait until the next pull has added their peers to the routes.
    awaiting_pull: Vec<oneshot::Sender<()>>,
}

impl Gossip {
    pub(crate) fn new(
        config: Config,
        local_run: NodeRun,
        cluster: ClusterName,
        keyring: Keyring,
        pipe: Pipe,
        events: EventSink,
    ) -> Result<Self, SignError> {
        let now = Instant::now();
        let revoked = keyring.credentials().map(|it| it.revocations);
        let beat = config.interval.get() / BEATS;
        let record_signer =
            RecordSigner::new(cluster.clone(), local_run.clone(), keyring.clone(), beat)?;
        let heartbeat = record_signer.heartbeat.clone();
        let mut exchange = Exchange::new(cluster, local_run.clone(), heartbeat.clone(), keyring);
        record_signer.begin(&mut exchange.states.local, config.buckets.get())?;
        let shared = Arc::<GossipShared>::default();
        shared
            .version
            .store(exchange.states.local.version(), Relaxed);
        let rng = StdRng::from_rng(&mut rand::rng());
        Ok(Self {
            views: Arc::new(ViewStore::new(&config, local_run.clone())),
            write_barrier: Arc::default(),
            messenger: Messenger::new(&config, exchange, pipe, Arc::clone(&shared)),
            shared,
            peers: Peers::new(&config, local_run.clone()),
            rounds: Rounds::new(&config, local_run, heartbeat, rng, now),
            feed: SinkFeed::new(events),
            revoked,
            record_signer,
            publisher: Publisher::new(&config, now),
            compaction: Compaction::new(now),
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
                .write(self.messenger.local(), LACKS_KEY, &text)?;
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
        let mut requested = self.write_barrier.requested.subscribe();
        self.set_seeds(&seeds.borrow_and_update());
        let mut is_aligned = false;
        loop {
            let version = self.messenger.local().version();
            self.shared.version.store(version, Relaxed);
            if self.messenger.has_departed() {
                let _ = self.shared.has_left.set(());
            }
            let is_awaited = self.write_barrier.written.receiver_count() > 0;
            self.check_demand(is_awaited);
            let write_at = self
                .views
                .read(|view| self.publisher.next_at(&view.local, is_awaited));
            let awaits_changes = write_at.is_none() && self.publisher.writes_checkpoints();
            tokio::select! {
                arrival = self.messenger.port.next() => self.receive(arrival).await,
                Some((run, event)) = streams.recv() => self.follow_stream(&run, event).await,
                () = at(self.rounds.pull_at) => self.pull().await,
                () = changed_in(&mut revoked) => self.follow_revocations(),
                () = self.shared.renewed.notified() => self.renew().await,
                () = self.shared.leaving.notified() => self.leave(),
                _ = round.tick() => {
                    if !is_aligned && let Some(origin) = self.shared.links().and_then(Links::timer_origin) {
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
                Ok(()) = requested.changed() => {}
                () = at(write_at) => self.write().await,
                Ok(()) = seeds.changed() => self.set_seeds(&seeds.borrow_and_update()),
            }
        }
    }

    /// Does the work of one interval.
    async fn tick(&mut self) {
        self.step(|round| round.tick());
        self.check_peers_demand();
        self.messenger.repeat_departure(&self.peers);
        let state = self.messenger.local();
        let version = state.version();
        log_unsigned(self.record_signer.renew_heartbeat_anchors(state));
        if state.version() > version {
            self.messenger.send_news(&self.peers);
        }
        self.compact().await;
    }

    async fn compact(&mut self) {
        let now = Instant::now();
        if self.publisher.is_idle() && !self.peers.have_release_0_4(now) {
            let state = self.messenger.local();
            match self.compaction.run(state, &self.record_signer, now).await {
                Ok(true) => self.messenger.send_news(&self.peers),
                compacted => log_unsigned(compacted.map(drop)),
            }
        }
    }

    async fn receive(&mut self, arrival: Arrival) {
        let (from, bytes) = match arrival {
            Arrival::Message(from, bytes) => (from, bytes),
            Arrival::Unanswered(peer) => return self.messenger.gossip_with([peer], &self.peers),
        };
        let now = Instant::now();
        match self.messenger.read(&from, &bytes, &self.peers, now) {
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
                    self.messenger.linked(run, &self.peers);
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
                self.shared.counters.add_faults(Fault::Room, 1);
                self.messenger.refuse(run, Refusal::Members, true);
            }
        }
        self.rounds.request_pull();
    }

    fn follow_revocations(&mut self) {
        self.messenger.exchange.states.touch_all();
        if let Some(revoked) = &self.revoked {
            self.peers
                .revoke_forgotten(|name| revoked.revoked_at(name).is_some());
        }
        // The transport first closes the links, and gives the peers the reason.
        let due = Instant::now() + REVOKED_PAUSE;
        self.rounds.pull_at.get_or_insert(due);
    }

    /// Writes checkpoints while a caller waits for one, or a peer without a link needs them.
    fn check_demand(&mut self, is_awaited: bool) {
        if std::mem::take(&mut self.rounds.has_unlinked_peer) || is_awaited {
            self.publisher.set_demand(true, &self.views, Instant::now());
        }
    }

    /// Writes checkpoints while some peer cannot follow the changes even with a link.
    fn check_peers_demand(&mut self) {
        let now = Instant::now();
        let has_release_0_4 = self.peers.have_release_0_4(now);
        if has_release_0_4 {
            let dropped = self.compaction.restore(self.messenger.local());
            self.publisher.write_first(dropped);
        }
        let is_wanted = match self.shared.links().is_some_and(Links::carry_changes) {
            true => has_release_0_4,
            false => self.peers.count_recent(now) > 0,
        };
        self.views.set_needs_checkpoints(is_wanted);
        self.publisher.set_demand(is_wanted, &self.views, now);
        if self.publisher.leaves_members_out() {
            self.shared.limits.reach(Limit::Checkpoint, None);
        }
    }

    /// Writes the next update, and sends it to live peers.
    async fn write(&mut self) {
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
        let state = self.messenger.local();
        for (key, text) in &texts {
            log_unsigned(self.record_signer.write(state, key, text));
        }
        let version = state.version();
        self.messenger.send_news(&self.peers);
        let written = self.publisher.written_change().map(|last_change| Written {
            last_change,
            version,
        });
        if written.is_some() || !self.publisher.writes_checkpoints() {
            self.write_barrier.written.send_replace(written);
        }
        // The next update may be due at once.
        yield_now().await;
    }

    /// Signs all records again, with the renewed certificate.
    async fn renew(&mut self) {
        let state = self.messenger.local();
        log_unsigned(self.record_signer.renew(state).await);
        self.messenger.send_news(&self.peers);
    }

    /// Announces to all running peers that this node leaves.
    fn leave(&mut self) {
        let state = self.messenger.local();
        log_unsigned(self.record_signer.write(state, LEFT_KEY, "1"));
        self.messenger.announce_departure(&self.peers);
    }

    /// Reads the states that have changed into the view, together with the peers that may have turned.
    async fn pull(&mut self) {
        let shared = Arc::clone(&self.shared);
        let mut heard = Vec::new();
        // Without probes, the heartbeats in all states are the signs of life.
        if shared.probing_links().is_none() {
            self.messenger.exchange.states.touch_all();
            heard.extend(shared.heard().into_values());
            heard.extend(shared.links().into_iter().flat_map(Links::heard));
        }
        let mut names = self.messenger.exchange.states.take_changed();
        names.extend(self.peers.unsettled().cloned());
        let exchange = &self.messenger.exchange;
        let observe = |name| observe_node(exchange, name, &self.peers, self.revoked.as_ref());
        let nodes = names.iter().filter_map(observe).collect();
        self.peers.hold = shared.links().map_or(Duration::ZERO, Links::hold);
        let mut observed = self.step(|round| round.observe(nodes, &heard));
        for run in &observed.forgotten {
            self.messenger.exchange.states.forget(run);
            shared.forget_heard(&run.node);
        }
        let malformed = &shared.counters.values_malformed;
        malformed.fetch_add(observed.malformed, Relaxed);
        if let Some(later) = observed.outdated_by {
            shared.outdated_by.send_replace(Some(later));
        }
        let _readers = std::mem::take(&mut self.awaiting_pull);
        let has_caught_up = self.messenger.exchange.has_caught_up;
        let is_current = self.views.read(|view| view.has_caught_up == has_caught_up);
        if observed.changed.is_empty() && is_current {
            return;
        }
        self.check_peers_demand();
        let mut remote = self.views.read(|view| view.remote.clone());
        let mut routed = self.feed.known();
        let described = self
            .peers
            .update_views(&observed.changed, &mut remote, &mut routed);
        let gone = Arc::new(self.peers.gone());
        self.feed.advance(routed, &gone).await;
        if let Some(links) = shared.links() {
            self.feed.set_held(self.peers.held(), &remote, links);
        }
        // Replaces only the remote part, because local joins may have happened meanwhile.
        self.views.set_peers(remote, gone, has_caught_up);
        self.views.adopt(&described);
        // The transport dials in this order, and not all nodes should begin with the same peer.
        observed.met.shuffle(&mut rand::rng());
        // These peers may not know this node yet. The view shows them by now, so they can rely on that.
        self.messenger.greet(observed.met, &self.peers);
    }

    /// Runs one step of the rounds, and sends its messages.
    fn step<T>(&mut self, work: impl FnOnce(&mut Round<'_>) -> T) -> T {
        let mut round = Round {
            version: self.messenger.local().version(),
            rounds: &mut self.rounds,
            peers: &mut self.peers,
            links: self.shared.probing_links(),
            now: Instant::now(),
            outgoing: Vec::new(),
        };
        let result = work(&mut round);
        *self.shared.counters.last_pause.lock() = round.rounds.last_pause();
        for message in round.outgoing {
            match message {
                Outgoing::Digest(to) => self.messenger.gossip_with([to], &self.peers),
                Outgoing::Knock(to, probe) => self.messenger.port.send(&to, probe),
                Outgoing::Probe(to, probe) => self.messenger.port.probe(&to, probe),
            }
        }
        result
    }

    fn set_seeds(&mut self, seeds: &[SocketAddr]) {
        self.peers.book.set_seeds(seeds);
        let seeds = self.peers.book.seeds_if_alone(&mut rand::rng());
        self.messenger.join(seeds, &self.peers);
    }
}

/// The most heartbeats per gossip interval.
const BEATS: u32 = 10;
const REVOKED_PAUSE: Duration = Duration::from_millis(50);
