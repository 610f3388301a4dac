//! Keeps a node that has been away from running jobs again that others have finished meanwhile.
//!
//! After a start or a long absence, the scheduler hands out no jobs until the other holders of its
//! jobs have sent it their changes. It waits only briefly for holders that do not appear.

use std::collections::BTreeSet;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::features::jobs::protocol::Replication;
use crate::features::jobs::scheduler::peers::GREETING_WAIT;

/// The wait for the changes that other holders have made while this node was away.
pub(super) struct CatchingUp {
    awaited: BTreeSet<NodeId>,
    began: Instant,
    /// When this node last started, woke up, or found a peer after it had been alone.
    rejoined: Instant,
    /// When it last rejoined, or found a holder replaced.
    sought_heirs: Instant,
}

/// The questions and answers by which two nodes learn that they have each other's changes. Only one
/// question is open at a time, because a peer may give several of them one answer.
#[derive(Default)]
pub(super) struct RoundTrip {
    is_requested: bool,
    is_open: bool,
    owes_answer: bool,
}

impl CatchingUp {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            awaited: BTreeSet::new(),
            began: now,
            rejoined: now,
            sought_heirs: now,
        }
    }

    pub(super) fn rejoin(&mut self, now: Instant) {
        self.rejoined = now;
        self.seek_heirs(now);
    }

    pub(super) fn seek_heirs(&mut self, now: Instant) {
        self.sought_heirs = now;
    }

    pub(super) fn seeks_heirs(&self, now: Instant) -> bool {
        now < self.sought_heirs + GREETING_WAIT
    }

    pub(super) fn wait_for(&mut self, node: &NodeId, now: Instant) {
        if self.awaited.is_empty() {
            self.began = now;
        }
        self.awaited.insert(node.clone());
    }

    /// Whether a node is still awaited. `has_answered` returns none for one that is not connected.
    pub(super) fn goes_on(
        &mut self,
        now: Instant,
        has_answered: impl Fn(&NodeId) -> Option<bool>,
    ) -> bool {
        let may_appear = now < self.rejoined + GREETING_WAIT;
        let is_overdue = now >= self.began + WAIT_MAX;
        self.awaited
            .retain(|node| !is_overdue && has_answered(node).map_or(may_appear, |has| !has));
        !self.awaited.is_empty()
    }
}

impl RoundTrip {
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.is_requested && !self.is_open
    }

    pub(super) fn receive_question(&mut self) {
        self.owes_answer = true;
    }

    pub(super) fn receive_answer(&mut self) {
        self.is_open = false;
    }

    /// Asks and answers. Call it once this node has sent its own changes, so that the peer's answer
    /// also covers what they cause there.
    pub(super) fn send(&mut self, mut send: impl FnMut(Replication)) {
        if !self.is_open && std::mem::take(&mut self.is_requested) {
            self.is_open = true;
            send(Replication::CatchUp);
        }
        if std::mem::take(&mut self.owes_answer) {
            send(Replication::CaughtUp);
        }
    }
}

/// The longest wait for a holder that is connected.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_to_an_earlier_question_completes_no_later_round_trip() {
        let mut round_trip = RoundTrip::default();
        let mut questions = 0;
        for _ in 0..2 {
            round_trip.request();
            round_trip.send(|_| questions += 1);
        }
        round_trip.receive_answer();
        assert_eq!((questions, round_trip.is_complete()), (1, false));
        round_trip.send(|_| questions += 1);
        round_trip.receive_answer();
        assert_eq!((questions, round_trip.is_complete()), (2, true));
    }
}
