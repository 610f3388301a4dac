//! The statistics of a node: counters that any thread can add to, and their public snapshot.

pub(crate) mod histogram;
mod tally;
mod traffic;
pub(crate) mod usage;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use self::histogram::{Distribution, Histogram};
use self::tally::{SHARDS, own_shard};
use self::traffic::Traffic;

/// Defines [`Stats`] and [`Counters`], both with a field for each of the listed counters.
macro_rules! stats {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counters of a node since its start. They only grow, unless their description says
        /// otherwise.
        ///
        /// The counters are read one by one, so they can differ by what happened in between. In the
        /// end, every accepted message is counted as received by its subscribers or as dropped for
        /// a reason.
        #[derive(Debug, Clone, Default, PartialEq)]
        #[non_exhaustive]
        pub struct Stats {
            /// Sessions that are open now.
            pub sessions: usize,
            /// Bytes that wait now: in mailboxes, for links, and in what sessions
            /// [hold](crate::Session::hold).
            pub waiting_bytes: usize,
            /// Messages that sessions have broadcast.
            pub broadcasts: u64,
            /// Messages put into mailboxes of this node, counted once for each mailbox.
            pub sent_local: u64,
            /// Messages handed to the links, counted once for each peer and again for each
            /// repetition.
            pub sent_remote: u64,
            /// Messages received from peers.
            pub received: u64,
            /// Messages that sessions of this node have received.
            pub delivered: u64,
            /// Messages that are [kept](crate::Message::kept) now.
            pub kept: usize,
            /// The time that it took to hand a broadcast to all its local subscribers and links.
            pub broadcast_seconds: Distribution,
            /// The number of local subscribers and peers that each broadcast was handed to.
            pub broadcast_recipients: Distribution,
            /// The counters of membership and gossip.
            pub membership: tidings_membership::Stats,
            /// The counters of links; none for a node on its own.
            pub transport: Option<tidings_transport::Stats>,
            $($(#[$doc])* pub $name: u64,)*
        }

        /// The counters behind [`Stats`]. The transport counts what is lost between nodes.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            traffic: [Traffic; SHARDS],
            $(pub(crate) $name: AtomicU64,)*
        }

        impl Counters {
            /// Returns these counters, without those of other parts of the node.
            pub(crate) fn snapshot(&self) -> Stats {
                Stats {
                    $($name: self.$name.load(Relaxed),)*
                    ..self.sum_traffic()
                }
            }
        }
    };
}

stats! {
    /// Messages lost because a mailbox was full.
    dropped_mailbox_full,
    /// Messages that waited in a mailbox when its session was cut off for being slow.
    dropped_slow_subscriber,
    /// Messages that waited in a mailbox when its session ended.
    dropped_session_ended,
    /// Assured messages sent to a peer again, counted once for each repetition.
    /// [`sent_remote`](Self::sent_remote) includes them.
    assured_repeated,
    /// Repeated assured messages from peers that were not delivered again.
    assured_known,
    /// Messages that waited for a member of a queue group when its session ended or was
    /// cut off, or its inbox was dropped, and that went to another member or its node. Also those
    /// that a member [declined](crate::Session::decline).
    handed_over,
    /// Messages for a queue group that another member or its node received, because a peer sent
    /// them here and no member was left. [`sent_remote`](Self::sent_remote) includes those that
    /// went to a node.
    passed_on,
    /// Messages for a queue group that nobody received: a peer sent them here and no
    /// member was known anywhere, or a member declined them and no other member had room.
    dropped_queue_empty,
    /// Messages, and requests to the node, that the permissions of their session do not allow.
    denied_publish,
    /// Subscriptions that the permissions of their session do not allow.
    denied_subscribe,
    /// Requests to see the cluster or to describe topics that the permissions do not allow.
    denied_view,
    /// Messages refused because their publisher had reached a [rate](crate::policy::RateRule).
    denied_rate,
    /// Kept messages of other nodes for which this node had no room.
    kept_refused,
    /// [Spans](crate::monitoring::Spans) dropped because nobody took them in time, or their export failed.
    spans_dropped,
    /// Frames from peers that were not valid messages.
    dropped_malformed,
}

impl Counters {
    /// Returns this thread's shard of the counters that every message changes.
    pub(crate) fn traffic(&self) -> &Traffic {
        &self.traffic[own_shard()]
    }

    fn sum_traffic(&self) -> Stats {
        const NANOS_PER_SECOND: f64 = 1e9;
        let mut stats = Stats::default();
        let (duration, recipients) = (Histogram::default(), Histogram::default());
        for shard in &self.traffic {
            stats.sent_local += shard.sent_local.get();
            stats.sent_remote += shard.sent_remote.get();
            stats.received += shard.received.get();
            stats.delivered += shard.delivered.get();
            duration.merge(&shard.duration);
            recipients.merge(&shard.recipients);
        }
        Stats {
            broadcasts: duration.count(),
            broadcast_seconds: duration.snapshot(NANOS_PER_SECOND),
            broadcast_recipients: recipients.snapshot(1.0),
            ..stats
        }
    }
}
