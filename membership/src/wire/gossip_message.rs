//! Parses and writes gossip messages of chitchat 0.11.2, with a bound on every count and length.
//!
//! `docs/reference/protocol.md` has the format. The parser also enforces rules that all messages of a node
//! keep, and that chitchat relies on:
//!
//! - The nodes of a digest are sorted, and a delta names each node once.
//! - Nothing is ever deleted, so all fields about deletions are zero. In a digest, the heartbeat
//!   token takes the place of such a field.
//! - The versions of a node's values increase, and start above the version that the receiver must
//!   have. A version without a value occurs only if the node has no values in this delta.

use std::collections::BTreeSet;

use chitchat::{ChitchatId, NodeState, Serializable};

use crate::wire::blocks;
use crate::wire::heartbeat::Heartbeat;
use crate::wire::keys::KeyKind;
use crate::wire::message_error::MessageError;
use crate::wire::reader::{COUNT_MAX, Reader};

/// A decoded gossip message that breaks no rule of the format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GossipMessage {
    pub(crate) kind: MessageKind,
    cluster: String,
    /// The version and heartbeat up to which the sender knows each node. Empty in an Ack.
    pub(crate) digest: Vec<DigestEntry>,
    /// The changes that the sender passes on. Empty in a Syn.
    pub(crate) delta: Vec<NodeDelta>,
    /// Whether the delta may be truncated, so that its sender may have more changes.
    pub(crate) may_be_truncated: bool,
}

/// The kinds of gossip messages, by chitchat's names. In a gossip round one node sends a Syn, the
/// other answers with a SynAck, and the first ends with an Ack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageKind {
    /// A digest: what the sender knows.
    Syn = 0,
    /// A digest, and a delta that the receiver is missing.
    SynAck = 1,
    /// A delta that the receiver is missing.
    Ack = 2,
}

/// A digest entry: how much the sender knows of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DigestEntry {
    pub(crate) node: ChitchatId,
    /// The newest heartbeat of the node, with the token that proves it.
    pub(crate) heartbeat: Heartbeat,
    pub(crate) version: u64,
}

/// The changes of one node in a delta.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeDelta {
    pub(crate) node: ChitchatId,
    /// The version that the receiver must have to apply these changes.
    pub(crate) from: u64,
    pub(crate) values: Vec<Value>,
    /// The version that the receiver has afterwards.
    pub(crate) version: u64,
}

/// A value of a node, with the version at which it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) version: u64,
}

impl MessageKind {
    pub(super) fn read(from: &mut Reader<'_>) -> Result<Self, MessageError> {
        if from.bytes(HEAD.len())? != HEAD {
            return Err(MessageError::Head);
        }
        match from.byte()? {
            0 => Ok(Self::Syn),
            1 => Ok(Self::SynAck),
            2 => Ok(Self::Ack),
            // Rejects a Syn of another cluster. Nodes of another cluster get no link, so neither
            // sending nor reading this answer is useful.
            3 => Err(MessageError::Cluster),
            kind => Err(MessageError::Kind("message", kind)),
        }
    }
}

impl GossipMessage {
    pub(crate) fn ack(delta: Vec<NodeDelta>) -> Self {
        Self {
            kind: MessageKind::Ack,
            cluster: String::new(),
            digest: Vec::new(),
            delta,
            may_be_truncated: false,
        }
    }

    /// Whether a message is an Ack with an empty delta, so that it can be left out.
    pub(crate) fn is_empty_ack(bytes: &[u8]) -> bool {
        bytes.strip_prefix(&HEAD) == Some(&[MessageKind::Ack as u8, blocks::END])
    }

    /// Parses a message for a node of this cluster.
    pub(crate) fn read(bytes: &[u8], cluster: &str) -> Result<Self, MessageError> {
        let from = &mut Reader::new(bytes);
        let kind = MessageKind::read(from)?;
        let digest = match kind {
            MessageKind::Ack => Vec::new(),
            _ => read_digest(from)?,
        };
        let mut delta = Vec::new();
        if kind != MessageKind::Syn {
            delta = read_delta(&blocks::unpack(from)?)?;
        } else if from.text()? != cluster {
            return Err(MessageError::Cluster);
        }
        if from.left() > 0 {
            return Err(MessageError::Trailing(from.left()));
        }
        Ok(Self {
            kind,
            cluster: cluster.to_owned(),
            digest,
            delta,
            may_be_truncated: kind != MessageKind::Syn && bytes.len() >= TRUNCATED_BYTES_MIN,
        })
    }

    /// Encodes the message without compression. It may exceed the length of a message on the wire.
    pub(crate) fn write(&self) -> Vec<u8> {
        let mut bytes = HEAD.to_vec();
        bytes.push(self.kind as u8);
        if self.kind != MessageKind::Ack {
            write_digest(&self.digest, &mut bytes);
        }
        if self.kind == MessageKind::Syn {
            self.cluster.serialize(&mut bytes);
        } else {
            let mut delta = Vec::new();
            for changes in &self.delta {
                changes.write(&mut delta);
            }
            blocks::pack_plain(&delta, &mut bytes);
        }
        bytes
    }
}

impl DigestEntry {
    /// A version that no state reaches, so that the peer sends nothing of it.
    pub(crate) const NOTHING_WANTED: u64 = COUNT_MAX - 1;

    /// Creates an entry without a heartbeat.
    pub(crate) fn new(node: &ChitchatId, version: u64) -> Self {
        Self {
            node: node.clone(),
            heartbeat: Heartbeat::default(),
            version,
        }
    }

    /// The length of this node's entry in a digest.
    pub(crate) fn bytes(node: &ChitchatId) -> usize {
        node.serialized_len() + 3 * size_of::<u64>()
    }
}

impl NodeDelta {
    /// Returns the changes of a state after a version, or `None` if there are none.
    pub(crate) fn beyond(version: u64, node: &ChitchatId, state: &NodeState) -> Option<Self> {
        let values = state.key_values_including_deleted();
        let values = values.filter(|(_, value)| value.version > version);
        let mut values: Vec<_> = values
            .map(|(key, value)| Value {
                key: key.to_owned(),
                value: value.value.clone(),
                version: value.version,
            })
            .collect();
        values.sort_by_key(|value| value.version);
        Some(Self {
            node: node.clone(),
            from: version,
            version: values.last()?.version,
            values,
        })
    }

    fn write(&self, to: &mut Vec<u8>) {
        to.push(NODE);
        self.node.serialize(to);
        NEVER_DELETED.serialize(to);
        self.from.serialize(to);
        for value in &self.values {
            to.push(VALUE);
            value.key.serialize(to);
            value.value.serialize(to);
            value.version.serialize(to);
            to.push(SET);
        }
        if self.values.is_empty() && self.version > 0 {
            to.push(VERSION);
            self.version.serialize(to);
        }
    }
}

pub(super) fn read_digest(from: &mut Reader<'_>) -> Result<Vec<DigestEntry>, MessageError> {
    // Do not allocate for the announced number: the entries may not follow.
    let mut digest: Vec<DigestEntry> = Vec::new();
    for _ in 0..from.u16()? {
        let node = from.node()?;
        if digest.last().is_some_and(|last| last.node >= node) {
            return Err(MessageError::NodeTwice);
        }
        let (count, token) = (from.count()?, from.u64()?);
        digest.push(DigestEntry {
            node,
            heartbeat: Heartbeat { count, token },
            version: from.count()?,
        });
    }
    Ok(digest)
}

pub(super) fn write_digest(digest: &[DigestEntry], to: &mut Vec<u8>) {
    let count = u16::try_from(digest.len()).unwrap_or(u16::MAX);
    count.serialize(to);
    for entry in digest {
        entry.node.serialize(to);
        entry.heartbeat.count.serialize(to);
        entry.heartbeat.token.serialize(to);
        entry.version.serialize(to);
    }
}

fn read_delta(bytes: &[u8]) -> Result<Vec<NodeDelta>, MessageError> {
    let (from, mut entries) = (&mut Reader::new(bytes), DeltaReader::default());
    while from.left() > 0 {
        entries.read(from)?;
    }
    Ok(entries.delta)
}

/// Parses the entries of a delta one by one.
#[derive(Default)]
pub(super) struct DeltaReader {
    delta: Vec<NodeDelta>,
    nodes: BTreeSet<ChitchatId>,
    /// The keys of the last node.
    keys: BTreeSet<String>,
}

impl DeltaReader {
    pub(super) fn read(&mut self, from: &mut Reader<'_>) -> Result<(), MessageError> {
        match from.byte()? {
            NODE => {
                let node = from.node()?;
                if from.u64()? != NEVER_DELETED {
                    return Err(MessageError::Deletion);
                }
                if !self.nodes.insert(node.clone()) {
                    return Err(MessageError::NodeTwice);
                }
                self.keys.clear();
                self.delta.push(NodeDelta {
                    node,
                    from: from.count()?,
                    values: Vec::new(),
                    version: 0,
                });
            }
            VALUE => {
                let changes = self.delta.last_mut().ok_or(MessageError::Order)?;
                // A version without a value must be the last entry of its node.
                if changes.version > 0 && changes.values.is_empty() {
                    return Err(MessageError::Order);
                }
                let value = read_value(from, changes.version.max(changes.from))?;
                if !self.keys.insert(value.key.clone()) {
                    return Err(MessageError::KeyTwice);
                }
                changes.version = value.version;
                changes.values.push(value);
            }
            VERSION => {
                let changes = self.delta.last_mut().ok_or(MessageError::Order)?;
                if changes.version > 0 {
                    return Err(MessageError::Order);
                }
                changes.version = version_after(changes.from, from)?;
            }
            kind => return Err(MessageError::Kind("entry", kind)),
        }
        Ok(())
    }
}

fn read_value(from: &mut Reader<'_>, last: u64) -> Result<Value, MessageError> {
    let (key, value) = (from.text()?, from.text()?);
    let kind = KeyKind::parse(key).ok_or(MessageError::Key(key.len()))?;
    if value.len() > kind.value_bytes_max() {
        return Err(MessageError::ValueTooLong(value.len()));
    }
    let version = version_after(last, from)?;
    match from.byte()? {
        SET => Ok(Value {
            key: key.to_owned(),
            value: value.to_owned(),
            version,
        }),
        DELETED | DELETED_LATER => Err(MessageError::Deletion),
        kind => Err(MessageError::Kind("value", kind)),
    }
}

fn version_after(last: u64, from: &mut Reader<'_>) -> Result<u64, MessageError> {
    let version = from.count()?;
    if version <= last {
        return Err(MessageError::Version { version, last });
    }
    Ok(version)
}

/// A message with a delta of at least this length may be truncated.
pub(crate) const TRUNCATED_BYTES_MIN: usize = 16_384;

/// The magic number and version of chitchat's protocol.
const HEAD: [u8; 3] = [0x53, 0xb0, 0];

const NODE: u8 = 0;
const VALUE: u8 = 1;
const VERSION: u8 = 2;

const SET: u8 = 0;
const DELETED: u8 = 1;
const DELETED_LATER: u8 = 2;

/// The version up to which deletions are forgotten. It is always zero.
const NEVER_DELETED: u64 = 0;
