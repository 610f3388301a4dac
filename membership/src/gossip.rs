//! The task that connects the view with gossip.
//!
//! Outbound: it gathers local changes, writes them to the gossip state and sends them to all live
//! peers. [`PublishSchedule`] decides when. Inbound: whenever the gossip state may have changed, it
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
pub(crate) mod publish_schedule;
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
pub(crate) mod written_state;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use chitchat::{Chitchat, ChitchatHandle};
use rand::seq::SliceRandom;
use tidings_identity::Revocations;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::error;

use crate::bucket::packed::bucket_text_bytes;
use crate::config::Config;
use crate::contact::Contact;
use crate::gossip::chitchat_starter::ChitchatStarter;
use crate::gossip::publish_schedule::PublishSchedule;
use crate::gossip::record_signer::{RecordSigner, log_unsigned};
use crate::gossip::shared::GossipShared;
use crate::gossip::sink_feed::SinkFeed;
use crate::gossip::update_size::{UPDATE_BYTES_MAX, texts_in_update};
use crate::gossip::waits::{align, at, changed_in, every};
use crate::gossip::write_barrier::{PendingBarrier, WriteBarrier};
use crate::gossip::written_state::WrittenState;
use crate::links::Links;
use crate::peers::Peers;
use crate::peers::observe::observe_nodes;
use crate::pipe::{Handover, Outbound};
use crate::rounds::{Outgoing, Round, Rounds};
use crate::view::View;
use crate::view::node_view::NodeView;
use crate::view::store::ViewStore;
use crate::view::topic_records::RECORDS_MAX;
use crate::wire::gossip_message::{GossipMessage, NodeDelta};
use crate::wire::keys::bucket_key;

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
    /// This node's state as last written to gossip.
    pub(crate) written: WrittenState,
    /// Keys and texts that are to be written next, in this order. They survive a restart of gossip.
    pub(crate) unwritten: Vec<(String, String)>,
    /// Callers that wait until their memberships are written.
    pub(crate) write_barrier: Arc<WriteBarrier>,
    /// The write barrier that is being served.
    pub(crate) pending_barrier: Option<PendingBarrier>,
    pub(crate) schedule: PublishSchedule,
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
            let end = tokio::select! {
                end = self.handle.termination_watcher() => end,
                () = self.follow(&config, &mut seeds) => return,
            };
            // A runtime that shuts down cancels chitchat too, which is not a failure. It ends this task here.
            tokio::task::yield_now().await;
            let reason = end
                .err()
                .map_or("no reason given".into(), |error| format!("{error:#}"));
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

    /// Never returns.
    async fn follow(&mut self, config: &Config, seeds: &mut watch::Receiver<Vec<SocketAddr>>) {
        let peers_max = config.eager_peers_max.get();
        let mut round = every(config.interval.get());
        let mut rejoin = every(config.rejoin_interval.get());
        let mut revoked = self.revoked.as_ref().map(Revocations::watch);
        let mut changed = self.views.subscribe();
        // Joins may precede the first run of this task.
        changed.mark_changed();
        let mut requested = self.write_barrier.watch();
        requested.mark_changed();
        self.set_seeds(&seeds.borrow_and_update());
        self.write_texts(peers_max).await;
        let mut is_aligned = false;
        loop {
            tokio::select! {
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
                    self.renew_heartbeat_anchors().await;
                }
                _ = rejoin.tick() => self.step(|round| round.rejoin()).await,
                Ok(()) = changed.changed() => {
                    // Borrows the view instead of cloning it. While a clone exists, every
                    // change copies its bucket.
                    self.note_changes(&changed.borrow_and_update().local);
                }
                Ok(()) = requested.changed() => {
                    requested.mark_unchanged();
                    self.serve().await;
                }
                () = at(self.schedule.next()) => {
                    self.write(peers_max).await;
                    self.serve().await;
                }
                Ok(()) = seeds.changed() => self.set_seeds(&seeds.borrow_and_update()),
            }
        }
    }

    /// Schedules every bucket, topic record and listener announcement that differs from its written
    /// version. Their indices follow each other in this order.
    fn note_changes(&mut self, local: &NodeView) {
        let now = Instant::now();
        let buckets = self.written.unwritten(local);
        let records = self.written.unwritten_records(local);
        let records = records.map(|number| local.buckets().len() + number);
        let door = self.written.is_door_unwritten(local);
        let door = door.then_some(local.buckets().len() + RECORDS_MAX);
        for index in buckets.chain(records).chain(door) {
            self.schedule.changed(index, now);
        }
    }

    /// Completes the write barrier once its buckets are written. Starts the next one, if there is
    /// one. Hurries the buckets if a caller has asked for that.
    async fn serve(&mut self) {
        loop {
            if self.pending_barrier.is_none() {
                let Some(ticket) = self.write_barrier.unserved() else {
                    return;
                };
                let view = self.views.snapshot();
                self.note_changes(&view.local);
                let unwritten = self.written.unwritten(&view.local).map(bucket_key);
                let unwritten = unwritten.collect();
                self.pending_barrier = Some(PendingBarrier { ticket, unwritten });
            }
            if self.write_barrier.is_urgent() {
                self.schedule.hurry(Instant::now());
            }
            let Some(barrier) = self
                .pending_barrier
                .take_if(|barrier| barrier.unwritten.is_empty())
            else {
                return;
            };
            let version = |c: &mut Chitchat| c.self_node_state().max_version();
            let version = self.handle.with_chitchat(version).await;
            self.write_barrier.serve(barrier.ticket, version);
        }
    }

    /// Writes the buckets and records that are due, and sends them to live peers.
    async fn write(&mut self, peers_max: usize) {
        let view = self.views.snapshot();
        for index in self.written.skip_reverted(&view.local) {
            self.schedule.cancel(index);
            if let Some(barrier) = &mut self.pending_barrier {
                barrier.unwritten.remove(&bucket_key(index));
            }
        }
        let buckets = view.local.buckets();
        let peers = self.peers.book.live().count().clamp(1, peers_max);
        let bytes = |index: usize| match index < buckets.len() {
            true => bucket_text_bytes(buckets.get(index).packed_bytes()) * peers,
            false => RECORD_BYTES * peers,
        };
        let now = Instant::now();
        let due = self.schedule.take(now, bytes);
        let (due, records): (Vec<_>, Vec<_>) = due.into_iter().partition(|at| *at < buckets.len());
        let due = self.written.order(&view.local, &due);
        // `order` adds buckets that members have moved to, even if they are not due.
        self.schedule.mark_sent(now, &due, bytes);
        let records: Vec<_> = records.iter().map(|at| at - buckets.len()).collect();
        let texts = self.written.write(&view.local, &due, &records);
        self.unwritten.extend(texts);
        self.write_texts(peers_max).await;
    }

    /// Writes the waiting texts, and sends them to live peers. If they take several updates, it
    /// reads what peers have changed in between.
    async fn write_texts(&mut self, peers_max: usize) {
        while !self.unwritten.is_empty() {
            let is_slow = self.record_signer.is_slow();
            let count = texts_in_update(&self.unwritten, is_slow);
            let texts = &self.unwritten[..count];
            let written = self.record_signer.write_all(&self.handle, texts).await;
            if let (Ok(()), Some(barrier)) = (&written, &mut self.pending_barrier) {
                texts.iter().for_each(|(key, _)| {
                    barrier.unwritten.remove(key);
                });
            }
            log_unsigned(written);
            self.unwritten.drain(..count);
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
            if !self.unwritten.is_empty() {
                tokio::task::yield_now().await;
                self.pull().await;
                self.renew_heartbeat_anchors().await;
            }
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
        if !observed.changed {
            return;
        }
        let (remote, gone) = (Arc::new(self.peers.live()), Arc::new(self.peers.gone()));
        let before = self.views.snapshot();
        let newer: Vec<_> = remote
            .iter()
            .filter(|(name, node)| {
                let known = before.remote.get(*name);
                !known.is_some_and(|known| Arc::ptr_eq(&known.records, &node.records))
            })
            .map(|(_, node)| Arc::clone(node))
            .collect();
        let after = View {
            remote: Arc::clone(&remote),
            gone: Arc::clone(&gone),
            ..View::clone(&before)
        };
        self.feed.advance(&after, self.peers.held(), links).await;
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

/// The assumed size of a topic record for the send budget, in bytes. Few records
/// are longer, even with a schema.
const RECORD_BYTES: usize = 4_096;

/// The number of peers that a node asks for their state after a restart of gossip.
const RECOVERY_PEERS: usize = 3;

/// If gossip ends again within this time, a restart does not help.
const RESTART_INTERVAL_MIN: Duration = Duration::from_secs(60);
