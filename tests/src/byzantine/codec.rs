//! The gossip messages of nodes: builds them from their parts, valid or not, and parses them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context, Result, bail, ensure};

/// An incarnation of a node, as gossip identifies it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Run {
    /// The node's name.
    pub node: String,
    /// The number of the incarnation.
    pub incarnation: u64,
    /// The address that it advertises.
    pub addr: SocketAddr,
}

impl Run {
    /// Encodes it as in gossip messages.
    pub fn bytes(&self) -> Vec<u8> {
        let ip = match self.addr.ip() {
            IpAddr::V4(ip) => [&[4], &ip.octets()[..]].concat(),
            IpAddr::V6(ip) => [&[6], &ip.octets()[..]].concat(),
        };
        let (name, port) = (text(&self.node), short(self.addr.port()));
        [name, long(self.incarnation), ip, port].concat()
    }
}

/// A signed value in gossip.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    /// The value's key.
    pub key: String,
    /// The text, a dot, and the encoded signature.
    pub value: String,
    /// The version at which it was written.
    pub version: u64,
}

/// A gossip message.
#[derive(Debug)]
pub struct GossipMessage {
    /// 0 is a Syn, 1 a SynAck, 2 an Ack.
    pub kind: u8,
    /// The version up to which the sender knows each incarnation.
    pub digest: Vec<(Run, u64)>,
    /// The incarnations with changes: the version before them, and the values.
    pub delta: Vec<(Run, u64, Vec<Value>)>,
}

impl GossipMessage {
    /// Parses a message.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let from = &mut Reader(bytes);
        ensure!(
            from.short()? == MAGIC && from.byte()? == 0,
            "not a gossip message"
        );
        let kind = from.byte()?;
        let digest = if kind < 2 {
            read_digest(from)?
        } else {
            Vec::new()
        };
        let delta = match kind {
            0 => {
                from.text()?;
                Vec::new()
            }
            1 | 2 => read_delta(&read_blocks(from)?)?,
            _ => bail!("unknown message kind {kind}"),
        };
        ensure!(from.0.is_empty(), "bytes after the end of the message");
        Ok(Self {
            kind,
            digest,
            delta,
        })
    }
}

/// Encodes a number in two bytes.
pub fn short(number: u16) -> Vec<u8> {
    number.to_le_bytes().to_vec()
}

/// Encodes a number in eight bytes.
pub fn long(number: u64) -> Vec<u8> {
    number.to_le_bytes().to_vec()
}

/// Encodes a text after its length.
///
/// # Panics
/// When the length does not fit two bytes.
pub fn text(text: impl AsRef<[u8]>) -> Vec<u8> {
    let text = text.as_ref();
    let length = u16::try_from(text.len()).expect("a text of a gossip message is short");
    [short(length), text.to_vec()].concat()
}

/// Returns an entry of a digest: the version up to which this incarnation is known.
pub fn digest_entry(run: &[u8], (beat, token): (u64, u64), version: u64) -> Vec<u8> {
    [run.to_vec(), long(beat), long(token), long(version)].concat()
}

/// Returns an entry of a delta: the following entries belong to this incarnation and
/// continue from this version.
pub fn delta_entry(run: &[u8], from: u64) -> Vec<u8> {
    [vec![0], run.to_vec(), long(0), long(from)].concat()
}

/// Returns an entry of a delta: a value.
pub fn delta_value(value: &Value) -> Vec<u8> {
    let (key, text) = (text(&value.key), text(&value.value));
    [vec![1], key, text, long(value.version), vec![0]].concat()
}

/// Returns an entry of a delta: a version without a value.
pub fn delta_version(version: u64) -> Vec<u8> {
    [vec![2], long(version)].concat()
}

/// Returns a Syn.
pub fn syn(cluster: &str, entries: &[Vec<u8>]) -> Vec<u8> {
    message(0, &[digest(entries), text(cluster)])
}

/// Returns a SynAck.
pub fn syn_ack(entries: &[Vec<u8>], delta: &[Vec<u8>]) -> Vec<u8> {
    message(1, &[digest(entries), blocks(&delta.concat())])
}

/// Returns an Ack.
pub fn ack(delta: &[Vec<u8>]) -> Vec<u8> {
    message(2, &[blocks(&delta.concat())])
}

/// Returns an Ack with these blocks, each with its kind, without any checks.
pub fn ack_of_blocks(blocks: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let blocks = blocks.iter().map(|(kind, bytes)| block(*kind, bytes));
    message(2, &[blocks.collect::<Vec<_>>().concat(), vec![0]])
}

/// Compresses the content of a block.
pub fn compress(bytes: &[u8]) -> Result<Vec<u8>> {
    Ok(zstd::bulk::compress(bytes, 0)?)
}

fn message(kind: u8, body: &[Vec<u8>]) -> Vec<u8> {
    [short(MAGIC), vec![0, kind], body.concat()].concat()
}

fn digest(entries: &[Vec<u8>]) -> Vec<u8> {
    let count = u16::try_from(entries.len()).expect("a digest has few entries");
    [short(count), entries.concat()].concat()
}

fn blocks(delta: &[u8]) -> Vec<u8> {
    let fits = |part: &[u8]| match compress(part) {
        Ok(frame) if frame.len() < part.len() => block(1, &frame),
        _ => block(2, part),
    };
    let blocks: Vec<_> = delta.chunks(BLOCK_BYTES_MAX).map(fits).collect();
    [blocks.concat(), vec![0]].concat()
}

fn block(kind: u8, bytes: &[u8]) -> Vec<u8> {
    [vec![kind], text(bytes)].concat()
}

/// Returns the key of the bucket for a topic, if there are `buckets` buckets.
pub fn bucket_key(scope: &str, pattern: &str, buckets: u32) -> String {
    let bytes = [scope.as_bytes(), &[0], pattern.as_bytes()].concat();
    let hash = bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash: u64, &byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
    format!("b/{:x}", hash % u64::from(buckets))
}

/// Returns the bytes of a change stream with a snapshot that has one member of each topic.
pub(super) fn snapshot(scope: &str, topics: &[String]) -> Vec<u8> {
    let string = |text: &str| [varint(text.len() as u64), text.into()].concat();
    let members = (1_u128..).zip(topics).map(|(number, topic)| {
        // Sets the version 7 and the variant of a UUID.
        let id = number | 0x7 << 76 | 0b10 << 62;
        let scope = [vec![1], string(scope)].concat();
        let pattern = [vec![0], string(topic)].concat();
        let full_id = [&[1], &id.to_be_bytes()[..]].concat();
        let empty_profile = vec![1, 0, 0, 0];
        [vec![1], scope, pattern, full_id, empty_profile].concat()
    });
    let end = [vec![2], varint(topics.len() as u64)].concat();
    let framed = |message: Vec<u8>| [(message.len() as u16).to_be_bytes().into(), message].concat();
    members.chain([end]).flat_map(framed).collect()
}

/// Encodes a number like postcard.
pub(super) fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number > 0x7f {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

fn read_digest(from: &mut Reader<'_>) -> Result<Vec<(Run, u64)>> {
    let count = from.short()?;
    let entry = |_| {
        let run = from.run()?;
        // Skips the heartbeat and its token.
        from.take(16)?;
        Ok((run, from.long()?))
    };
    (0..count).map(entry).collect()
}

fn read_blocks(from: &mut Reader<'_>) -> Result<Vec<u8>> {
    let mut delta = Vec::new();
    loop {
        let kind = from.byte()?;
        if kind == 0 {
            return Ok(delta);
        }
        let length = from.short()?;
        let block = from.take(length.into())?;
        match kind {
            1 => delta.extend(zstd::bulk::decompress(block, BLOCK_BYTES_MAX)?),
            _ => delta.extend(block),
        }
    }
}

fn read_delta(bytes: &[u8]) -> Result<Vec<(Run, u64, Vec<Value>)>> {
    let (from, mut delta) = (&mut Reader(bytes), Vec::new());
    while !from.0.is_empty() {
        match from.byte()? {
            0 => {
                let run = from.run()?;
                from.long()?;
                delta.push((run, from.long()?, Vec::new()));
            }
            1 => {
                let (key, value) = (from.text()?, from.text()?);
                let version = from.long()?;
                from.byte()?;
                let (_, _, values) = delta.last_mut().context("a value without a node")?;
                values.push(Value {
                    key,
                    value,
                    version,
                });
            }
            _ => drop(from.long()?),
        }
    }
    Ok(delta)
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        let (taken, rest) = self
            .0
            .split_at_checked(count)
            .context("the message is cut off")?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.take(N)?.try_into()?)
    }

    fn byte(&mut self) -> Result<u8> {
        Ok(self.array::<1>()?[0])
    }

    fn short(&mut self) -> Result<u16> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    fn long(&mut self) -> Result<u64> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn text(&mut self) -> Result<String> {
        let length = self.short()?;
        Ok(String::from_utf8(self.take(length.into())?.to_vec())?)
    }

    fn run(&mut self) -> Result<Run> {
        let (node, incarnation) = (self.text()?, self.long()?);
        let ip: IpAddr = match self.byte()? {
            4 => Ipv4Addr::from(self.array()?).into(),
            _ => Ipv6Addr::from(self.array()?).into(),
        };
        let addr = SocketAddr::new(ip, self.short()?);
        Ok(Run {
            node,
            incarnation,
            addr,
        })
    }
}

const MAGIC: u16 = 45_139;
const BLOCK_BYTES_MAX: usize = 16_384;
