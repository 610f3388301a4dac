//! Decides whom to probe and what to report, in a cluster that is too large to gossip heartbeats.
//!
//! Each node probes the next live node in the order of names. A node that gets no answer from a peer
//! names that *suspect* to all others. They do not take its word, but probe the suspect themselves.
//! So a lie costs a packet, and can take no node out of a view. A peer is down when it has not answered
//! this node for `silence_min`.
//!
//! A report costs the whole cluster work. So a node that is overloaded, or has had a late answer,
//! reports only the peers that it is about to call down.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::wire::probe::Probe;

/// The suspicions of one node. They name only live peers, which bounds them.
#[derive(Debug, Default)]
pub(crate) struct Prober {
    /// When each peer was last named as a suspect, by this node or by another.
    named: BTreeMap<NodeId, Instant>,
    /// The peers whose answers are overdue, each with the beginning of its silence.
    overdue: BTreeMap<NodeId, Instant>,
    /// Until then, this node does not report early.
    wary_until: Option<Instant>,
}

/// How long a peer may be silent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tolerance {
    /// The silence after which a healthy node calls a peer down.
    pub(crate) usual: Duration,
    /// The same for this node at the moment.
    pub(crate) present: Duration,
}

/// The result of reviewing the unanswered probes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Review {
    /// The peers to name to all others.
    pub(crate) suspects: Vec<NodeId>,
    /// The longest time that an overdue peer has taken to answer after all.
    pub(crate) lateness: Duration,
    /// When the next overdue peer will be down, unless it answers.
    pub(crate) next_verdict: Option<Instant>,
}

impl Tolerance {
    /// Returns the silence after which an answer is overdue.
    fn overdue(self) -> Duration {
        self.usual * 3 / 8
    }
}

impl Prober {
    /// Returns whether a [`review`](Self::review) of these live peers would find anything.
    pub(crate) fn has_work(
        &self,
        unanswered: &BTreeMap<NodeId, Instant>,
        tolerance: Tolerance,
        now: Instant,
    ) -> bool {
        let is_overdue = |since: &Instant| *since + tolerance.overdue() <= now;
        !self.overdue.is_empty() || unanswered.values().any(is_overdue)
    }

    /// Takes in the live peers that owe an answer, each with the beginning of its silence.
    pub(crate) fn review(
        &mut self,
        unanswered: &BTreeMap<NodeId, Instant>,
        is_live: impl Fn(&NodeId) -> bool,
        tolerance: Tolerance,
        now: Instant,
    ) -> Review {
        let mut review = Review::default();
        for (peer, since) in std::mem::take(&mut self.overdue) {
            let is_still_owed = |owed: &Instant| *owed < since + tolerance.overdue();
            if is_live(&peer) && !unanswered.get(&peer).is_some_and(is_still_owed) {
                review.lateness = review.lateness.max(now - since);
                self.wary_until = Some(now + WARY_FOR);
            }
        }
        self.named.retain(|peer, _| is_live(peer));
        let is_wary = self.wary_until.is_some_and(|until| now < until);
        let report_after = match is_wary || tolerance.present > tolerance.usual {
            true => tolerance.present,
            false => tolerance.overdue(),
        };
        for (peer, &since) in unanswered {
            if now < since + tolerance.overdue() {
                continue;
            }
            self.overdue.insert(peer.clone(), since);
            let verdict = Some(since + tolerance.present).filter(|at| *at > now);
            review.next_verdict = verdict.into_iter().chain(review.next_verdict).min();
            let is_fresh = |named: &Instant| *named + tolerance.usual >= since;
            let has_room = review.suspects.len() < Probe::SUSPECTS_MAX;
            if now >= since + report_after
                && has_room
                && !self.named.get(peer).is_some_and(is_fresh)
            {
                self.named.insert(peer.clone(), now);
                review.suspects.push(peer.clone());
            }
        }
        review
    }

    /// Takes in that another node suspects this live peer. Returns whether to probe it.
    pub(crate) fn hear_of(&mut self, suspect: &NodeId, tolerance: Tolerance, now: Instant) -> bool {
        let is_fresh = |named: &Instant| now < *named + tolerance.overdue();
        let is_news = !self.named.get(suspect).is_some_and(is_fresh);
        if is_news {
            self.named.insert(suspect.clone(), now);
        }
        is_news
    }
}

/// How long a node that has had a late answer does not report early.
const WARY_FOR: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: Tolerance = Tolerance {
        usual: Duration::from_secs(1),
        present: Duration::from_secs(1),
    };

    fn peer() -> NodeId {
        NodeId::parse("n1").unwrap()
    }

    /// Lets the peer be silent from `since` on. Returns after how many tenths of a second it is reported.
    fn reports(prober: &mut Prober, since: Instant, tenths: u64, tolerance: Tolerance) -> Vec<u64> {
        let unanswered = BTreeMap::from([(peer(), since)]);
        let is_reported = |tenth: &u64| {
            let now = since + Duration::from_millis(100 * tenth);
            let review = prober.review(&unanswered, |_| true, tolerance, now);
            review.suspects == [peer()]
        };
        (0..=tenths).filter(is_reported).collect()
    }

    #[test]
    fn silent_peer_is_reported_once_and_before_it_is_down() {
        assert_eq!(
            reports(&mut Prober::default(), Instant::now(), 10, HEALTHY),
            [4]
        );
    }

    #[test]
    fn suspect_of_another_node_is_probed_once_and_not_reported_again() {
        let (mut prober, now) = (Prober::default(), Instant::now());
        assert!(prober.hear_of(&peer(), HEALTHY, now));
        assert!(!prober.hear_of(&peer(), HEALTHY, now));
        assert!(reports(&mut prober, now, 10, HEALTHY).is_empty());
    }

    #[test]
    fn overloaded_node_reports_only_its_verdict() {
        let tolerance = Tolerance {
            present: Duration::from_secs(3),
            ..HEALTHY
        };
        assert_eq!(
            reports(&mut Prober::default(), Instant::now(), 30, tolerance),
            [30]
        );
    }

    #[test]
    fn late_answer_stops_early_reports_for_a_while() {
        let (mut prober, start) = (Prober::default(), Instant::now());
        reports(&mut prober, start, 5, HEALTHY);
        let late = Duration::from_millis(600);
        let review = prober.review(&BTreeMap::new(), |_| true, HEALTHY, start + late);
        assert_eq!(review.lateness, late);
        assert_eq!(
            reports(&mut prober, start + WARY_FOR / 2, 10, HEALTHY),
            [10]
        );
        prober.review(&BTreeMap::new(), |_| false, HEALTHY, start + WARY_FOR);
        assert_eq!(reports(&mut prober, start + 2 * WARY_FOR, 10, HEALTHY), [4]);
    }
}
