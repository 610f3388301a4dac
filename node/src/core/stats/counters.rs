use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Stats;
use super::traffic::{Traffic, TrafficShards};

/// The counters of the broker. They only grow.
///
/// The transport counts what is lost on the way to a peer or from it.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    traffic: TrafficShards,
    /// Messages lost to a full mailbox that drops the newest or the oldest.
    pub(crate) dropped_mailbox_full: AtomicU64,
    /// Messages that waited in a full mailbox when its session was cut off for it.
    pub(crate) dropped_slow_subscriber: AtomicU64,
    /// Messages that waited in a mailbox when its session ended.
    pub(crate) dropped_session_ended: AtomicU64,
    /// Assured messages sent to a peer again.
    pub(crate) assured_repeated: AtomicU64,
    /// Assured messages that arrived again.
    pub(crate) assured_known: AtomicU64,
    /// Messages for a queue group that waited for a member whose session ended, and
    /// went to another.
    pub(crate) handed_over: AtomicU64,
    /// Messages of peers for a queue group without members here that were passed on to another
    /// node. Also those that a member declined and another member got.
    pub(crate) passed_on: AtomicU64,
    /// Messages for a queue group that found no other member.
    pub(crate) dropped_queue_empty: AtomicU64,
    /// Refused messages and requests of sessions.
    pub(crate) denied_publish: AtomicU64,
    /// Refused subscriptions of sessions.
    pub(crate) denied_subscribe: AtomicU64,
    /// Refusals to show the cluster, or to describe a topic.
    pub(crate) denied_view: AtomicU64,
    /// Messages beyond a publish rate.
    pub(crate) denied_rate: AtomicU64,
    /// Kept messages of peers that found no room.
    pub(crate) kept_refused: AtomicU64,
    /// Spans that found no room.
    pub(crate) spans_dropped: AtomicU64,
    /// Frames of peers that were no messages.
    pub(crate) dropped_malformed: AtomicU64,
}

impl Counters {
    /// Returns this thread's part of the counters that every message changes.
    pub(crate) fn traffic(&self) -> &Traffic {
        self.traffic.of_this_thread()
    }

    /// Returns the counters of the broker, without those of other parts of the node.
    pub(crate) fn snapshot(&self) -> Stats {
        Stats {
            dropped_mailbox_full: self.dropped_mailbox_full.load(Relaxed),
            dropped_slow_subscriber: self.dropped_slow_subscriber.load(Relaxed),
            dropped_session_ended: self.dropped_session_ended.load(Relaxed),
            assured_repeated: self.assured_repeated.load(Relaxed),
            assured_known: self.assured_known.load(Relaxed),
            handed_over: self.handed_over.load(Relaxed),
            passed_on: self.passed_on.load(Relaxed),
            dropped_queue_empty: self.dropped_queue_empty.load(Relaxed),
            denied_publish: self.denied_publish.load(Relaxed),
            denied_subscribe: self.denied_subscribe.load(Relaxed),
            denied_view: self.denied_view.load(Relaxed),
            denied_rate: self.denied_rate.load(Relaxed),
            kept_refused: self.kept_refused.load(Relaxed),
            spans_dropped: self.spans_dropped.load(Relaxed),
            dropped_malformed: self.dropped_malformed.load(Relaxed),
            ..self.traffic.snapshot()
        }
    }
}
