//! Tracks which peers have received the leave announcement of this node.
//!
//! A leaving node writes a leave marker to its state, then gossips with every live peer. The marker
//! travels in the delta of a SynAck or Ack. chitchat builds messages one after the other. So a
//! delta after the first Syn since the marker includes it; an earlier one may not. A message counts
//! only once it is on a link that is up, because any other may be lost.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::pipe::Handover;
use crate::wire::gossip_message::TRUNCATED_BYTES_MIN;

/// The peers that still need the leave marker.
#[derive(Debug)]
pub(crate) struct LeaveTracker {
    pending: BTreeSet<SocketAddr>,
    /// Whether chitchat has built a Syn since the marker was set.
    syn_made: bool,
}

impl LeaveTracker {
    /// Starts to track these peers. Call it when the marker is set.
    pub(crate) fn new(peers: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self {
            pending: peers.into_iter().collect(),
            syn_made: false,
        }
    }

    /// Records a message that chitchat built, and the outcome of sending it. Any message but a Syn
    /// has a delta.
    pub(crate) fn record(
        &mut self,
        to: SocketAddr,
        is_syn: bool,
        bytes: usize,
        handover: Handover,
    ) {
        // A longer delta may be truncated before the marker, which is the newest key.
        let is_whole = bytes <= TRUNCATED_BYTES_MIN;
        if is_syn {
            // A dropped one counts as well: later messages are still built after the marker.
            self.syn_made = true;
        } else if self.syn_made && is_whole && handover == Handover::Sent {
            self.pending.remove(&to);
        }
    }

    /// The peers that still need the marker.
    pub(crate) fn pending(&self) -> impl Iterator<Item = SocketAddr> {
        self.pending.iter().copied()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.pending.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYN: bool = true;
    const DELTA: bool = false;

    fn tracker() -> (SocketAddr, SocketAddr, LeaveTracker) {
        let [a, b] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        (a, b, LeaveTracker::new([a, b]))
    }

    #[test]
    fn only_a_whole_delta_after_a_syn_counts() {
        let (a, b, mut tracker) = tracker();
        let mut sent = |to, is_syn, bytes| {
            tracker.record(to, is_syn, bytes, Handover::Sent);
            tracker.pending().collect::<Vec<_>>()
        };
        assert_eq!(sent(a, DELTA, 100), [a, b]);
        assert_eq!(sent(b, SYN, 100), [a, b]);
        assert_eq!(sent(a, DELTA, 60_000), [a, b]);
        assert_eq!(sent(b, DELTA, 100), [a]);
        assert_eq!(sent(a, DELTA, 100), []);
        assert!(tracker.is_complete());
    }

    #[test]
    fn message_that_was_not_sent_does_not_count() {
        let (a, b, mut tracker) = tracker();
        // The Syn proves that the marker was set before, even if it was dropped.
        tracker.record(a, SYN, 100, Handover::Dropped);
        for lost in [Handover::Dropped, Handover::Waiting] {
            tracker.record(a, DELTA, 100, lost);
            assert_eq!(tracker.pending().collect::<Vec<_>>(), [a, b], "{lost:?}");
        }
        tracker.record(a, DELTA, 100, Handover::Sent);
        assert_eq!(tracker.pending().collect::<Vec<_>>(), [b]);
    }
}
