//! Checks that each node speaks only for itself.
//!
//! The guard accepts a record only with a valid signature ([`SignedContent`]), and a
//! heartbeat only with a valid token ([`HeartbeatVerifier`]), whichever peer forwards them. Two
//! attacks with genuine records remain:
//!
//! - A peer may withhold some records. So a state is accepted only when it is
//!   *complete*: when its keys and versions match the checksum in its newest record. Until
//!   then its parts wait on the [`PartialStates`].
//! - A node may flood the cluster with its own incarnations. So each name has a limited number of
//!   them, and only a newer one than all known is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatId, NodeState};
use tidings_identity::{ClusterName, NodeRun, TrustError, VerifiedCertificate};
use tokio::time::Instant;

use crate::credentials::{Credentials, Keyring};
use crate::fault::Fault;
use crate::guard::partial_states::PartialStates;
use crate::token_bucket::TokenBucket;
use crate::wire::gossip_message::{DigestEntry, GossipMessage, MessageKind, NodeDelta, Value};
use crate::wire::heartbeat::{HeartbeatCheck, HeartbeatVerifier};
use crate::wire::keys::{CERTIFICATE_KEY, PULSE_KEY};
use crate::wire::message_error::MessageError;
use crate::wire::signed_record::{Record, SignedContent, StateChecksum, read_chain, text};

/// Verifies the records and heartbeats of all other nodes.
#[derive(Debug)]
pub(crate) struct OriginVerifier {
    cluster: ClusterName,
    keyring: Keyring,
    /// The known incarnations, and a few that are not in the gossip state.
    incarnations: BTreeMap<ChitchatId, IncarnationVerifier>,
    pub(super) partial_states: PartialStates,
    /// Limits new incarnations, by node name. Only names with recent ones have an entry.
    new_incarnations: BTreeMap<Arc<str>, TokenBucket>,
}

/// The data that verifies one incarnation of a node.
#[derive(Debug)]
struct IncarnationVerifier {
    /// `None` until valid records of the incarnation have arrived.
    certified: Option<VerifiedCertificate>,
    heartbeats: HeartbeatVerifier,
    /// Limits signature checks, whether they succeed or not.
    signature_checks: TokenBucket,
}

/// The changes that the guard made to an accepted message.
#[derive(Debug, Default)]
pub(crate) struct FilterOutcome {
    /// The number of dropped parts, by [`Fault`].
    pub(crate) dropped: [u64; Fault::ALL.len()],
    /// The states that would be dropped again if the peer sent them again soon.
    pub(super) refused: BTreeSet<ChitchatId>,
    /// The peer has more to send, and should be asked again.
    pub(crate) is_unfinished: bool,
}

/// The result of checking the changes of one node.
enum DeltaVerdict {
    /// Accept them: they complete the state.
    Complete,
    /// More is to come. These changes may be stored.
    Partial,
    /// They contain nothing new for this node.
    NothingNew,
    /// A later incarnation of the node is known.
    Replaced,
    /// The certificate of the node is not valid here and now, or the node changed too much or
    /// restarted too often.
    Dropped(Fault),
}

impl OriginVerifier {
    pub(crate) fn new(cluster: ClusterName, keyring: Keyring) -> Self {
        Self {
            cluster,
            keyring,
            incarnations: BTreeMap::new(),
            partial_states: PartialStates::default(),
            new_incarnations: BTreeMap::new(),
        }
    }

    /// Drops the parts of a peer's message that are not new or cannot be verified.
    ///
    /// # Errors
    /// When a record or heartbeat is forged. Honest nodes check before they
    /// forward, so this peer forged it.
    pub(crate) fn verify(
        &mut self,
        from: &NodeRun,
        message: &mut GossipMessage,
        local_id: &ChitchatId,
        states: &BTreeMap<ChitchatId, NodeState>,
    ) -> Result<FilterOutcome, MessageError> {
        let now = Instant::now();
        self.forget(states, now);
        let (delta, digest) = (take(&mut message.delta), take(&mut message.digest));
        let mut outcome = FilterOutcome::default();
        let Some(credentials) = self.keyring.credentials() else {
            return Ok(outcome);
        };
        for mut changes in delta {
            match self.verify_delta(&credentials, from, &mut changes, states, now)? {
                DeltaVerdict::Complete => message.delta.push(changes),
                DeltaVerdict::Partial => outcome.is_unfinished = true,
                DeltaVerdict::NothingNew => {}
                DeltaVerdict::Replaced => _ = outcome.refused.insert(changes.node),
                DeltaVerdict::Dropped(fault) => {
                    outcome.dropped[fault as usize] += 1;
                    if fault == Fault::Certificate {
                        outcome.refused.insert(changes.node);
                    }
                }
            }
        }
        for mut entry in digest {
            if entry.node == *local_id
                || self.verify_digest_entry(&credentials, from, &mut entry, states, now)?
            {
                // chitchat reads it as the version of the last deletion. There is none.
                entry.heartbeat.token = 0;
                message.digest.push(entry);
            }
        }
        add_new_to_digest(message, states);
        Ok(outcome)
    }

    /// Completes an entry in this node's digest for a peer: sets the newest verified heartbeat, and
    /// the version to request from this peer.
    pub(crate) fn complete(&self, to: &str, entry: &mut DigestEntry) {
        let verifier = self.incarnations.get(&entry.node);
        let heartbeat = verifier.map(|verifier| verifier.heartbeats.last());
        entry.heartbeat = heartbeat.unwrap_or_default();
        let (states, now) = (&self.partial_states, Instant::now());
        entry.version = states.version_to_request(to, &entry.node, entry.version, now);
    }

    /// Whether this peer has sent the beginning of a state.
    pub(super) fn has_part(&self, from: &NodeRun, node: &ChitchatId) -> bool {
        let part = self.partial_states.part(from.node.as_str(), node, 0);
        part.is_some()
    }

    /// Returns the verifier for the heartbeats of an incarnation whose certificate is still valid.
    pub(crate) fn heartbeats_of(&mut self, node: &ChitchatId) -> Option<&mut HeartbeatVerifier> {
        let verifier = self.incarnations.get_mut(node)?;
        let is_good = self
            .keyring
            .credentials()?
            .is_good(verifier.certified.as_ref()?);
        is_good.then_some(&mut verifier.heartbeats)
    }

    fn verify_delta(
        &mut self,
        credentials: &Credentials,
        sender: &NodeRun,
        changes: &mut NodeDelta,
        states: &BTreeMap<ChitchatId, NodeState>,
        now: Instant,
    ) -> Result<DeltaVerdict, MessageError> {
        let (from, state) = (sender.node.as_str(), states.get(&changes.node));
        if state.is_none() && !is_newest(&changes.node, states) {
            return Ok(DeltaVerdict::Replaced);
        }
        let version = state.map_or(0, NodeState::max_version);
        let part = self.partial_states.part(from, &changes.node, version);
        let base = part.map_or(version, |part| part.version);
        changes.values.retain(|value| value.version > base);
        let Some(newest) = changes.values.last() else {
            return Ok(DeltaVerdict::NothingNew);
        };
        if changes.from > base {
            // A node sends updates to peers that it assumes to be up to date. If this node is
            // not, it asks for the rest.
            let is_from_origin = from == &*changes.node.node_id && state.is_some();
            return Ok(
                match is_from_origin && !self.partial_states.is_sending(from, now) {
                    true => DeltaVerdict::Partial,
                    false => DeltaVerdict::NothingNew,
                },
            );
        }
        // The checksum is still unverified. `check` verifies it below, unless
        // the changes are not wanted.
        let known = part.into_iter().flat_map(|part| part.values.values());
        let updates = changes.values.iter().chain(known);
        let updates = updates.map(|value| (value.key.as_str(), value.version));
        let is_complete = Record::read(&newest.value)
            .is_some_and(|newest| StateChecksum::with(state, updates) == newest.sum);
        if !is_complete && !self.partial_states.accepts_from(from, &changes.node, now) {
            return Ok(DeltaVerdict::NothingNew);
        }
        let certificate = match value_of(changes, CERTIFICATE_KEY) {
            Some(value) => match certified(credentials, &self.cluster, &changes.node, value)? {
                Some(certified) => Some(certified),
                None => return Ok(DeltaVerdict::Dropped(Fault::Certificate)),
            },
            // Records after a renewed certificate are checked against that one. Peers that do not
            // know of the renewal send records for the previous one.
            None => part.and_then(|part| part.certified.clone()),
        };
        let is_continued = part.is_some();
        let verifier = self.incarnations.get(&changes.node);
        let known = verifier.and_then(|verifier| verifier.certified.as_ref());
        let Some(certified) = certificate.as_ref().or(known).cloned() else {
            return Ok(DeltaVerdict::NothingNew);
        };
        if !credentials.is_good(&certified) {
            return Ok(DeltaVerdict::Dropped(Fault::Certificate));
        }
        // Counts as one new incarnation, however many peers send it at once.
        let is_new = state.is_none() && known.is_none();
        if is_new && !self.incarnation_limit(&changes.node, now).has(1, now) {
            return Ok(DeltaVerdict::Dropped(Fault::Pace));
        }
        let fresh = || IncarnationVerifier {
            certified: None,
            heartbeats: HeartbeatVerifier::new(&changes.node),
            signature_checks: TokenBucket::new(RECORDS_BURST, RECORD_INTERVAL, now),
        };
        let verifier = self.incarnations.entry(changes.node.clone());
        let verifier = verifier.or_insert_with(fresh);
        if !verifier.signature_checks.has(changes.values.len(), now) {
            return Ok(DeltaVerdict::Dropped(Fault::Pace));
        }
        let (checks, checked) = check(&certified, &self.cluster, changes);
        verifier.signature_checks.take(checks, now);
        checked?;
        let anchors = value_of(changes, PULSE_KEY);
        if anchors.is_some_and(|value| !verifier.heartbeats.anchor(text(&value.value))) {
            return Err(MessageError::Heartbeat);
        }
        // Not earlier: a peer could send another valid certificate of this node, and its true
        // records would then be rejected.
        if is_complete || verifier.certified.is_none() {
            verifier.certified = Some(certified);
        }
        if is_new {
            self.incarnation_limit(&changes.node, now).take(1, now);
        }
        changes.from = version;
        if is_complete && !is_continued {
            return Ok(DeltaVerdict::Complete);
        }
        let parts = &mut self.partial_states;
        let mut part = parts.take(sender, &changes.node, version, now);
        part.add(changes, certificate, now);
        if is_complete {
            changes.values = part.into_values(version);
            return Ok(DeltaVerdict::Complete);
        }
        Ok(match parts.store(&changes.node, part, now) {
            true => DeltaVerdict::Partial,
            false => DeltaVerdict::Dropped(Fault::Pace),
        })
    }

    /// Replaces the heartbeat in a digest entry by a verified one.
    /// Returns whether to keep the entry.
    fn verify_digest_entry(
        &mut self,
        credentials: &Credentials,
        from: &NodeRun,
        entry: &mut DigestEntry,
        states: &BTreeMap<ChitchatId, NodeState>,
        now: Instant,
    ) -> Result<bool, MessageError> {
        let is_direct = is_run(&entry.node, from);
        let verifier = self.incarnations.get_mut(&entry.node);
        let is_good = |known: &VerifiedCertificate| credentials.is_good(known);
        let verifier = verifier.filter(|known| known.certified.as_ref().is_some_and(is_good));
        let mut is_genuine = is_direct;
        if let Some(verifier) = verifier {
            match verifier.heartbeats.take(entry.heartbeat) {
                HeartbeatCheck::Forged => return Err(MessageError::Heartbeat),
                HeartbeatCheck::Unknown if is_direct => {}
                check => {
                    is_genuine |= check != HeartbeatCheck::Unknown;
                    entry.heartbeat = verifier.heartbeats.last();
                }
            }
        } else if !is_direct {
            entry.heartbeat.count = 0;
        }
        if states.contains_key(&entry.node) {
            return Ok(true);
        }
        // The peer's own entry needs no token: its link proves its name, and its
        // Hello names the incarnation.
        let is_new = is_genuine && is_newest(&entry.node, states);
        Ok(is_new && (!is_direct || self.incarnation_limit(&entry.node, now).take(1, now)))
    }

    /// Returns the limit on new incarnations of this name.
    fn incarnation_limit(&mut self, node: &ChitchatId, now: Instant) -> &mut TokenBucket {
        let fresh = || TokenBucket::new(INCARNATIONS_BURST, INCARNATION_INTERVAL, now);
        let name = Arc::clone(&node.node_id);
        self.new_incarnations.entry(name).or_insert_with(fresh)
    }

    /// Drops outdated parts, verifiers and limits.
    fn forget(&mut self, states: &BTreeMap<ChitchatId, NodeState>, now: Instant) {
        let version = |node: &ChitchatId| states.get(node).map_or(0, NodeState::max_version);
        self.partial_states.forget(version, states.len(), now);
        if self.incarnations.len() > states.len() + UNKNOWN_MAX {
            self.incarnations
                .retain(|node, _| states.contains_key(node));
        }
        if self.new_incarnations.len() > states.len() + UNKNOWN_MAX {
            self.new_incarnations.retain(|_, runs| !runs.is_full(now));
        }
    }
}

/// Returns the certificate in a record, or `None` if it is not valid here and now. If it delegates
/// to another key, that one takes the place of its own.
fn certified(
    credentials: &Credentials,
    cluster: &ClusterName,
    node: &ChitchatId,
    value: &Value,
) -> Result<Option<VerifiedCertificate>, MessageError> {
    let record = Record::read(&value.value).ok_or(MessageError::Seal)?;
    let (delegation, chain) = read_chain(record.text)?;
    let checked = credentials.trust.check(&chain, (credentials.unix_time)());
    match checked {
        Ok(certified) if certified.subject().node.as_str() == &*node.node_id => match delegation {
            Some(delegation) => match delegation.apply(cluster.as_str(), node, &certified) {
                Some(delegated) => Ok(Some(delegated)),
                None => Err(MessageError::Delegation),
            },
            None => Ok(Some(certified)),
        },
        Ok(_) => Err(MessageError::OtherNode),
        // The forwarding peer may have a different clock or know a newer authority.
        Err(TrustError::Invalid(_)) => Ok(None),
        Err(error) => Err(MessageError::Certificate(error)),
    }
}

/// Checks the signatures of all records up to the first invalid one. Returns how many it has
/// checked, and the result.
fn check(
    certified: &VerifiedCertificate,
    cluster: &ClusterName,
    changes: &NodeDelta,
) -> (usize, Result<(), MessageError>) {
    for (checks, value) in (1..).zip(&changes.values) {
        let Some(record) = Record::read(&value.value) else {
            return (checks, Err(MessageError::Seal));
        };
        let content = SignedContent {
            cluster: cluster.as_str(),
            node: &changes.node,
            key: &value.key,
            version: value.version,
            sum: record.sum,
            text: record.text,
        };
        if !content.is_of(certified, &record) {
            return (checks, Err(MessageError::Signature));
        }
    }
    (changes.values.len(), Ok(()))
}

fn value_of<'a>(changes: &'a NodeDelta, key: &str) -> Option<&'a Value> {
    changes.values.iter().find(|value| value.key == key)
}

/// Adds a digest entry for each unknown incarnation in the delta, because chitchat learns of
/// incarnations only from digests. An Ack has no digest. So it becomes a SynAck whose digest
/// repeats what this node knows, which makes the answer empty.
fn add_new_to_digest(message: &mut GossipMessage, states: &BTreeMap<ChitchatId, NodeState>) {
    let new = message.delta.iter();
    let new = new.filter(|changes| !states.contains_key(&changes.node));
    let new = new.map(|changes| DigestEntry::new(&changes.node, changes.version));
    let new: Vec<_> = new.collect();
    if new.is_empty() {
        return;
    }
    if message.kind == MessageKind::Ack {
        message.kind = MessageKind::SynAck;
        let known = states.iter();
        let known = known.map(|(node, state)| DigestEntry::new(node, state.max_version()));
        message.digest = known.collect();
    }
    for entry in new {
        let digest = &mut message.digest;
        // If the sender has an entry for it, that one stays.
        if let Err(at) = digest.binary_search_by_key(&&entry.node, |other| &other.node) {
            digest.insert(at, entry);
        }
    }
}

pub(super) fn is_run(node: &ChitchatId, run: &NodeRun) -> bool {
    (
        &*node.node_id,
        node.generation_id,
        node.gossip_advertise_addr,
    ) == (run.node.as_str(), run.incarnation.get(), run.addr)
}

/// Whether an unknown incarnation is later than all known ones of its name.
fn is_newest(node: &ChitchatId, states: &BTreeMap<ChitchatId, NodeState>) -> bool {
    // Sorts before all incarnations of this name.
    let first = ChitchatId::new(Arc::clone(&node.node_id), 0, ([0; 4], 0).into());
    let known = states.range(first..).map(|(known, _)| known);
    let mut of_name = known.take_while(|known| known.node_id == node.node_id);
    of_name.all(|known| known.generation_id < node.generation_id)
}

/// The number of entries kept for incarnations that are not in the gossip state.
const UNKNOWN_MAX: usize = 64;

/// Signature checks of one incarnation: the burst, and the time until one more. An honest node
/// paces its updates to stay below both.
pub(crate) const RECORDS_BURST: u32 = 8_192;
pub(crate) const RECORD_INTERVAL: Duration = Duration::from_micros(976);

/// New incarnations of one name: the burst, and the time until one more.
const INCARNATIONS_BURST: u32 = 64;
const INCARNATION_INTERVAL: Duration = Duration::from_secs(10);
