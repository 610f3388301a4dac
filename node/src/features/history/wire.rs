//! The messages with which nodes fetch each other's logs. They travel on a lane, in frames that every node accepts.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidings_identity::{Incarnation, NodeId};
use tidings_transport::{Peer, Violation};
use tokio::sync::Notify;

use super::cursor::Positions;
use super::page::{BYTES_MAX, Page};
use super::record::Origin;
use crate::core::limits::{ENVELOPE_BYTES_MAX, PAYLOAD_BYTES_MAX};
use crate::core::questions::{decode, encode};
use crate::core::stats::Counters;
use crate::features::frame_marks::HISTORY;

/// Each request has an id, which its reply repeats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Envelope {
    /// Asks for the peer's present log after a number. If it `may_wait`, the reply waits for an item.
    Follow {
        id: u64,
        after: u64,
        may_wait: bool,
    },
    /// Asks for the items of all other logs after these numbers. A log that the asker does not list is sent only if it
    /// has items newer than the asker's horizon.
    Repair {
        id: u64,
        heads: Positions,
        horizon_us: u64,
    },
    Followed(Reply),
    Repaired(Reply),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) id: u64,
    pub(super) pages: Vec<Page>,
    pub(super) has_more: bool,
    pub(super) uncertain_until_us: u64,
}

/// The messages received from peers. At most one of each kind is kept for each peer, and a later one replaces an
/// earlier one.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    peers: Mutex<BTreeMap<NodeId, Arrived>>,
    pub(super) added: Notify,
}

#[derive(Debug, Default)]
struct Arrived {
    /// The first frames of a message.
    partial: Vec<u8>,
    /// The complete messages, keyed by their first byte, which gives their kind.
    complete: BTreeMap<u8, (Arc<Peer>, Incarnation, Vec<u8>)>,
}

/// The messages that wait for room in their lanes, which may be smaller than one reply. Besides the message that
/// is under way, each peer has at most one of each kind, and a later one replaces an earlier one.
#[derive(Debug, Default)]
pub(super) struct Departures(BTreeMap<NodeId, Departing>);

#[derive(Debug)]
struct Departing {
    peer: Arc<Peer>,
    messages: VecDeque<Bytes>,
    /// The bytes of the first message that the lane has taken.
    offset: usize,
}

impl Departures {
    pub(super) fn push(&mut self, peer: &Arc<Peer>, envelope: &Envelope) {
        let message = encode(envelope);
        let departing = self
            .0
            .entry(peer.name().clone())
            .or_insert_with(|| Departing {
                peer: Arc::clone(peer),
                messages: VecDeque::new(),
                offset: 0,
            });
        departing.peer = Arc::clone(peer);
        let mut waiting = departing
            .messages
            .iter_mut()
            .skip(usize::from(departing.offset > 0));
        match waiting.find(|earlier| earlier[0] == message[0]) {
            Some(earlier) => *earlier = message,
            None => departing.messages.push_back(message),
        }
    }

    /// Sends the frames for which the lanes have room. If a frame is lost, the request times out and is retried.
    pub(super) fn flush(&mut self, counters: &Counters) {
        self.0.retain(|_, departing| {
            departing.flush(counters);
            !departing.messages.is_empty() && !departing.peer.is_forgotten()
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Departing {
    fn flush(&mut self, counters: &Counters) {
        while let Some(message) = self.messages.front() {
            let part = message.slice(self.offset..message.len().min(self.offset + FRAME_BYTES));
            // Leave half of the lane free, because broadcasts are dropped if it is full. One frame at a time may exceed
            // that limit, or heavy traffic would starve the history.
            let has_frames = self.peer.progress(PUBLISHER).has_frames;
            let reserve = if has_frames {
                self.peer.queued_bytes(PUBLISHER)
            } else {
                0
            };
            let needed = reserve + part.len() + FRAME_OVERHEAD_BYTES;
            if self.peer.free_bytes(PUBLISHER) < needed {
                return;
            }
            let numbers = [self.offset, message.len()].map(|number| (number as u32).to_be_bytes());
            let header = [&HISTORY[..], numbers.as_flattened()].concat();
            self.offset += part.len();
            counters.traffic().sent_remote.add(1);
            let is_lost = self.peer.send(PUBLISHER, &header, &part).is_err();
            if is_lost || self.offset == message.len() {
                self.messages.pop_front();
                self.offset = 0;
            }
        }
    }
}

impl Arrivals {
    pub(super) fn receive(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frame: &[u8],
    ) -> Result<(), Violation> {
        let parsed = parse_frame(frame).filter(|(_, length, _)| *length <= MESSAGE_BYTES_MAX);
        let (offset, length, part) =
            parsed.ok_or_else(|| Violation::new("malformed frame of the history"))?;
        let mut peers = self.peers.lock();
        let arrived = peers.entry(from.name().clone()).or_default();
        if offset != arrived.partial.len() {
            // Earlier frames of the message were lost when a link failed.
            arrived.partial = Vec::new();
        }
        if offset == arrived.partial.len() {
            arrived.partial.extend_from_slice(part);
        }
        if arrived.partial.len() == length {
            let message = std::mem::take(&mut arrived.partial);
            let kind = message[0].min(KIND_MAX);
            arrived
                .complete
                .insert(kind, (Arc::clone(from), incarnation, message));
            self.added.notify_one();
        }
        Ok(())
    }

    /// Takes the complete messages. A message that cannot be decoded is treated as lost.
    pub(super) fn take(&self) -> impl Iterator<Item = (Arc<Peer>, Origin, Envelope)> + use<> {
        let mut complete = Vec::new();
        self.peers.lock().retain(|_, arrived| {
            complete.extend(std::mem::take(&mut arrived.complete).into_values());
            !arrived.partial.is_empty()
        });
        complete
            .into_iter()
            .filter_map(|(peer, incarnation, message)| {
                let node = peer.name().clone();
                Some((peer, Origin { node, incarnation }, decode(&message)?))
            })
    }

    /// Returns how much of a message has arrived from this peer.
    pub(super) fn partial_bytes(&self, node: &NodeId) -> usize {
        self.peers
            .lock()
            .get(node)
            .map_or(0, |arrived| arrived.partial.len())
    }

    pub(super) fn forget(&self, node: &NodeId) {
        self.peers.lock().remove(node);
    }
}

/// Returns the offset of a frame's part, the length of its message, and the part.
pub(super) fn parse_frame(frame: &[u8]) -> Option<(usize, usize, &[u8])> {
    let (offset, rest) = frame.strip_prefix(&HISTORY)?.split_first_chunk()?;
    let (length, part) = rest.split_first_chunk()?;
    let [offset, length] = [offset, length].map(|number| u32::from_be_bytes(*number) as usize);
    (!part.is_empty() && part.len() <= length.checked_sub(offset)?)
        .then_some((offset, length, part))
}

/// The publisher id under which lanes carry these frames. No session, job or feed uses it.
const PUBLISHER: u64 = 1 << 62;
/// Smaller than the allowance for a message's envelope, so that a frame fits whatever the limit on payloads is.
const FRAME_BYTES: usize = 8 << 10;
/// Any node may have recorded the largest payload. The seals of small records can be several times as large as the records.
const MESSAGE_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + ENVELOPE_BYTES_MAX + 8 * BYTES_MAX;
const FRAME_OVERHEAD_BYTES: usize = 64;
const KIND_MAX: u8 = 3;
