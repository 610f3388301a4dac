//! Tracks which peers have received the leave announcement of this node.
//!
//! A leaving node writes a leave marker to its state, then gossips with every live peer. The marker
//! travels in the delta of a SynAck or Ack. chitchat builds messages one after the other. So a
//! delta after the first Syn since the marker includes it; an earlier one may not. A message counts
//! only once it is on a link that is up, because any other may be lost.

use std::collections::BTreeMap;

use tidings_identity::{NodeId, NodeRun};

use crate::pipe::Handover;
use crate::wire::gossip_message::TRUNCATED_BYTES_MIN;

/// The peers that still need the leave marker.
#[derive(Debug)]
pub(crate) struct LeaveTracker {
    pending: BTreeMap<NodeId, NodeRun>,
    /// Whether chitchat has built a Syn since the marker was set.
    syn_made: bool,
}

impl LeaveTracker {
    /// Starts to track these peers. Call it when the marker is set.
    pub(crate) fn new(peers: impl IntoIterator<Item = NodeRun>) -> Self {
        Self {
            pending: peers
                .into_iter()
                .map(|run| (run.node.clone(), run))
                .collect(),
            syn_made: false,
        }
    }

    /// Records a message that chitchat built, and the outcome of sending it. Any message but a Syn
    /// has a delta.
    pub(crate) fn record(
        &mut self,
        to: Option<&NodeId>,
        is_syn: bool,
        bytes: usize,
        handover: Handover,
    ) {
        // A longer delta may be truncated before the marker, which is the newest key.
        let is_whole = bytes <= TRUNCATED_BYTES_MIN;
        if is_syn {
            // A dropped one counts as well: later messages are still built after the marker.
            self.syn_made = true;
        } else if let Some(to) = to
            && self.syn_made
            && is_whole
            && handover == Handover::Sent
        {
            self.pending.remove(to);
        }
    }

    /// The peers that still need the marker.
    pub(crate) fn pending(&self) -> impl Iterator<Item = NodeRun> {
        self.pending.values().cloned()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.pending.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::test_node::run;

    const SYN: bool = true;
    const DELTA: bool = false;

    fn tracker() -> LeaveTracker {
        LeaveTracker::new([run(1, 1), run(2, 1)])
    }

    /// Records a message to node `to`. Returns the names of the pending peers.
    fn record(
        tracker: &mut LeaveTracker,
        to: u8,
        is_syn: bool,
        bytes: usize,
        handover: Handover,
    ) -> String {
        tracker.record(Some(&run(to, 1).node), is_syn, bytes, handover);
        let names: Vec<_> = tracker.pending().map(|run| run.node.to_string()).collect();
        names.join(" ")
    }

    #[test]
    fn only_a_whole_delta_after_a_syn_counts() {
        let mut tracker = tracker();
        let mut sent = |to, is_syn, bytes| record(&mut tracker, to, is_syn, bytes, Handover::Sent);
        assert_eq!(sent(1, DELTA, 100), "n1 n2");
        assert_eq!(sent(2, SYN, 100), "n1 n2");
        assert_eq!(sent(1, DELTA, 60_000), "n1 n2");
        assert_eq!(sent(2, DELTA, 100), "n1");
        assert_eq!(sent(1, DELTA, 100), "");
        assert!(tracker.is_complete());
    }

    #[test]
    fn message_that_was_not_sent_does_not_count() {
        let mut tracker = tracker();
        // The Syn proves that the marker was set before, even if it was dropped.
        record(&mut tracker, 1, SYN, 100, Handover::Dropped);
        for lost in [Handover::Dropped, Handover::Waiting] {
            assert_eq!(
                record(&mut tracker, 1, DELTA, 100, lost),
                "n1 n2",
                "{lost:?}"
            );
        }
        assert_eq!(record(&mut tracker, 1, DELTA, 100, Handover::Sent), "n2");
    }
}
