//! The task that connects the view with gossip.
//!
//! Outbound: it gathers local changes, writes them to the gossip state and sends them to all live
//! peers. [`PublishSchedule`] decides when. Inbound: whenever the gossip state may have changed, it
//! copies the changes and builds the next view. It decodes and calls back only after it has
//! released the lock of the gossip state. It never opens a socket: messages go through a
//! [`Pipe`](crate::Pipe).

mod aliases;
pub(crate) mod chitchat_starter;
#[cfg(test)]
mod guard_tests;
pub(crate) mod leave_tracker;
mod long_answers;
#[cfg(test)]
pub(crate) mod message_builder;
pub(crate) mod publish_schedule;
pub(crate) mod record_signer;
mod repair_schedule;
pub(crate) mod rounds;
mod seed_pauses;
pub(crate) mod shared;
pub(crate) mod sink_feed;
pub(crate) mod socket;
#[cfg(any(test, fuzzing))]
pub(crate) mod test_node;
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
use tidings_identity::{NodeRun, Revocations};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::error;

use crate::bucket::packed::bucket_text_bytes;
use crate::config::Config;
use crate::contact::Contact;
use crate::gossip::chitchat_starter::ChitchatStarter;
use crate::gossip::publish_schedule::PublishSchedule;
use crate::gossip::record_signer::{RecordSigner, log_unsigned};
use crate::gossip::rounds::{Contacts, Round, Rounds};
use crate::gossip::shared::GossipShared;
use crate::gossip::sink_feed::SinkFeed;
use crate::gossip::update_size::{UPDATE_BYTES_MAX, texts_in_update};
use crate::gossip::waits::{align, at, changed_in, every};
use crate::gossip::write_barrier::{PendingBarrier, WriteBarrier};
use crate::gossip::written_state::WrittenState;
use crate::links::Links;
use crate::peers::Peers;
use crate::peers::observe::observe_nodes;
use crate::pipe::Outbound;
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
                    self.peers.restart(Instant::now());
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
        self.peers.book.set_seeds(&seeds.borrow_and_update());
        self.write_texts(peers_max).await;
        let mut is_aligned = false;
        loop {
            tokio::select! {
                () = self.shared.news.notified() => self.rounds.request_pull(self.peers.tolerance()),
                () = at(self.rounds.pull_at) => self.pull().await,
                () = self.shared.probed.notified() => {
                    let contacts = self.round().await.take_probes();
                    self.contact(contacts);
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
                    if !self.rounds.is_probing {
                        self.peers.record_packets(links.map(|links| links.heard()).unwrap_or_default());
                        // Detects silent peers when no other event triggers a pull.
                        self.pull().await;
                    }
                    let contacts = self.round().await.run();
                    self.contact(contacts);
                    self.contact_seeds();
                    self.renew_heartbeat_anchors().await;
                }
                _ = rejoin.tick() => self.contact_rejoin_candidate().await,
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
                Ok(()) = seeds.changed() => {
                    self.peers.book.set_seeds(&seeds.borrow_and_update());
                    self.contact_seeds();
                }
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
                self.rounds.updated_at = Instant::now();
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
        let (peers, revoked, heard) = (&self.peers, self.revoked.as_ref(), self.shared.heard());
        let observe = |c: &mut Chitchat| observe_nodes(c, peers, revoked, &heard);
        let mut nodes = self.handle.with_chitchat(observe).await;
        self.gossip_with(self.rounds.forgotten(heard, &nodes));
        self.round().await.detect(&mut nodes);
        let truncated = self.shared.truncated.lock().take();
        let unfinished = std::mem::take(&mut *self.shared.unfinished.lock());
        self.gossip_with(unfinished);
        let links = self.shared.links.get().map(Box::as_ref);
        self.peers.hold = links.map_or(Duration::ZERO, Links::hold);
        let observed = self.peers.observe(nodes, Instant::now());
        let malformed = &self.shared.counters.values_malformed;
        malformed.fetch_add(observed.malformed, Relaxed);
        if let Some(later) = observed.outdated_by {
            self.shared.outdated_by.send_replace(Some(later));
        }
        if !observed.changed {
            return;
        }
        self.rounds.set_summary(self.peers.summary());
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
        let met = self.rounds.to_greet(observed.met);
        // Only after progress; otherwise two nodes without news would ask each other forever.
        self.gossip_with(truncated.map(|sender| self.rounds.source_of_rest(sender, &met)));
        self.greet(met).await;
        if observed.has_returned {
            let down = self.round().await.search();
            self.knock(down);
        }
    }

    async fn round(&mut self) -> Round<'_> {
        let version = |c: &mut Chitchat| c.self_node_state().max_version();
        Round {
            version: self.handle.with_chitchat(version).await,
            rounds: &mut self.rounds,
            peers: &mut self.peers,
            shared: &self.shared,
        }
    }

    fn contact(&self, contacts: Contacts) {
        self.gossip_with(contacts.partners);
        self.knock(contacts.sought);
    }

    /// Sends an empty update, so that each of these peers is dialled, and hears from this node.
    fn knock(&self, peers: Vec<NodeRun>) {
        if !peers.is_empty() {
            self.send_update(Vec::new(), peers);
        }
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

    fn contact_seeds(&self) {
        if self.peers.book.live().next().is_none() {
            self.gossip_with(self.peers.book.sample_seeds(&mut rand::rng()));
        }
    }

    async fn contact_rejoin_candidate(&mut self) {
        let candidate = self.peers.book.rejoin_candidate(&mut rand::rng());
        match self.rounds.is_probing {
            // A digest is long here, and probes soon show whether the two nodes need one.
            true => self.greet(Vec::from_iter(candidate)).await,
            false => self.gossip_with(candidate),
        }
    }

    /// Starts a gossip round with each of these peers. Ignores errors:
    /// `run` notices when gossip ends.
    fn gossip_with(&self, peers: impl IntoIterator<Item: Into<Contact>>) {
        let peers = peers.into_iter().map(Into::into);
        for peer in peers.filter(|peer| !self.shared.is_pausing(peer)) {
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
