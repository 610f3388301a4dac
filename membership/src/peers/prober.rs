//! Decides whom to probe and what to report, in a cluster that is too large to gossip heartbeats.
//!
//! Each node probes the next live node in the order of names. A node that gets no answer from a peer
//! names that *suspect* to all others. They do not take its word, but probe the suspect themselves.
//! So a lie costs a packet, and can take no node out of a view. A peer is down when it has not answered
//! this node for `silence_min`.
//!
//! A node waits longer while nobody else has named the peer. The silence may then concern only its own
//! link, for example because the thread that serves the link at one end is stalled. So a node that calls
//! down the suspect of another *confirms* that to the reporter.
//!
//! A report costs the whole cluster work. So a node that is overloaded, or has had a late answer,
//! reports a peer only halfway to its verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings_identity::NodeId;
use tokio::time::Instant;

use crate::wire::probe::Probe;

/// The suspicions of one node. They name only live peers, which bounds them.
#[derive(Debug, Default)]
pub(crate) struct Prober {
    /// When this node last reported each suspect.
    reported: BTreeMap<NodeId, Instant>,
    /// When another node last named each suspect, and which node that was.
    heard: BTreeMap<NodeId, (Instant, NodeId)>,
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
    /// The peers that have been silent for too long.
    pub(crate) down: BTreeSet<NodeId>,
    /// The peers among them that other nodes have reported, by reporter.
    pub(crate) confirmations: BTreeMap<NodeId, Vec<NodeId>>,
    /// The longest time that an overdue peer has taken to answer after all.
    pub(crate) lateness: Duration,
    /// When the next overdue peer will be reported or down, unless it answers.
    pub(crate) next: Option<Instant>,
}

impl Review {
    fn repeat_by(&mut self, at: Instant) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }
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
        self.has_overdue_peers() || unanswered.values().any(is_overdue)
    }

    /// Returns whether the last review has found an overdue peer.
    pub(crate) fn has_overdue_peers(&self) -> bool {
        !self.overdue.is_empty()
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
        self.reported.retain(|peer, _| is_live(peer));
        self.heard.retain(|peer, _| is_live(peer));
        let is_wary = self.wary_until.is_some_and(|until| now < until);
        let report_after = match is_wary || tolerance.present > tolerance.usual {
            true => tolerance.present / 2,
            false => tolerance.overdue(),
        };
        for (peer, &since) in unanswered {
            if now < since + tolerance.overdue() {
                continue;
            }
            self.overdue.insert(peer.clone(), since);
            let is_fresh = |at: &Instant| *at + tolerance.usual >= since;
            let accuser = self.heard.get(peer).filter(|(at, _)| is_fresh(at));
            let is_reported = self.reported.get(peer).is_some_and(is_fresh);
            let silence_max = match accuser {
                Some(_) => tolerance.present,
                None => tolerance.present + UNCONFIRMED_SILENCES * tolerance.usual,
            };
            let verdict = since + silence_max;
            if now >= verdict {
                review.down.insert(peer.clone());
                if let Some((_, accuser)) = accuser.filter(|_| !is_reported) {
                    let confirmed = review.confirmations.entry(accuser.clone());
                    confirmed.or_default().push(peer.clone());
                }
            } else {
                review.repeat_by(verdict);
            }
            let is_known = is_reported || accuser.is_some();
            let has_room = review.suspects.len() < Probe::SUSPECTS_MAX;
            if is_known || !has_room {
                continue;
            }
            if now >= since + report_after {
                self.reported.insert(peer.clone(), now);
                review.suspects.push(peer.clone());
            } else {
                review.repeat_by(since + report_after);
            }
        }
        review
    }

    /// Takes in that the node `by` suspects this live peer. Returns whether to probe it.
    pub(crate) fn hear_of(
        &mut self,
        suspect: &NodeId,
        by: &NodeId,
        tolerance: Tolerance,
        now: Instant,
    ) -> bool {
        let is_fresh = |(at, _): &(Instant, NodeId)| now < *at + tolerance.overdue();
        let is_news = !self.heard.get(suspect).is_some_and(is_fresh);
        if is_news {
            self.heard.insert(suspect.clone(), (now, by.clone()));
        }
        is_news
    }
}

/// How many times the usual silence a node waits in addition while nobody shares its suspicion.
const UNCONFIRMED_SILENCES: u32 = 2;
/// How long a node that has had a late answer does not report early.
const WARY_FOR: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: Tolerance = Tolerance {
        usual: Duration::from_secs(1),
        present: Duration::from_secs(1),
    };

    const OVERLOADED: Tolerance = Tolerance {
        present: Duration::from_secs(3),
        ..HEALTHY
    };

    fn peer() -> NodeId {
        NodeId::parse("n1").unwrap()
    }

    fn accuser() -> NodeId {
        NodeId::parse("n2").unwrap()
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
        assert!(prober.hear_of(&peer(), &accuser(), HEALTHY, now));
        assert!(!prober.hear_of(&peer(), &accuser(), HEALTHY, now));
        assert!(reports(&mut prober, now, 10, HEALTHY).is_empty());
    }

    /// Lets the peer be silent, and lets the accuser name it after so many tenths of a second. Returns
    /// after how many tenths the peer is down, and who gets a confirmation.
    fn verdict(named: Option<u64>) -> (u64, Vec<NodeId>) {
        let (mut prober, since) = (Prober::default(), Instant::now());
        let unanswered = BTreeMap::from([(peer(), since)]);
        let found = (0..100).find_map(|tenth| {
            let now = since + Duration::from_millis(100 * tenth);
            if named == Some(tenth) {
                prober.hear_of(&peer(), &accuser(), HEALTHY, now);
            }
            let review = prober.review(&unanswered, |_| true, HEALTHY, now);
            let told = review.confirmations.into_keys().collect();
            review.down.contains(&peer()).then_some((tenth, told))
        });
        found.unwrap()
    }

    #[test]
    fn peer_that_only_this_node_suspects_gets_more_time() {
        assert_eq!(verdict(None), (30, Vec::new()));
        assert_eq!(verdict(Some(15)), (15, Vec::new()));
    }

    #[test]
    fn suspect_of_another_node_is_confirmed_after_the_usual_silence() {
        assert_eq!(verdict(Some(0)), (10, vec![accuser()]));
    }

    #[test]
    fn overloaded_node_reports_halfway_to_its_verdict() {
        assert_eq!(
            reports(&mut Prober::default(), Instant::now(), 30, OVERLOADED),
            [15]
        );
    }

    #[test]
    fn review_is_repeated_in_time_for_the_report_and_then_for_the_verdict() {
        let (mut prober, since) = (Prober::default(), Instant::now());
        let unanswered = BTreeMap::from([(peer(), since)]);
        let mut next_after = |now| prober.review(&unanswered, |_| true, OVERLOADED, now).next;
        let report = since + OVERLOADED.present / 2;
        assert_eq!(next_after(since + OVERLOADED.usual), Some(report));
        assert_eq!(next_after(report), Some(since + Duration::from_secs(5)));
    }

    #[test]
    fn late_answer_stops_early_reports_for_a_while() {
        let (mut prober, start) = (Prober::default(), Instant::now());
        reports(&mut prober, start, 5, HEALTHY);
        let late = Duration::from_millis(600);
        let review = prober.review(&BTreeMap::new(), |_| true, HEALTHY, start + late);
        assert_eq!(review.lateness, late);
        assert_eq!(reports(&mut prober, start + WARY_FOR / 2, 10, HEALTHY), [5]);
        prober.review(&BTreeMap::new(), |_| false, HEALTHY, start + WARY_FOR);
        assert_eq!(reports(&mut prober, start + 2 * WARY_FOR, 10, HEALTHY), [4]);
    }
}
