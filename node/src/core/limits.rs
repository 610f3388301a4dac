use serde::{Deserialize, Serialize};
use tidings_bounds::accounts::{ExplainedResource, Resource};
use tidings_bounds::{Count, Time};
use tidings_membership::{METADATA_BYTES_MAX, TOPIC_BYTES_MAX};

use crate::core::broker::envelope::QUEUES_BYTES_MAX;

/// The limits of a node and its sessions. An error that refuses a request names its limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// The largest payload with its headers, in bytes. Default 1 MiB, at least 1 byte, at
    /// most 64 MiB. A node also refuses a message that would go to a node with a lower limit, so raise it on all
    /// nodes that need the large messages.
    pub payload_bytes_max: Count<1, PAYLOAD_BYTES_MAX>,
    /// The longest topic or pattern, in bytes. Default and maximum 4,096.
    pub topic_bytes_max: Count<1, TOPIC_BYTES_MAX>,
    /// The number of subscriptions of one session. Default 100,000.
    pub subscriptions_per_session_max: Count<1, 100_000_000>,
    /// The metadata of one membership, in bytes of JSON. Default 1 KiB, at most 4 KiB. All nodes
    /// hold the metadata of all members.
    pub metadata_bytes_max: Count<0, METADATA_BYTES_MAX>,
    /// The bytes that the memberships of one session may count. Each counts as if it were
    /// alone in its topic: 20 bytes, the names of scope, topic and agent, and its metadata. Default
    /// 8 MiB, which is some 160,000 topics of 20 letters; at least 1.
    ///
    /// A higher limit lets one session take more of the room that all sessions of a node share,
    /// which is three quarters of `gossip.memberships_bytes_max`. A session never gets more of it than is left free.
    pub membership_bytes_per_session_max: Count<1, { 1 << 30 }>,
    /// The number of sessions open at a time, clients of the gateway included. Default 10,000. If one identity
    /// has taken them all while it was alone on the node, others may open up to an eighth more.
    pub sessions_max: Count<1, 100_000_000>,
    /// How long a publisher that waits for room waits for one subscriber that reads too slowly.
    /// Default 5 s, up to 10 min. With a longer time, subscribers that are slow for a while lose
    /// less. One that stays slow then delays its publishers for longer.
    pub publish_wait_max: Time<0, 600_000>,
    /// The largest window of one publisher to one other node. The publisher is asked to wait when
    /// half of its window is under way. Each message counts 128 bytes more. Default 32 MiB, 64 KiB
    /// to 1 GiB.
    ///
    /// Below this limit the window follows the measured rate and round trip. A publisher sends at
    /// most half of the limit in one round trip, so raise it only for a path that holds more.
    pub publish_window_bytes: Count<{ 64 << 10 }, { 1 << 30 }>,
    /// The bytes that may wait on the node in all: in mailboxes, for links, and in the buffers of
    /// clients. A large message in several mailboxes counts once, and each message counts 128 bytes
    /// more. Default 256 MiB, 1 MiB to 1 TiB.
    ///
    /// Each holder may have at most as much as is left free, so the largest holders are the first
    /// that may not grow. Publishers are slowed at half of that.
    pub waiting_bytes_max: Count<{ 1 << 20 }, { 1 << 40 }>,
    /// The bytes to keep of one stream. Each chunk counts 6 bytes more. Default 8 MiB, 64 KiB to
    /// 1 GiB. A longer stream drops its oldest chunks, and informs readers that have not read them.
    /// A writer that waits for its reader gets at most half of this ahead.
    pub stream_bytes_max: Count<{ 64 << 10 }, { 1 << 30 }>,
    /// The bytes to keep of all streams on the node. Default 64 MiB, 1 MiB to 1 TiB. Beyond
    /// that, the identity with the most loses its stream that ended first. If none has ended, the largest
    /// drops its oldest chunks.
    pub streams_bytes_max: Count<{ 1 << 20 }, { 1 << 40 }>,
    /// The number of streams to keep on the node, including those that have ended. Default
    /// 16,384. For one more, the identity with the most loses its stream that ended first. If none has
    /// ended, the node refuses the new one.
    pub streams_max: Count<1, 1_000_000>,
    /// How long a stream can be read after its end. Default 5 min, up to a day.
    pub stream_kept: Time<0, 86_400_000>,
    /// The bytes of all messages in the history of topics. Each counts 512 bytes more, and its topic and sender.
    /// Default 160 MiB, which holds 100,000 messages of 1 KiB; 1 MiB to 1 TiB. Beyond that, the oldest go.
    ///
    /// Every node has the whole history in memory, so give all the same limit. In a flood, the history can take
    /// three quarters as much again.
    pub history_bytes_max: Count<{ 1 << 20 }, { 1 << 40 }>,
}

impl Limits {
    /// Returns the size of the largest frame that a message can make.
    pub(crate) fn frame_bytes_max(&self) -> usize {
        self.payload_bytes_max.get() + ENVELOPE_BYTES_MAX
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            payload_bytes_max: Count::of::<{ 1 << 20 }>(),
            topic_bytes_max: Count::MAX,
            subscriptions_per_session_max: Count::of::<100_000>(),
            metadata_bytes_max: Count::of::<1_024>(),
            membership_bytes_per_session_max: Count::of::<{ 8 << 20 }>(),
            sessions_max: Count::of::<10_000>(),
            publish_wait_max: Time::of_ms::<5_000>(),
            publish_window_bytes: Count::of::<{ 32 << 20 }>(),
            waiting_bytes_max: Count::of::<{ 256 << 20 }>(),
            stream_bytes_max: Count::of::<{ 8 << 20 }>(),
            streams_bytes_max: Count::of::<{ 64 << 20 }>(),
            streams_max: Count::of::<16_384>(),
            stream_kept: Time::of_ms::<300_000>(),
            history_bytes_max: Count::of::<{ 160 << 20 }>(),
        }
    }
}

/// The highest limit for payloads that a node can have.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// The bytes of a frame besides payload and headers: topic and reply topic, queue groups, scope, lengths.
pub(crate) const ENVELOPE_BYTES_MAX: usize = 2 * TOPIC_BYTES_MAX + QUEUES_BYTES_MAX + 1024;

pub(crate) const MEMBERSHIPS: ExplainedResource = Resource::Memberships.explained(
    "further subscriptions and claims",
    "raise gossip.memberships_bytes_max, or move clients to other nodes",
);
