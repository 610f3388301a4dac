//! Parses and writes gossip messages in version 0 of chitchat's protocol, with a bound on every count and length.
//!
//! `docs/reference/protocol.md` describes the format. The parser also enforces the following rules, which
//! every node's messages obey and on which chitchat relies:
//!
//! - The nodes of a digest are sorted, and a delta names each node once.
//! - Nothing is ever deleted, so all fields about deletions are zero. In a digest, the heartbeat
//!   token takes the place of such a field.
//! - The versions of a node's values increase, and start above the version that the receiver must
//!   have. A version without a value occurs only if the node has no values in this delta.

use std::collections::BTreeSet;
use tidings_identity::NodeRun;

use chitchat::Serializable;

use crate::links::GOSSIP_BYTES_MAX;
use crate::wire::blocks::{self, BLOCKS_MAX, Packer};
use crate::wire::heartbeat::Heartbeat;
use crate::wire::keys::KeyKind;
use crate::wire::message_error::MessageError;
use crate::wire::name_range::NameRange;
use crate::wire::reader::{COUNT_MAX, Reader};
use crate::wire::write_run;

/// A decoded gossip message that breaks no rule of the format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GossipMessage {
    pub(crate) kind: MessageKind,
    /// The names that the message is about. The sender lacks those among them that its digest omits.
    pub(crate) range: NameRange,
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
    pub(crate) node: NodeRun,
    /// The newest heartbeat of the node, with the token that proves it.
    pub(crate) heartbeat: Heartbeat,
    pub(crate) version: u64,
}

/// The changes of one node in a delta.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeDelta {
    pub(crate) node: NodeRun,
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

/// A borrowed [`Value`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct ValueRef<'a> {
    pub(crate) key: &'a str,
    pub(crate) value: &'a str,
    pub(crate) version: u64,
}

impl MessageKind {
    fn read(from: &mut Reader<'_>) -> Result<Self, MessageError> {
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
    /// Parses a message for a node of this cluster. The memory that this takes is proportional to the
    /// unpacked content, which is at most about 2 MiB.
    pub(crate) fn read(bytes: &[u8], cluster: &str) -> Result<Self, MessageError> {
        if bytes.len() > GOSSIP_BYTES_MAX {
            return Err(MessageError::TooLong(bytes.len()));
        }
        let from = &mut Reader::new(bytes);
        let range = NameRange::read(from)?;
        let kind = MessageKind::read(from)?;
        let digest = match kind {
            MessageKind::Ack => Vec::new(),
            _ => read_digest(from)?,
        };
        let mut delta = Vec::new();
        if kind != MessageKind::Syn {
            delta = read_delta(&blocks::unpack(from, BLOCKS_MAX)?)?;
        } else if from.text()? != cluster {
            return Err(MessageError::Cluster);
        }
        from.finish()?;
        Ok(Self {
            kind,
            range,
            digest,
            delta,
            may_be_truncated: kind != MessageKind::Syn && bytes.len() >= TRUNCATED_BYTES_MIN,
        })
    }

    /// Encodes the message again, as far as it fits.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn write(&self, cluster: &str) -> Vec<u8> {
        let mut writer = match self.kind {
            MessageKind::Syn => return write_syn(&self.range, &self.digest, cluster),
            MessageKind::SynAck => DeltaWriter::syn_ack(&self.range, &self.digest),
            MessageKind::Ack => DeltaWriter::ack(&self.range),
        };
        for changes in &self.delta {
            writer.add(changes);
        }
        writer.finish()
    }
}

pub(crate) fn write_syn(range: &NameRange, digest: &[DigestEntry], cluster: &str) -> Vec<u8> {
    let mut bytes = write_head(range, MessageKind::Syn);
    write_digest(digest, &mut bytes);
    cluster.serialize(&mut bytes);
    bytes
}

/// Encodes an Ack with the values that follow a version of a state. Returns `None` if it would be so long
/// that its receiver took it for a truncated one.
pub(crate) fn write_update(
    node: &NodeRun,
    after: u64,
    mut values: Vec<ValueRef<'_>>,
) -> Option<Vec<u8>> {
    let bytes: usize = values.iter().map(|value| value.encoded_bytes()).sum();
    (bytes <= UPDATE_BYTES_MAX).then(|| {
        let mut writer = DeltaWriter::ack(&NameRange::default());
        values.sort_unstable_by_key(|value| value.version);
        writer.add_values(node, after, values);
        writer.finish()
    })
}

/// Encodes a SynAck or an Ack with as many values as fit.
pub(crate) struct DeltaWriter(Packer);

impl DeltaWriter {
    pub(crate) fn syn_ack(range: &NameRange, digest: &[DigestEntry]) -> Self {
        let mut bytes = write_head(range, MessageKind::SynAck);
        write_digest(digest, &mut bytes);
        Self(Packer::after(bytes))
    }

    pub(crate) fn ack(range: &NameRange) -> Self {
        Self(Packer::after(write_head(range, MessageKind::Ack)))
    }

    /// Adds the changes of a node, as far as they fit. Returns whether all of them do.
    pub(crate) fn add(&mut self, changes: &NodeDelta) -> bool {
        self.add_values(&changes.node, changes.from, changes.values().collect())
    }

    /// Short changes are added whole or not at all, because an incomplete state is useless to the receiver.
    fn add_values(&mut self, node: &NodeRun, from: u64, values: Vec<ValueRef<'_>>) -> bool {
        let mut entries = Vec::new();
        write_node(node, from, &mut entries);
        let bytes: usize = values.iter().map(|value| value.encoded_bytes()).sum();
        if bytes <= UPDATE_BYTES_MAX && !self.0.has_room(entries.len() + bytes) {
            return false;
        }
        for value in values {
            value.write(&mut entries);
            if !self.0.has_room(entries.len()) {
                return false;
            }
            self.0.push(&entries);
            entries.clear();
        }
        true
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.0.finish()
    }
}

impl DigestEntry {
    /// A version that no state reaches, so that the peer sends nothing of it.
    pub(crate) const NOTHING_WANTED: u64 = COUNT_MAX - 1;

    /// Creates an entry without a heartbeat.
    pub(crate) fn new(node: &NodeRun, version: u64) -> Self {
        Self {
            node: node.clone(),
            heartbeat: Heartbeat::default(),
            version,
        }
    }

    /// The length of this node's entry in a digest.
    pub(crate) fn bytes(node: &NodeRun) -> usize {
        node.node.as_str().serialized_len() + node.addr.serialized_len() + 4 * size_of::<u64>()
    }
}

impl NodeDelta {
    /// Parses a delta of this node's own chitchat, which may have any length.
    pub(crate) fn read_from_engine(bytes: &[u8]) -> Vec<Self> {
        let entries = blocks::unpack(&mut Reader::new(bytes), usize::MAX);
        let delta = entries.and_then(|entries| read_delta(&entries));
        delta.expect("chitchat has only values that the guard has passed")
    }

    /// Encodes a delta of any length for this node's own chitchat, whose deltas have no public constructor.
    pub(crate) fn write_for_engine(&self) -> Vec<u8> {
        let mut entries = Vec::new();
        write_node(&self.node, self.from, &mut entries);
        self.values().for_each(|value| value.write(&mut entries));
        let mut bytes = Vec::new();
        blocks::write_plain(&entries, &mut bytes);
        bytes
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = ValueRef<'_>> {
        self.values.iter().map(Value::borrowed)
    }
}

impl Value {
    /// The approximate memory that the value takes.
    pub(crate) fn bytes(&self) -> usize {
        self.borrowed().bytes()
    }

    fn borrowed(&self) -> ValueRef<'_> {
        ValueRef {
            key: &self.key,
            value: &self.value,
            version: self.version,
        }
    }
}

impl ValueRef<'_> {
    /// The approximate memory that the value takes.
    pub(crate) fn bytes(self) -> usize {
        VALUE_BYTES + self.key.len() + self.value.len()
    }

    fn encoded_bytes(self) -> usize {
        let kinds = size_of_val(&[VALUE, SET]);
        kinds + self.key.serialized_len() + self.value.serialized_len() + size_of::<u64>()
    }

    fn write(self, to: &mut Vec<u8>) {
        to.push(VALUE);
        self.key.serialize(to);
        self.value.serialize(to);
        self.version.serialize(to);
        to.push(SET);
    }
}

fn write_head(range: &NameRange, kind: MessageKind) -> Vec<u8> {
    let mut bytes = Vec::new();
    range.write(&mut bytes);
    bytes.extend(HEAD);
    bytes.push(kind as u8);
    bytes
}

/// Encodes the entry that begins the values of a node.
fn write_node(node: &NodeRun, from: u64, to: &mut Vec<u8>) {
    to.push(NODE);
    write_run(node, to);
    NEVER_DELETED.serialize(to);
    from.serialize(to);
}

fn read_digest(from: &mut Reader<'_>) -> Result<Vec<DigestEntry>, MessageError> {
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

fn write_digest(digest: &[DigestEntry], to: &mut Vec<u8>) {
    let count = u16::try_from(digest.len()).unwrap_or(u16::MAX);
    count.serialize(to);
    for entry in digest {
        write_run(&entry.node, to);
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
struct DeltaReader {
    delta: Vec<NodeDelta>,
    nodes: BTreeSet<NodeRun>,
    /// The keys of the last node.
    keys: BTreeSet<String>,
}

impl DeltaReader {
    fn read(&mut self, from: &mut Reader<'_>) -> Result<(), MessageError> {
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

/// The most bytes of values in an update that no Syn has asked for. With its header, it is shorter than
/// [`TRUNCATED_BYTES_MIN`].
pub(crate) const UPDATE_BYTES_MAX: usize = 16_000;

/// The memory that a value takes besides its key and text.
const VALUE_BYTES: usize = 128;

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
