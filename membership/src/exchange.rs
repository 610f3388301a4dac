//! Reconciles the gossip states with one peer at a time, by chitchat's protocol.
//!
//! A *Syn* carries a digest of the sender's states. The *SynAck* has the peer's digest and what the sender
//! lacks, and the *Ack* what the peer lacks. The [`engine`](crate::engine) computes the digests and deltas. A long
//! digest is cut into *pages*, each for a range of names, and each SynAck leads to the Syn of the next page.
//!
//! A node passes on the state of another node unasked only while it has first-hand evidence that this
//! node runs. So a node that has ended is never introduced to anybody, and vanishes as its peers forget it.
//! Nothing here sends a message or reads the clock.

mod long_answers;
#[cfg(test)]
pub(crate) mod message_builder;
#[cfg(any(test, fuzzing))]
pub(crate) mod test_node;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use itertools::Itertools;
use tidings_identity::{ClusterName, NodeId, NodeRun};
use tokio::time::Instant;

use crate::credentials::Keyring;
use crate::engine::Engine;
use crate::engine::state::State;
use crate::exchange::long_answers::LongAnswers;
use crate::fault::Fault;
use crate::guard::Guard;
use crate::links::GOSSIP_BYTES_MAX;
use crate::wire::gossip_message::{
    DeltaWriter, DigestEntry, GossipMessage, MessageKind, ValueRef, write_syn,
};
use crate::wire::heartbeat::HeartbeatSource;
use crate::wire::message_error::MessageError;
use crate::wire::name_range::NameRange;

/// One node's side of all exchanges.
pub(crate) struct Exchange {
    cluster: ClusterName,
    pub(crate) engine: Engine,
    pub(crate) guard: Guard,
    long_answers: LongAnswers,
    /// The incarnations that have had a link, but whose states have not arrived.
    expected: BTreeMap<NodeId, NodeRun>,
    /// The names whose states have changed since they were last taken.
    changed: BTreeSet<NodeId>,
    /// Whether this node has ever had all states that some peer passes on.
    pub(crate) has_caught_up: bool,
}

/// The consequences of a peer's message.
#[derive(Debug, Default)]
pub(crate) struct Received {
    pub(crate) answer: Option<Answer>,
    /// The range about which to send the peer another Syn.
    pub(crate) next: Option<NameRange>,
    /// Whether a state has changed.
    pub(crate) has_news: bool,
    /// The version of this node's state that the peer's digest lists, or 0.
    pub(crate) confirmed: u64,
    /// The number of dropped parts, by [`Fault`].
    pub(crate) dropped: [u64; Fault::ALL.len()],
    /// The nodes whose changes were dropped because of the limits on states.
    pub(crate) without_room: Vec<NodeRun>,
}

/// A SynAck or an Ack.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) message: Vec<u8>,
    /// The length of the message without its digest.
    pub(crate) delta_bytes: usize,
}

/// Tells whether this node has first-hand evidence that an incarnation runs.
pub(crate) type IsRunning<'a> = &'a (dyn Fn(&NodeRun) -> bool + Sync);

impl Exchange {
    /// Starts the exchange of one incarnation. A node without credentials accepts nothing.
    pub(crate) async fn start(
        cluster: ClusterName,
        local_run: NodeRun,
        heartbeat: Option<HeartbeatSource>,
        keyring: Keyring,
    ) -> Self {
        Self {
            guard: Guard::new(cluster.clone(), local_run.clone(), heartbeat, keyring),
            engine: Engine::start(local_run).await,
            cluster,
            long_answers: LongAnswers::default(),
            expected: BTreeMap::new(),
            changed: BTreeSet::new(),
            has_caught_up: false,
        }
    }

    /// Records that an incarnation has a link. Digests then ask for its state, which may say that it has left.
    pub(crate) fn expect(&mut self, run: &NodeRun) {
        if self.engine.is_newest(run) {
            self.expected.insert(run.node.clone(), run.clone());
        }
    }

    /// Drops the state of an incarnation. Unless it has ended for good, peers may send it again at once.
    pub(crate) fn forget(&mut self, run: &NodeRun, has_ended: bool) {
        if !has_ended {
            self.guard.withdraw_receipts(run);
        }
        self.stop_expecting(run);
        self.engine.forget(run);
    }

    /// Returns the names whose states have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.changed)
    }

    /// Lets all states count as changed.
    pub(crate) fn touch_all(&mut self) {
        self.changed = self.engine.names().cloned().collect();
    }

    /// Returns a Syn about the first page of a range. `to` is `None` if the peer is unknown.
    pub(crate) fn request(
        &mut self,
        to: Option<&NodeRun>,
        range: &NameRange,
        now: Instant,
    ) -> Vec<u8> {
        let (page, digest) = self.first_page(to, range, now);
        write_syn(&page, &digest, self.cluster.as_str())
    }

    /// Applies a peer's message.
    ///
    /// # Errors
    /// When the message is malformed or forged. No state has changed.
    pub(crate) async fn receive(
        &mut self,
        from: &NodeRun,
        bytes: &[u8],
        is_running: IsRunning<'_>,
        now: Instant,
    ) -> Result<Received, MessageError> {
        let mut message = GossipMessage::read(bytes, self.cluster.as_str())?;
        let outcome = self.guard.filter(from, &mut message, &self.engine, now)?;
        let has_news = !message.delta.is_empty();
        for changes in message.delta.drain(..) {
            self.stop_expecting(&changes.node);
            self.changed.insert(changes.node.node.clone());
            self.engine.apply(changes).await;
        }
        // A range is repeated only after progress, or two nodes without news would ask each other forever.
        let next = match outcome.is_unfinished || has_news && message.may_be_truncated {
            true => Some(message.range.onwards()),
            false if message.kind == MessageKind::SynAck => message.range.rest(),
            false => None,
        };
        let local_run = self.engine.local().run;
        let is_known = |entry: &DigestEntry| {
            entry.node == *local_run || self.engine.get(&entry.node).is_some()
        };
        self.has_caught_up = self.has_caught_up
            || match message.kind {
                MessageKind::Syn => message.range.is_all() && message.digest.iter().all(is_known),
                MessageKind::SynAck => next.is_none(),
                // It may be a greeting, which has the sender's state alone.
                MessageKind::Ack => false,
            };
        let listed = message.digest.iter().find(|entry| entry.node == *local_run);
        Ok(Received {
            confirmed: listed.map_or(0, |entry| entry.version),
            answer: self.answer(from, &message, is_running, now).await,
            next,
            has_news,
            dropped: outcome.dropped,
            without_room: outcome.without_room,
        })
    }

    fn stop_expecting(&mut self, run: &NodeRun) {
        let expected = self.expected.get(&run.node);
        if expected.is_some_and(|expected| expected.incarnation <= run.incarnation) {
            self.expected.remove(&run.node);
        }
    }

    async fn answer(
        &mut self,
        to: &NodeRun,
        message: &GossipMessage,
        is_running: IsRunning<'_>,
        now: Instant,
    ) -> Option<Answer> {
        match message.kind {
            MessageKind::Syn if self.long_answers.is_repetition(&to.node, message, now) => None,
            MessageKind::Syn => {
                let (page, digest) = self.first_page(Some(to), &message.range, now);
                let offered = self.offered(to, &page, &message.digest, is_running);
                let writer = DeltaWriter::syn_ack(&page, &digest);
                let answer = self.fill(writer, &offered).await;
                // After an answer without values, the peer may repeat its Syn in order to send more.
                if !offered.is_empty() {
                    self.long_answers
                        .record(&to.node, message, answer.len(), now);
                }
                let entries = digest.iter().map(|entry| DigestEntry::bytes(&entry.node));
                Some(Answer {
                    delta_bytes: answer.len() - entries.sum::<usize>(),
                    message: answer,
                })
            }
            MessageKind::SynAck => {
                let offered = self.offered(to, &message.range, &message.digest, is_running);
                if offered.is_empty() {
                    return None;
                }
                let answer = self.fill(DeltaWriter::ack(&message.range), &offered).await;
                Some(Answer {
                    delta_bytes: answer.len(),
                    message: answer,
                })
            }
            MessageKind::Ack => None,
        }
    }

    /// Returns the first page of a range, and its part of the digest.
    ///
    /// A node that has left is listed only to itself, which thereby learns that its departure is known.
    fn first_page(
        &mut self,
        to: Option<&NodeRun>,
        range: &NameRange,
        now: Instant,
    ) -> (NameRange, Vec<DigestEntry>) {
        let local_run = self.engine.local().run.clone();
        let is_party = |run: &NodeRun| *run == local_run || Some(run) == to;
        let all = self.engine.in_range(range);
        let listed = all.filter(|state| !state.has_left() || is_party(state.run));
        let known = listed.map(|state| (state.run, state.version()));
        let expected = self.expected.range::<str, _>(range.bounds());
        let entries = known.merge(expected.map(|(_, run)| (run, 0)));
        let (page, mut digest) = cut_page(range, entries);
        let name = to.map(|run| &run.node);
        self.guard
            .complete(name, &mut digest, (&page, RECEIPTS_BYTES_MAX), now);
        (page, digest)
    }

    /// Returns the states in a range that may be sent to a peer with this digest, each with the version that the
    /// peer has.
    ///
    /// This node's own state comes first. The others have an order that differs from node to node, so that
    /// peers which answer a joining node at the same time do not repeat each other.
    fn offered(
        &self,
        to: &NodeRun,
        range: &NameRange,
        digest: &[DigestEntry],
        is_running: IsRunning<'_>,
    ) -> Vec<Offer> {
        let local_run = self.engine.local().run;
        let offer = |state: State<'_>| {
            let run = state.run;
            let may_be_introduced = || run == local_run || !state.has_left() && is_running(run);
            let known = known_version(digest, run).or_else(|| may_be_introduced().then_some(0))?;
            (known < state.version() && run != to).then(|| Offer {
                run: run.clone(),
                known,
                version: state.version(),
                bytes: state.values_after(known).map(ValueRef::bytes).sum(),
            })
        };
        let mut offered: Vec<_> = self.engine.in_range(range).filter_map(offer).collect();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        offered.sort_by_cached_key(|Offer { run, .. }| {
            (run != local_run, hasher.hash_one((local_run, run)))
        });
        offered
    }

    /// Completes a message with the engine's delta for these states.
    ///
    /// If it were given all states at once, chitchat would choose the same ones on every node. So the states are
    /// requested in the order of `offered`, in batches that each fit into one message.
    async fn fill(&mut self, mut writer: DeltaWriter, mut offered: &[Offer]) -> Vec<u8> {
        while !offered.is_empty() {
            let mut bytes = 0;
            let fitting = offered.iter().take_while(|offer| {
                bytes += offer.bytes;
                bytes <= GOSSIP_BYTES_MAX
            });
            let (batch, rest) = offered.split_at(fitting.count().max(1));
            offered = rest;
            let known: Vec<_> = batch
                .iter()
                .map(|offer| (&offer.run, offer.known))
                .collect();
            for changes in self.engine.delta(&known).await {
                let is_cut = batch.len() == 1 && changes.version < batch[0].version;
                if !writer.add(&changes) || is_cut {
                    return writer.finish();
                }
            }
        }
        writer.finish()
    }
}

/// A state that may be sent to a peer, and for which that peer is behind.
struct Offer {
    run: NodeRun,
    /// The version that the peer has.
    known: u64,
    /// The current version, and the size of the values that the peer lacks.
    version: u64,
    bytes: usize,
}

/// Returns the version from which a digest asks to continue a state, or `None` if the digest does not list the
/// node's name.
fn known_version(digest: &[DigestEntry], run: &NodeRun) -> Option<u64> {
    let end = digest.partition_point(|entry| entry.node.node <= run.node);
    let of_name = digest[..end].iter().rev();
    let mut of_name = of_name.take_while(|entry| entry.node.node == run.node);
    let latest = of_name.clone().next()?.node.incarnation;
    Some(match of_name.find(|entry| entry.node == *run) {
        Some(entry) => entry.version,
        // A peer learns of any later incarnation of a node that it knows, including itself.
        None if latest < run.incarnation => 0,
        None => DigestEntry::NOTHING_WANTED,
    })
}

/// Returns the part of a range whose versions fit into a page, and their entries.
fn cut_page<'a>(
    range: &NameRange,
    versions: impl Iterator<Item = (&'a NodeRun, u64)>,
) -> (NameRange, Vec<DigestEntry>) {
    let mut entries: Vec<DigestEntry> = Vec::new();
    let mut bytes = 0;
    for (run, version) in versions {
        bytes += DigestEntry::bytes(run);
        if bytes > PAGE_BYTES_MAX {
            // Two incarnations of one name must be on the same page.
            entries.retain(|entry| entry.node.node != run.node);
            return (range.before(&run.node), entries);
        }
        entries.push(DigestEntry::new(run, version));
    }
    (range.clone(), entries)
}

/// The longest page. With its receipts, it leaves room in a SynAck for the largest bucket.
const PAGE_BYTES_MAX: usize = 12_000;
const RECEIPTS_BYTES_MAX: usize = 4_000;
