//! Reconciles the gossip states with one peer at a time, by chitchat's protocol.
//!
//! A *Syn* carries a digest of the sender's states. The *SynAck* has the peer's digest and what the sender
//! lacks, and the *Ack* what the peer lacks. A long digest is cut into *pages*, each for a range of names, and
//! each SynAck leads to the Syn of the next page. So no message limits the size of the cluster.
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

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use itertools::Itertools;
use tidings_identity::{ClusterName, NodeRun};
use tokio::time::Instant;

use crate::credentials::Keyring;
use crate::exchange::long_answers::LongAnswers;
use crate::fault::Fault;
use crate::guard::Guard;
use crate::states::{State, States};
use crate::wire::gossip_message::{
    DeltaWriter, DigestEntry, GossipMessage, MessageKind, NodeDelta, write_syn,
};
use crate::wire::heartbeat::HeartbeatSource;
use crate::wire::message_error::MessageError;
use crate::wire::name_range::NameRange;

/// One node's side of all exchanges.
#[derive(Debug)]
pub(crate) struct Exchange {
    cluster: ClusterName,
    pub(crate) states: States,
    pub(crate) guard: Guard,
    long_answers: LongAnswers,
    /// Whether this node has ever had all states that some peer passes on.
    pub(crate) has_caught_up: bool,
}

/// The consequences of a peer's message.
#[derive(Debug, Default)]
pub(crate) struct Received {
    pub(crate) answer: Option<Vec<u8>>,
    /// The range about which to send the peer another Syn.
    pub(crate) next: Option<NameRange>,
    /// Whether a state has changed.
    pub(crate) has_news: bool,
    /// The version of this node's state that the peer's digest lists, or 0.
    pub(crate) confirmed: u64,
    /// The number of dropped parts, by [`Fault`].
    pub(crate) dropped: [u64; Fault::ALL.len()],
    /// The changes that were dropped because of the memory limits.
    pub(crate) without_room: Vec<NodeDelta>,
}

/// Tells whether this node has first-hand evidence that an incarnation runs.
pub(crate) type IsRunning<'a> = &'a dyn Fn(&NodeRun) -> bool;

impl Exchange {
    /// Creates the exchange of one incarnation. A node without credentials accepts nothing.
    pub(crate) fn new(
        cluster: ClusterName,
        local_run: NodeRun,
        heartbeat: Option<HeartbeatSource>,
        keyring: Keyring,
    ) -> Self {
        Self {
            guard: Guard::new(cluster.clone(), local_run.clone(), heartbeat, keyring),
            states: States::new(local_run),
            cluster,
            long_answers: LongAnswers::default(),
            has_caught_up: false,
        }
    }

    /// Whether an incarnation is known to read ranges and refusals.
    pub(crate) fn is_of_this_release(&self, run: &NodeRun) -> bool {
        let state = self.states.get(run);
        state.is_some_and(|state| !state.is_of_release_0_4())
    }

    /// Returns a Syn about the first page of a range. Without a range, it has chitchat's format and is about
    /// all names. `to` is `None` if the peer is unknown.
    pub(crate) fn request(
        &mut self,
        to: Option<&NodeRun>,
        range: Option<&NameRange>,
        is_running: IsRunning<'_>,
        now: Instant,
    ) -> Vec<u8> {
        let (range, digest) = self.digest(to, range, is_running, now);
        write_syn(&range, &digest, self.cluster.as_str())
    }

    /// Applies a peer's message.
    ///
    /// # Errors
    /// When the message is malformed or forged. No state has changed.
    pub(crate) fn receive(
        &mut self,
        from: &NodeRun,
        bytes: &[u8],
        is_running: IsRunning<'_>,
        now: Instant,
    ) -> Result<Received, MessageError> {
        let mut message = GossipMessage::read(bytes, self.cluster.as_str())?;
        let outcome = self.guard.filter(from, &mut message, &self.states, now)?;
        let has_news = !message.delta.is_empty();
        for changes in message.delta.drain(..) {
            self.states.apply(changes);
        }
        // A range is repeated only after progress, or two nodes without news would ask each other forever.
        let next = match outcome.is_unfinished || has_news && message.may_be_truncated {
            true => Some(message.range.onwards()),
            false if message.kind == MessageKind::SynAck => message.range.rest(),
            false => None,
        };
        let local_run = &self.states.local.run;
        let is_known = |entry: &DigestEntry| {
            entry.node == *local_run || self.states.get(&entry.node).is_some()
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
            answer: self.answer(from, &message, is_running, now),
            next,
            has_news,
            dropped: outcome.dropped,
            without_room: outcome.without_room,
        })
    }

    fn answer(
        &mut self,
        to: &NodeRun,
        message: &GossipMessage,
        is_running: IsRunning<'_>,
        now: Instant,
    ) -> Option<Vec<u8>> {
        match message.kind {
            MessageKind::Syn if self.long_answers.is_repetition(&to.node, message, now) => None,
            MessageKind::Syn => {
                let takes_pages = !message.range.is_all() || self.is_of_this_release(to);
                let range = takes_pages.then_some(&message.range);
                let (range, digest) = self.digest(Some(to), range, is_running, now);
                let lacking = self.lacking(to, &range, &message.digest, is_running);
                let answer = fill(DeltaWriter::syn_ack(&range, &digest), &lacking);
                // After an answer without values, the peer may repeat its Syn in order to send more.
                if !lacking.is_empty() {
                    self.long_answers
                        .record(&to.node, message, answer.len(), now);
                }
                Some(answer)
            }
            MessageKind::SynAck => {
                let lacking = self.lacking(to, &message.range, &message.digest, is_running);
                (!lacking.is_empty()).then(|| fill(DeltaWriter::ack(&message.range), &lacking))
            }
            MessageKind::Ack => None,
        }
    }

    /// Returns the digest of the first page of a range, and that page. Without a range, it is about all
    /// names, and lists as many as fit.
    ///
    /// A node that has left is listed only to itself, which thereby learns that its departure is known.
    fn digest(
        &mut self,
        to: Option<&NodeRun>,
        range: Option<&NameRange>,
        is_running: IsRunning<'_>,
        now: Instant,
    ) -> (NameRange, Vec<DigestEntry>) {
        let all = NameRange::default();
        let local_run = &self.states.local.run;
        let is_party = |run: &NodeRun| run == local_run || Some(run) == to;
        let states = self.states.in_range(range.unwrap_or(&all));
        let listed = states.filter(|state| !state.has_left() || is_party(&state.run));
        let known = listed.map(|state| (&state.run, state.version()));
        let expected = self.states.expected_in(range.unwrap_or(&all));
        let entries = known.merge(expected.map(|run| (run, 0)));
        let entries = entries.map(|(run, version)| DigestEntry::new(run, version));
        let (page, mut digest, room) = match range {
            Some(range) => {
                let (mut digest, next, _) = take_fitting(entries, PAGE_BYTES_MAX);
                let page = next.map_or_else(|| range.clone(), |next| range.before(&next.node.node));
                // Two incarnations of one name must be on the same page.
                digest.retain(|entry| page.contains(&entry.node.node));
                (page, digest, RECEIPTS_BYTES_MAX)
            }
            None => {
                let mut entries: Vec<_> = entries.collect();
                entries.sort_by_cached_key(|it| (!is_party(&it.node), !is_running(&it.node)));
                let (mut digest, _, room) = take_fitting(entries, UNPAGED_BYTES_MAX);
                digest.sort_unstable_by(|one, other| one.node.cmp(&other.node));
                (NameRange::default(), digest, room)
            }
        };
        let name = to.map(|run| &run.node);
        self.guard.complete(name, &mut digest, (&page, room), now);
        (page, digest)
    }

    /// Returns the states in a range that a peer with this digest should get, each with the version that it has.
    ///
    /// This node's own state comes first. The others have an order that differs from node to node, so that
    /// peers which answer a joining node at the same time do not repeat each other.
    fn lacking<'a>(
        &'a self,
        to: &NodeRun,
        range: &'a NameRange,
        digest: &[DigestEntry],
        is_running: IsRunning<'_>,
    ) -> Vec<(&'a State, u64)> {
        let local_run = &self.states.local.run;
        let lacks = |state: &'a State| {
            let run = &state.run;
            let end = digest.partition_point(|entry| entry.node.node <= run.node);
            let of_name = digest[..end].iter().rev();
            let mut of_name = of_name.take_while(|entry| entry.node.node == run.node);
            let latest = of_name.clone().next().map(|entry| entry.node.incarnation);
            let known = match of_name.find(|entry| entry.node == *run) {
                Some(entry) => entry.version,
                // A peer learns of any later incarnation of a node that it knows, including itself.
                None if latest.is_some_and(|latest| latest < run.incarnation) => 0,
                None if latest.is_none()
                    && (run == local_run || !state.has_left() && is_running(run)) =>
                {
                    0
                }
                None => return None,
            };
            (known < state.version() && run != to).then_some((state, known))
        };
        let mut lacking: Vec<_> = self.states.in_range(range).filter_map(lacks).collect();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        lacking.sort_by_cached_key(|(state, _)| {
            (
                state.run != *local_run,
                hasher.hash_one((local_run, &state.run)),
            )
        });
        lacking
    }
}

/// Returns a message with as many of these states as fit, each from its version on.
fn fill(mut writer: DeltaWriter, states: &[(&State, u64)]) -> Vec<u8> {
    for &(state, known) in states {
        if !writer.add(&state.run, known, &state.values_after(known)) {
            break;
        }
    }
    writer.finish()
}

/// Returns the first entries that fit into `room` bytes, the next one, and the bytes that remain.
fn take_fitting(
    entries: impl IntoIterator<Item = DigestEntry>,
    mut room: usize,
) -> (Vec<DigestEntry>, Option<DigestEntry>, usize) {
    let mut fitting = Vec::new();
    for entry in entries {
        match room.checked_sub(DigestEntry::bytes(&entry.node)) {
            Some(left) => room = left,
            None => return (fitting, Some(entry), room),
        }
        fitting.push(entry);
    }
    (fitting, None, room)
}

/// The longest page. With its receipts, it leaves room in a SynAck for the largest bucket.
const PAGE_BYTES_MAX: usize = 12_000;
const RECEIPTS_BYTES_MAX: usize = 4_000;
/// The longest digest for a peer that may not read pages. It leaves room for the longest certificate.
const UNPAGED_BYTES_MAX: usize = 56_000;
