use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tidings_identity::Incarnation;
use tidings_transport::{Headroom, Peer};
use tokio::sync::{Semaphore, oneshot};

use crate::core::broker::Broker;
use crate::features::jobs::channel::{Channel, FRAME_BYTES};
use crate::features::jobs::id::JobId;
use crate::features::jobs::protocol::{Answer, Head, Replication, STRAY_ORDER};
use crate::features::jobs::record::LineId;

/// This node's end of a channel. That to the node itself has no peer, and encodes nothing.
#[derive(Debug)]
pub(super) struct End {
    pub(super) peer: Option<(Arc<Peer>, Incarnation)>,
    /// The number of the channel's last start; none while the peer cannot be reached.
    pub(super) start: Option<u64>,
    pub(super) channel: Channel,
    /// The bytes in the lane when it last had as much of the channel as it should. The channel waits only
    /// for half of them, because the peer is slow to confirm the last bytes.
    full_lane_bytes: Option<usize>,
    /// The bytes of the peer's messages that may wait for the scheduler. Beyond them, the channel
    /// restarts, which drops the frames that are under way.
    pub(super) room: Arc<Semaphore>,
    /// The open queries, up to [`QUERIES_MAX`]. One more has no answer.
    pub(super) queries: BTreeMap<u64, oneshot::Sender<Answer>>,
    /// The stray attempts that the peer knows of, once it has heard that this node's store fails.
    pub(super) announced_strays: Option<BTreeSet<(LineId, JobId)>>,
}

impl Default for End {
    fn default() -> Self {
        Self {
            peer: None,
            start: None,
            channel: Channel::default(),
            full_lane_bytes: None,
            room: Arc::new(Semaphore::new(RECEIVED_BYTES_MAX)),
            queries: BTreeMap::new(),
            announced_strays: None,
        }
    }
}

impl End {
    pub(super) fn takes_queries(&self) -> bool {
        self.start.is_some() && self.queries.len() < QUERIES_MAX
    }

    /// Whether many of its messages wait for the scheduler.
    pub(super) fn is_behind(&self) -> bool {
        self.room.available_permits() < RECEIVED_BYTES_MAX - RECEIVED_BYTES_MAX / 16
    }

    /// Returns the message that brings the peer's knowledge of the stray attempts up to date.
    pub(super) fn announce(&mut self, strays: &BTreeSet<(LineId, JobId)>) -> Option<Replication> {
        let announced = self.announced_strays.take_if(|known| known != strays)?;
        let lines = announced.symmetric_difference(strays).map(|(line, _)| {
            let mut running = strays.range((*line, JobId(0))..=(*line, JobId(u128::MAX)));
            let head = running.next().map(|(_, job)| (STRAY_ORDER, *job));
            (*line, head.map(Head::running))
        });
        self.announced_strays = Some(strays.clone());
        Some(Replication::Heads(lines.collect()))
    }

    /// Passes frames to the lane while it has room for them. Returns whether everything is sent.
    pub(super) fn flush(&mut self, broker: &Broker) -> bool {
        let Some((peer, _)) = self.peer.as_ref().filter(|_| self.start.is_some()) else {
            return true;
        };
        let mut send = |header: &[u8], part: &[u8]| {
            let has_frames = peer.progress(PUBLISHER).has_frames;
            self.full_lane_bytes
                .take_if(|full| !has_frames || peer.queued_bytes(PUBLISHER) <= *full / 2);
            // The smallest lane that the settings allow has room for one frame, but not for two.
            let needed = FRAME_BYTES + if has_frames { FRAME_BYTES } else { 64 };
            if self.full_lane_bytes.is_some() || peer.free_bytes(PUBLISHER) < needed {
                return None;
            }
            let sent = peer.send(PUBLISHER, header, &Bytes::copy_from_slice(part));
            self.full_lane_bytes =
                (sent != Ok(Headroom::Plenty)).then(|| peer.queued_bytes(PUBLISHER));
            if sent.is_err() {
                broker.counters.traffic().sent_remote.add(1);
            }
            sent.ok().map(drop)
        };
        // A job must not overtake the subscriptions of its submitter, which may be any session.
        broker.order_after_all_changes(peer, PUBLISHER);
        self.channel.flush(|header, part| {
            let is_sent = send(header, part).is_some();
            broker.counters.traffic().sent_remote.add(is_sent.into());
            is_sent
        })
    }
}

/// The number by which lanes know the channel. No session has it.
const PUBLISHER: u64 = 0;
const QUERIES_MAX: usize = 65_536;
const RECEIVED_BYTES_MAX: usize = 256 << 20;
