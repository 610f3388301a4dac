//! Checks every gossip message from a peer before chitchat reads it.
//!
//! chitchat trusts its input: it unpacks without a bound and panics on input that it would never
//! send itself. So the guard parses each message first and rejects it whole if it breaks a rule
//! ([`GossipMessage`]). Every message of an honest node keeps these rules. From the others the
//! guard drops parts that this node must not accept: claims about this node itself, and content
//! beyond the memory limits ([`StateBudget`]). chitchat gets the rest, encoded again.
//!
//! No accepted message can make an honest node send one that other nodes reject, once [`outgoing`]
//! has truncated it. So nobody can use an honest node to get its own messages rejected.
//!
//! The guard accepts records and heartbeats only with a proof from the node that they describe
//! ([`OriginVerifier`]), whichever peer forwards them. So a forgery stops at the first honest node.
//! The guard never changes the gossip state, and never decides whether a peer is live.

pub(crate) mod origin_verifier;
mod partial_states;
mod receipts;
mod state_budget;

use std::collections::BTreeMap;

use chitchat::{ChitchatId, NodeState};
use tidings_identity::{ClusterName, NodeId, NodeRun};
use tokio::time::Instant;

use crate::credentials::Keyring;
use crate::fault::Fault;
use crate::pipe::GOSSIP_BYTES_MAX;
use crate::wire::gossip_message::{DigestEntry, GossipMessage, MessageKind};
use crate::wire::heartbeat::{HeartbeatCheck, HeartbeatSource};
use crate::wire::indirect_probe::IndirectProbe;
use crate::wire::message_error::MessageError;
use crate::wire::outgoing;
use origin_verifier::{FilterOutcome, OriginVerifier, is_run};
use receipts::{Receipt, Receipts};
use state_budget::StateBudget;

/// Checks and filters the gossip messages that one node receives.
#[derive(Debug)]
pub(crate) struct Guard {
    cluster: ClusterName,
    local_id: ChitchatId,
    heartbeat: Option<HeartbeatSource>,
    origin_verifier: OriginVerifier,
    budget: StateBudget,
    receipts: Receipts,
}

impl Guard {
    /// Creates the guard of one incarnation of a node. `heartbeat` derives its heartbeats. A node
    /// without credentials accepts nothing.
    pub(crate) fn new(
        cluster: ClusterName,
        local_id: ChitchatId,
        heartbeat: Option<HeartbeatSource>,
        keyring: Keyring,
    ) -> Self {
        Self {
            origin_verifier: OriginVerifier::new(cluster.clone(), keyring),
            cluster,
            local_id,
            heartbeat,
            budget: StateBudget::default(),
            receipts: Receipts::default(),
        }
    }

    /// Parses a message. The memory it takes is proportional to the unpacked content,
    /// which is at most about 2 MiB.
    pub(crate) fn read(&self, bytes: &[u8]) -> Result<GossipMessage, MessageError> {
        if bytes.len() > GOSSIP_BYTES_MAX {
            return Err(MessageError::TooLong(bytes.len()));
        }
        GossipMessage::read(bytes, self.cluster.as_str())
    }

    /// Drops the parts of a peer's message that a node with these states must not accept.
    /// `is_fading` tells which states chitchat leaves out of its digest, because it will soon forget them.
    ///
    /// # Errors
    /// When a record or heartbeat is forged.
    pub(crate) fn filter(
        &mut self,
        from: &NodeRun,
        message: &mut GossipMessage,
        states: &BTreeMap<ChitchatId, NodeState>,
        is_fading: impl Fn(&ChitchatId) -> bool,
    ) -> Result<FilterOutcome, MessageError> {
        let version = states.get(&self.local_id).map_or(0, NodeState::max_version);
        let about_self = self.drop_claims_about_self(message, version);
        // Only a full message holds up other states, but the end of a state may come in a short one.
        let needs_receipt = |node: &&ChitchatId| {
            message.may_be_truncated || self.origin_verifier.has_part(from, node)
        };
        let sent = message.delta.iter().map(|changes| &changes.node);
        let sent: Vec<_> = sent.filter(needs_receipt).cloned().collect();
        let local_id = &self.local_id;
        let mut outcome = self
            .origin_verifier
            .verify(from, message, local_id, states)?;
        let without_room = self
            .budget
            .filter(message, local_id, states, &mut outcome.refused);
        outcome.dropped[Fault::Itself as usize] = about_self;
        outcome.dropped[Fault::Room as usize] = without_room;
        for accepted in &message.delta {
            self.receipts.withdraw_refusals(&accepted.node);
        }
        for node in sent {
            let state = states.get(&node);
            // A peer would take a refusal of its own state for a false claim about it.
            let is_forwarded = !is_run(&node, from);
            let receipt = if is_forwarded && outcome.refused.contains(&node) {
                Receipt::Refused
            } else if is_forwarded
                && state.is_none()
                && self.receipts.has_accepted(&from.node, &node)
            {
                Receipt::Discarded
            } else if state.is_none() || is_fading(&node) {
                let accepted = message.delta.iter().find(|changes| changes.node == node);
                let known = state.map_or(0, NodeState::max_version);
                Receipt::UpTo(accepted.map_or(known, |changes| changes.version))
            } else {
                continue;
            };
            let is_news = self.receipts.add(&from.node, node, receipt, Instant::now());
            outcome.is_unfinished |= is_news && message.may_be_truncated;
        }
        if message.kind != MessageKind::Ack {
            self.withhold_replaced(&mut message.digest, states);
        }
        Ok(outcome)
    }

    /// Takes in which peers have a link. Others cannot send the rest of a state.
    pub(crate) fn check_links(&mut self, is_linked: impl Fn(&NodeRun) -> bool) {
        self.origin_verifier.partial_states.check_links(is_linked);
    }

    /// Adds the replaced incarnations that a peer does not know to its digest, so that chitchat does
    /// not send them. The peer has no use for them.
    fn withhold_replaced(
        &self,
        digest: &mut Vec<DigestEntry>,
        states: &BTreeMap<ChitchatId, NodeState>,
    ) {
        // States are sorted by name, and then by incarnation.
        for ((node, state), next) in states.iter().zip(states.keys().skip(1)) {
            if next.node_id == node.node_id
                && *node != self.local_id
                && let Err(at) = digest.binary_search_by_key(&node, |entry| &entry.node)
            {
                digest.insert(at, DigestEntry::new(node, state.max_version()));
            }
        }
    }

    /// Checks the heartbeat of an indirect probe, and replaces it with the newest verified one. An
    /// old heartbeat is not checked, so a witness that passed it on could be blamed for a forgery.
    pub(crate) fn verify_probe(&mut self, probe: &mut IndirectProbe) -> HeartbeatCheck {
        let Some(heartbeats) = self.origin_verifier.heartbeats_of(&probe.origin) else {
            return HeartbeatCheck::Unknown;
        };
        let check = heartbeats.take(probe.heartbeat);
        probe.heartbeat = heartbeats.last();
        check
    }

    /// Drops the parts of a delta that describe this node, because only this node writes its state,
    /// which is at `version`. An old copy is harmless; claims of a newer state are counted.
    ///
    /// Entries of a digest stay: chitchat uses them only to send the peer what it misses.
    fn drop_claims_about_self(&self, message: &mut GossipMessage, version: u64) -> u64 {
        let heartbeat = self.heartbeat.as_ref().map_or(0, HeartbeatSource::count);
        let ahead = message.digest.iter().filter(|entry| {
            let is_newer = entry.version > version && entry.version != DigestEntry::NOTHING_WANTED;
            entry.node == self.local_id && (is_newer || entry.heartbeat.count > heartbeat)
        });
        let mut claims = ahead.count();
        message.delta.retain(|changes| {
            let is_about_self = changes.node == self.local_id;
            claims += usize::from(is_about_self && changes.version > version);
            !is_about_self
        });
        claims as u64
    }

    /// Prepares a message of this node's own chitchat for a peer. It truncates the message, adds
    /// the newest heartbeat of each incarnation, and requests from this peer only what it may send.
    /// `to` is `None` if the name of the peer is unknown.
    pub(crate) fn send(&mut self, to: Option<&NodeId>, bytes: &mut Vec<u8>) {
        let room = GOSSIP_BYTES_MAX.saturating_sub(bytes.len());
        let prepared = outgoing::prepare(bytes, |digest| {
            let now = Instant::now();
            if let Some(to) = to {
                self.receipts.write(to, digest, room, now);
            }
            // No node has an empty name.
            let to = to.map_or("", NodeId::as_str);
            for entry in digest {
                match &mut self.heartbeat {
                    Some(source) if entry.node == self.local_id => {
                        entry.heartbeat = source.next(now)
                    }
                    _ => self.origin_verifier.complete(to, entry),
                }
            }
        });
        debug_assert!(prepared.is_ok(), "chitchat wrote a malformed message");
    }
}
