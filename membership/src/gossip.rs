//! The task that connects the view with gossip.
//!
//! Outbound: it writes this node's values to the gossip state and sends them to all live peers.
//! [`Publisher`] decides when. Inbound: it shows the members that streams of changes have brought.
//! Whenever the gossip state may have changed, it
//! copies the changes and builds the next view. It decodes and calls back only after it has
//! released the lock of the gossip state. It never opens a socket: messages go through a
//! [`Pipe`](crate::Pipe).

mod aliases;
mod answer_order;
pub(crate) mod chitchat_starter;
#[cfg(test)]
mod guard_tests;
pub(crate) mod leave_tracker;
mod long_answers;
#[cfg(test)]
pub(crate) mod message_builder;
pub(crate) mod publisher;
pub(crate) mod record_signer;
pub(crate) mod shared;
pub(crate) mod sink_feed;
pub(crate) mod socket;
#[cfg(any(test, fuzzing))]
pub(crate) mod test_node;
mod transfers;
mod update_size;
mod waits;
pub(crate) mod write_barrier;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use chitchat::{Chitchat, ChitchatHandle};
use rand::seq::SliceRandom;
use tidings_identity::{NodeRun, Revocations};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tracing::{error, warn};

use crate::changes::reader::{Resumption, StreamEvent};
use crate::config::Config;
use crate::contact::Contact;
use crate::fault::Fault;
use crate::gossip::chitchat_starter::ChitchatStarter;
use crate::gossip::publisher::Publisher;
use crate::gossip::record_signer::{RecordSigner, log_unsigned};
use crate::gossip::shared::GossipShared;
use crate::gossip::sink_feed::SinkFeed;
use crate::gossip::update_size::UPDATE_BYTES_MAX;
use crate::gossip::waits::{align, at, changed_in, every};
use crate::gossip::write_barrier::{WriteBarrier, Written};
use crate::links::Links;
use crate::peers::Peers;
use crate::peers::observe::observe_nodes;
use crate::pipe::{Handover, Outbound};
use crate::rounds::{Outgoing, Round, Rounds};
use crate::view::store::ViewStore;
use crate::wire::gossip_message::{GossipMessage, NodeDelta};

pub(crate) struct Gossip {
    pub(crate) handle: Arc<ChitchatHandle>,
    /// Publishes the current chitchat handle, which changes after a restart.
    pub(crate) handles: watch::Sender<Arc<ChitchatHandle>>,
    pub(crate) shared: Arc<GossipShared>,
    pub(crate) views: Arc<ViewStore>,
    pub(crate) peers: Peers,
    pub(crate) feed: SinkFeed,
    pub(crate) record_signer: Arc<RecordSigner>,
    /// `None` if the node has no credentials.
    pub(crate) revoked: Option<Revocations>,
    pub(crate) publisher: Publisher,
    /// Keys and texts that are being written. They survive a restart of gossip.
    pub(crate) unwritten: Vec<(String, String)>,
    /// Callers that wait until their memberships are written.
    pub(crate) write_barrier: Arc<WriteBarrier>,
    pub(crate) streams: mpsc::UnboundedReceiver<(NodeRun, StreamEvent)>,
    /// The readers of changes that wait until the next pull has added their peers to the routes.
    pub(crate) awaiting_pull: Vec<oneshot::Sender<()>>,
    pub(crate) rounds: Rounds,
    /// Sends updates to peers directly, without a gossip round.
    pub(crate) outbound: Arc<Outbound>,
    /// The version of this node's state that peers have been sent.
    pub(crate) sent_version: u64,
}

impl Gossip {
    /// Runs until gossip fails for good.
    pub(crate) async fn run(
        mut self,
        mut starter: ChitchatStarter,
        config: Config,
        mut seeds: watch::Receiver<Vec<SocketAddr>>,
    ) {
        let mut restarted_at = None;
        loop {
            let end = self.follow(&config, &mut seeds).await;
            // A runtime that shuts down cancels chitchat too, which is not a failure. It ends this task here.
            tokio::task::yield_now().await;
            let reason = end.unwrap_or_else(|| "no reason given".into());
            let last = restarted_at.replace(Instant::now());
            if last.is_some_and(|last: Instant| last.elapsed() < RESTART_INTERVAL_MIN) {
                let _ = self.shared.failure.set(reason);
                return;
            }
            error!(reason, "gossip has stopped unexpectedly, restarting it");
            self.shared.counters.restarts.fetch_add(1, Relaxed);
            match starter.start(Some(&self.handle)).await {
                Ok(handle) => {
                    self.handle = Arc::new(handle);
                    self.handles.send_replace(self.handle.clone());
                    self.gossip_with(
                        self.peers
                            .book
                            .sample_live(RECOVERY_PEERS, &mut rand::rng()),
                    );
                }
                Err(error) => {
                    let _ = self.shared.failure.set(format!("{reason}; {error}"));
                    return;
                }
            }
        }
    }

    /// Runs until chitchat ends, and returns its error. It never leaves a step half done.
    async fn follow(
        &mut self,
        config: &Config,
        seeds: &mut watch::Receiver<Vec<SocketAddr>>,
    ) -> Option<String> {
        let mut ended = pin!(self.handle.termination_watcher());
        let peers_max = config.eager_peers_max.get();
        let mut round = every(config.interval.get());
        let mut rejoin = every(config.rejoin_interval.get());
        let mut revoked = self.revoked.as_ref().map(Revocations::watch);
        let mut outline = self.views.subscribe_to_outline();
        let mut last_change = self.views.subscribe_to_last_change();
        let mut requested = self.write_barrier.requested.subscribe();
        self.set_seeds(&seeds.borrow_and_update());
        self.write_texts(peers_max).await;
        let mut is_aligned = false;
        loop {
            let is_awaited = self.write_barrier.written.receiver_count() > 0;
            self.check_demand(is_awaited);
            let write_at = self
                .views
                .read(|view| self.publisher.next_at(&view.local, is_awaited));
            let awaits_changes = write_at.is_none() && self.publisher.writes_checkpoints();
            tokio::select! {
                end = &mut ended => return end.err().map(|error| format!("{error:#}")),
                Some((run, event)) = self.streams.recv() => self.follow_stream(&run, event).await,
                () = self.shared.news.notified() => self.rounds.request_pull(),
                () = at(self.rounds.pull_at) => self.pull().await,
                () = self.shared.probed.notified() => {
                    let probes = self.shared.take_probes().into_iter();
                    self.step(|round| probes.for_each(|(from, probe)| round.receive(from, probe))).await;
                }
                () = changed_in(&mut revoked) => self.pull().await,
                () = self.shared.renewed.notified() => self.rewrite_all(peers_max).await,
                _ = round.tick() => {
                    let links = self.shared.links.get();
                    if !is_aligned && let Some(origin) = links.and_then(|links| links.timer_origin()) {
                        align(&mut round, origin);
                        align(&mut rejoin, origin);
                        is_aligned = true;
                    }
                    self.step(|round| round.tick()).await;
                    self.check_peers_demand();
                    self.renew_heartbeat_anchors().await;
                }
                _ = rejoin.tick() => self.step(|round| round.rejoin()).await,
                // These only end the wait, so that the next turn finds what has changed.
                Ok(()) = outline.changed() => {}
                Ok(()) = last_change.changed(), if awaits_changes => {}
                Ok(()) = requested.changed() => {}
                () = at(write_at) => self.write(peers_max).await,
                Ok(()) = seeds.changed() => self.set_seeds(&seeds.borrow_and_update()),
            }
        }
    }

    /// Takes in what the reader of a peer's changes reports.
    async fn follow_stream(&mut self, run: &NodeRun, event: StreamEvent) {
        let now = Instant::now();
        let hold = self.peers.hold;
        match (event, self.peers.get_mut(run)) {
            (StreamEvent::Opened(answer), _) => {
                let peer = self.peers.get_or_add(run, now);
                let _ = answer.send(peer.map_or_else(Resumption::default, |it| it.open_stream()));
            }
            (StreamEvent::Advanced(members, done), Some(peer)) => {
                peer.advance(members, now);
                let view = Arc::clone(&peer.view);
                if self.feed.advance_peer(&view).await {
                    return self.views.set_members_of(view);
                }
                self.peers.has_changed = true;
                self.awaiting_pull.push(done);
            }
            (StreamEvent::Closed(reservation), Some(peer)) => {
                let was_held = peer.held_until.is_some();
                peer.close_stream(reservation, now + hold);
                self.peers.has_changed |= peer.held_until.is_some() != was_held;
            }
            (StreamEvent::Refused, _) => {
                self.shared.counters.faults[Fault::Room as usize].fetch_add(1, Relaxed);
                warn!(peer = %run.node, "no room for the subscriptions of a peer, keeping its earlier ones");
            }
            // A later incarnation has replaced the peer.
            (_, None) => {}
        }
        self.rounds.request_pull();
    }

    /// Writes checkpoints while a caller waits for one, or a peer without a link needs them.
    fn check_demand(&mut self, is_awaited: bool) {
        if std::mem::take(&mut self.rounds.has_unlinked_peer) || is_awaited {
            self.publisher.set_demand(true, Instant::now());
        }
    }

    /// Writes checkpoints while some peer cannot follow the changes even with a link.
    fn check_peers_demand(&mut self) {
        let links = self.shared.links.get();
        let carry_changes = links.is_some_and(|links| links.carry_changes());
        let now = Instant::now();
        let is_wanted = self.peers.need_checkpoints(carry_changes, now);
        self.publisher.set_demand(is_wanted, now);
    }

    /// Writes the next update, and sends it to live peers.
    async fn write(&mut self, peers_max: usize) {
        let peers = self.peers.book.live().count().clamp(1, peers_max);
        let is_slow = self.record_signer.is_slow();
        self.unwritten = self
            .publisher
            .take(&self.views, peers, is_slow, Instant::now());
        self.write_texts(peers_max).await;
        // The next update may be due at once.
        tokio::task::yield_now().await;
    }

    async fn write_texts(&mut self, peers_max: usize) {
        if !self.publisher.writes_checkpoints() {
            self.write_barrier.written.send_replace(None);
        }
        if self.unwritten.is_empty() {
            return;
        }
        log_unsigned(
            self.record_signer
                .write_all(&self.handle, &self.unwritten)
                .await,
        );
        self.unwritten.clear();
        let from = self.sent_version;
        let delta = self.handle.with_chitchat(|c| {
            let local_id = c.self_chitchat_id().clone();
            NodeDelta::beyond(from, &local_id, c.self_node_state())
        });
        if let Some(delta) = delta.await {
            self.shared.counters.eager_rounds.fetch_add(1, Relaxed);
            self.sent_version = delta.version;
            let peers = self.peers.book.sample_live(peers_max, &mut rand::rng());
            self.send_update(vec![delta], peers);
        }
        if let Some(last_change) = self.publisher.written_change() {
            let version = self.sent_version;
            self.write_barrier.written.send_replace(Some(Written {
                last_change,
                version,
            }));
        }
    }

    /// Sends an update to these peers. A peer that has all earlier versions is then up to date; any
    /// other asks for the rest. A long update goes through a normal gossip round instead, in which
    /// each peer first says what it has.
    fn send_update(&self, deltas: Vec<NodeDelta>, peers: Vec<impl Into<Contact>>) {
        let message = Bytes::from(GossipMessage::ack(deltas).write());
        if message.len() > UPDATE_BYTES_MAX {
            return self.gossip_with(peers);
        }
        for peer in peers {
            self.shared
                .send(&*self.outbound, &peer.into(), message.clone());
        }
    }

    /// Writes new heartbeat anchors when a new epoch has begun.
    async fn renew_heartbeat_anchors(&mut self) {
        let signer = &self.record_signer;
        let renew = |c: &mut Chitchat| signer.renew_heartbeat_anchors(c.self_node_state());
        log_unsigned(self.handle.with_chitchat(renew).await);
    }

    /// Signs and writes all records again.
    async fn rewrite_all(&mut self, peers_max: usize) {
        log_unsigned(self.record_signer.rewrite_all(&self.handle).await);
        self.gossip_with(self.peers.book.sample_live(peers_max, &mut rand::rng()));
    }

    /// Reads the changes of the gossip state into the view.
    async fn pull(&mut self) {
        let observe = |c: &mut Chitchat| observe_nodes(c, &self.peers, self.revoked.as_ref());
        let mut heard: Vec<_> = self.shared.heard().into_values().collect();
        let nodes = self.handle.with_chitchat(observe).await;
        let truncated = self.shared.truncated.lock().take();
        let unfinished = std::mem::take(&mut *self.shared.unfinished.lock());
        self.gossip_with(unfinished);
        let shared = Arc::clone(&self.shared);
        let links = shared.links.get().map(Box::as_ref);
        if let Some(links) = links.filter(|links| !links.all_take_probes()) {
            heard.extend(links.heard());
        }
        self.peers.hold = links.map_or(Duration::ZERO, Links::hold);
        let mut observed = self.step(|round| round.observe(nodes, &heard)).await;
        let malformed = &self.shared.counters.values_malformed;
        malformed.fetch_add(observed.malformed, Relaxed);
        if let Some(later) = observed.outdated_by {
            self.shared.outdated_by.send_replace(Some(later));
        }
        let _readers = std::mem::take(&mut self.awaiting_pull);
        if !observed.changed {
            return;
        }
        self.check_peers_demand();
        let (remote, gone) = (self.peers.live(), Arc::new(self.peers.gone()));
        let before = self.views.snapshot();
        let newer: Vec<_> = remote
            .iter()
            .filter(|(name, node)| {
                let known = before.remote.get(*name);
                !known.is_some_and(|known| Arc::ptr_eq(&known.records, &node.records))
            })
            .map(|(_, node)| Arc::clone(node))
            .collect();
        drop(before);
        self.feed.advance(self.peers.routed(), &gone).await;
        if let Some(links) = links {
            self.feed.set_held(self.peers.held(), &remote, links);
        }
        // Replaces only the remote part, because local joins may have happened meanwhile.
        self.views.set_peers(remote, gone);
        self.views.adopt(&newer);
        // Only after progress; otherwise two nodes without news would ask each other forever.
        self.gossip_with(truncated);
        // The transport dials in this order, and not all nodes should begin with the same peer.
        observed.met.shuffle(&mut rand::rng());
        self.greet(observed.met).await;
    }

    /// Runs one step of the rounds, and sends its messages.
    async fn step<T>(&mut self, work: impl FnOnce(&mut Round<'_>) -> T) -> T {
        let version = |c: &mut Chitchat| c.self_node_state().max_version();
        let links = self.shared.links.get().map(Box::as_ref);
        let mut round = Round {
            version: self.handle.with_chitchat(version).await,
            rounds: &mut self.rounds,
            peers: &mut self.peers,
            links: links.filter(|links| links.all_take_probes()),
            now: Instant::now(),
            outgoing: Vec::new(),
        };
        let result = work(&mut round);
        *self.shared.counters.last_pause.lock() = round.rounds.last_pause();
        for message in round.outgoing {
            match message {
                Outgoing::Digest(to) => self.gossip_with([to]),
                Outgoing::Knock(to, probe) => _ = self.shared.send(&*self.outbound, &to, probe),
                Outgoing::Probe(to, probe) => {
                    if let Some(links) = links {
                        self.shared.count(probe.len(), Handover::Sent);
                        links.probe(&to, probe);
                    }
                }
            }
        }
        result
    }

    /// Sends the whole state of this node to peers that it has just met, because they may not know
    /// it yet. The view shows them by now, so a peer that gets the greeting can rely on that.
    async fn greet(&mut self, peers: Vec<impl Into<Contact>>) {
        if peers.is_empty() {
            return;
        }
        let whole = self.handle.with_chitchat(|c| {
            let local_id = c.self_chitchat_id().clone();
            let state = c.self_node_state();
            let values = state.key_values_including_deleted();
            let bytes: usize = values.map(|(_, value)| value.value.len()).sum();
            let is_short = bytes <= UPDATE_BYTES_MAX;
            is_short
                .then(|| NodeDelta::beyond(0, &local_id, state))
                .flatten()
        });
        match whole.await {
            Some(whole) => self.send_update(vec![whole], peers),
            None => self.gossip_with(peers),
        }
    }

    fn set_seeds(&mut self, seeds: &[SocketAddr]) {
        self.peers.book.set_seeds(seeds);
        self.gossip_with(self.peers.book.seeds_if_alone(&mut rand::rng()));
    }

    /// Starts a gossip round with each of these peers. Ignores errors:
    /// `run` notices when gossip ends.
    fn gossip_with(&self, peers: impl IntoIterator<Item: Into<Contact>>) {
        for peer in peers.into_iter().map(Into::into) {
            let _ = self.handle.gossip(self.shared.address(peer));
        }
    }
}

impl Drop for Gossip {
    /// Ends chitchat, however the gossip task ends.
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// The number of peers that a node asks for their state after a restart of gossip.
const RECOVERY_PEERS: usize = 3;

/// If gossip ends again within this time, a restart does not help.
const RESTART_INTERVAL_MIN: Duration = Duration::from_secs(60);
