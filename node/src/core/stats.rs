//! The statistics of a node: counters that any thread can add to, and their public snapshot.

pub(crate) mod counters;
pub(crate) mod histogram;
mod tally;
mod traffic;
pub(crate) mod usage;

use self::histogram::Distribution;

/// Counters of a node since its start. They only grow, unless their description says otherwise.
///
/// The counters are read one by one, so they can differ by what happened in between. In the end,
/// every accepted message is counted as received by its subscribers or as dropped for a reason.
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
    /// Messages handed to the links, counted once for each peer and again for each repetition.
    pub sent_remote: u64,
    /// Messages received from peers.
    pub received: u64,
    /// Messages that sessions of this node have received.
    pub delivered: u64,
    /// Messages lost because a mailbox was full.
    pub dropped_mailbox_full: u64,
    /// Messages that waited in a mailbox when its session was cut off for being slow.
    pub dropped_slow_subscriber: u64,
    /// Messages that waited in a mailbox when its session ended.
    pub dropped_session_ended: u64,
    /// Assured messages sent to a peer again, counted once for each repetition.
    /// [`sent_remote`](Self::sent_remote) includes them.
    pub assured_repeated: u64,
    /// Repeated assured messages from peers that were not delivered again.
    pub assured_known: u64,
    /// Messages that waited for a member of a queue group when its session ended or was
    /// cut off, or its inbox was dropped, and that went to another member or its node. Also those
    /// that a member [declined](crate::Session::decline).
    pub handed_over: u64,
    /// Messages for a queue group that another member or its node received, because a peer sent
    /// them here and no member was left. [`sent_remote`](Self::sent_remote) includes those that
    /// went to a node.
    pub passed_on: u64,
    /// Messages for a queue group that nobody received: a peer sent them here and no
    /// member was known anywhere, or a member declined them and no other member had room.
    pub dropped_queue_empty: u64,
    /// Messages, and requests to the node, that the permissions of their session do not allow.
    pub denied_publish: u64,
    /// Subscriptions that the permissions of their session do not allow.
    pub denied_subscribe: u64,
    /// Requests to see the cluster or to describe topics that the permissions do not allow.
    pub denied_view: u64,
    /// Messages refused because their publisher had reached a [rate](crate::policy::RateRule).
    pub denied_rate: u64,
    /// Messages that are [kept](crate::Message::kept) now.
    pub kept: usize,
    /// Kept messages of other nodes for which this node had no room.
    pub kept_refused: u64,
    /// [Spans](crate::monitoring::Spans) dropped because nobody took them in time, or their export failed.
    pub spans_dropped: u64,
    /// Frames from peers that were not valid messages.
    pub dropped_malformed: u64,
    /// The time that it took to hand a broadcast to all its local subscribers and links.
    pub broadcast_seconds: Distribution,
    /// The number of local subscribers and peers that each broadcast was handed to.
    pub broadcast_recipients: Distribution,
    /// The counters of membership and gossip.
    pub membership: tidings_membership::Stats,
    /// The counters of links; none for a node on its own.
    pub transport: Option<tidings_transport::Stats>,
}
