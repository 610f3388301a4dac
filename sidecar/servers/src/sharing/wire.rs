//! Frames as messages.
//!
//! A frame with data is addressed to one member, so other subscribers of the topic cannot read it.
//! Other frames go to the topic, and so tell a peer the new member id after a reconnect.

use bytes::Bytes;
use memchr::memchr;
use serde::{Deserialize, Serialize};
use tidings::{Headers, Message};

use super::channel::Frame;
use super::roster::PeerId;

/// The other end of a session. The nodes vouch for all but `id` and `member`.
#[derive(Debug, Clone, Default)]
pub struct Remote {
    pub id: PeerId,
    pub member: String,
    pub identity: String,
    pub role: Option<String>,
    pub node: String,
    /// The JSON that a caller's node adds if the caller's role allows only some tools.
    pub tool_rules: Bytes,
}

/// The properties of its own node that a sharer or a caller needs.
#[derive(Debug, Clone, Copy)]
pub struct NodeInfo {
    pub has_identities: bool,
    pub data_bytes_max: usize,
}

/// The line before a frame's data.
#[derive(Serialize, Deserialize)]
pub struct Head {
    pub from: PeerId,
    pub member: String,
    pub frame: Frame,
}

impl NodeInfo {
    pub fn new(has_identities: bool, payload_bytes_max: usize) -> Self {
        // The other half is for the list of tools that the node may add.
        let data_bytes = payload_bytes_max.saturating_sub(HEAD_BYTES_MAX) / 2;
        Self {
            has_identities,
            data_bytes_max: data_bytes.clamp(1, 64 << 10),
        }
    }
}

pub fn encode(head: &Head, topic: &str, to: &Remote) -> anyhow::Result<Message> {
    let data = &head.frame.data[..];
    let payload = [&serde_json::to_vec(head)?[..], b"\n", data].concat();
    let mut message = Message::new(topic.parse()?, payload);
    if !data.is_empty() {
        message.headers = Headers::default().with("Tidings-Member", &to.member)?;
    }
    Ok(message)
}

/// Reads a message whose headers name its sender.
pub fn decode(headers: &Headers, payload: &Bytes) -> Option<(Remote, Frame)> {
    let (tool_rules, rest) = match payload.strip_prefix(b"tools ") {
        Some(rest) => split_line(rest)?,
        None => (&[][..], &payload[..]),
    };
    let (head, data) = split_line(rest).filter(|(head, _)| head.len() <= HEAD_BYTES_MAX)?;
    let mut head: Head = serde_json::from_slice(head).ok()?;
    head.frame.data = payload.slice_ref(data);
    let remote = Remote {
        id: head.from,
        member: head.member,
        identity: headers.get("Tidings-Identity")?.to_owned(),
        role: headers.get("Tidings-Role").map(str::to_owned),
        node: headers.get("Tidings-Node")?.to_owned(),
        tool_rules: payload.slice_ref(tool_rules),
    };
    Some((remote, head.frame))
}

fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    memchr(b'\n', bytes).map(|end| (&bytes[..end], &bytes[end + 1..]))
}

/// The identity of a client whose node has no identities.
pub const UNVERIFIED: &str = "unverified";
/// Includes the headers of the message.
const HEAD_BYTES_MAX: usize = 1024;
