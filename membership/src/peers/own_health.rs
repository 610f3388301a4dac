//! Keeps a node that was paused, or is short of processor time, from blaming its peers.
//!
//! Such a node reads heartbeats late and may have lost its links, so healthy peers look silent to
//! it. It notices its own trouble by the lateness of its own timer, and then allows longer silences
//! until it has been punctual for a while. The idea is that of Lifeguard's local health multiplier
//! (Dadgar, Phillips and Currey, 2018).

use std::time::Duration;

use tokio::time::Instant;

/// How punctually this node has observed gossip, which it should do at least once per interval.
#[derive(Debug)]
pub(super) struct OwnHealth {
    interval: Duration,
    observed_at: Option<Instant>,
    /// How much longer than `silence_min` a peer may be silent.
    patience: Duration,
    /// Until then, a peer that comes up is a straggler of a crowd.
    crowded_until: Option<Instant>,
}

impl OwnHealth {
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            interval,
            observed_at: None,
            patience: Duration::ZERO,
            crowded_until: None,
        }
    }

    /// Records an observation. Returns how late it is, or zero if it is about in time.
    pub(super) fn observe(&mut self, now: Instant) -> Duration {
        let elapsed = now - self.observed_at.replace(now).unwrap_or(now);
        let late = elapsed.saturating_sub(self.interval);
        if late < LATENESS_MIN {
            self.patience = self.patience.saturating_sub(elapsed);
            return Duration::ZERO;
        }
        self.raise(self.patience + 2 * late, PATIENCE_MAX);
        late
    }

    /// Records that a peer has answered this late. Others may share its machine or its network.
    pub(super) fn record_late_answer(&mut self, late: Duration) {
        self.raise(3 * late, PATIENCE_MAX);
    }

    /// Records that a peer has come up in a large cluster. When many do, all nodes are busy with
    /// handshakes, and some answer late. A larger cluster is delayed longer, so the bound grows with
    /// its `slowness`. The stragglers of such a crowd are the busiest of all, and get the same patience.
    pub(super) fn record_arrival(&mut self, slowness: u32, now: Instant) {
        let patience_max = PATIENCE_MAX * slowness;
        self.raise(self.patience + PATIENCE_PER_ARRIVAL, patience_max);
        if self.patience >= patience_max {
            self.crowded_until = Some(now + CROWDED_FOR);
        } else if self.crowded_until.is_some_and(|until| now < until) {
            self.patience = patience_max;
        }
    }

    /// Records that a peer in a large cluster has changed its state. Each change makes work for all
    /// nodes, so after many in a row some answer late, even if this node is still punctual.
    pub(super) fn record_change(&mut self) {
        let raised = self.patience + PATIENCE_PER_CHANGE;
        self.raise(raised, PATIENCE_FOR_CHANGES_MAX);
    }

    /// Returns how much longer than usual a peer must be silent before it can count as down.
    pub(super) fn patience(&self) -> Duration {
        self.patience
    }

    /// Never lowers the patience, which another cause may have raised beyond this bound.
    fn raise(&mut self, to: Duration, bound: Duration) {
        self.patience = self.patience.max(to.min(bound));
    }
}

/// Timers of a healthy node on a busy machine are less late than this.
const LATENESS_MIN: Duration = Duration::from_millis(200);
const PATIENCE_PER_ARRIVAL: Duration = Duration::from_secs(1);
const CROWDED_FOR: Duration = Duration::from_secs(60);
const PATIENCE_PER_CHANGE: Duration = Duration::from_millis(300);
const PATIENCE_FOR_CHANGES_MAX: Duration = Duration::from_secs(4);
/// A node that stays starved must still notice that a peer has died.
const PATIENCE_MAX: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);

    #[test]
    fn starved_node_is_patient_within_a_bound_and_only_until_it_has_recovered() {
        let mut health = OwnHealth::new(INTERVAL);
        let mut now = Instant::now();
        let mut run = |rounds, pace| {
            for _ in 0..rounds {
                now += pace;
                health.observe(now);
            }
            health.patience()
        };
        assert_eq!(run(100, INTERVAL + LATENESS_MIN / 2), Duration::ZERO);
        assert_eq!(run(2, 3 * INTERVAL), 8 * INTERVAL);
        assert_eq!(run(100, 3 * INTERVAL), PATIENCE_MAX);
        assert_eq!(run(32, INTERVAL), Duration::ZERO);
    }

    #[test]
    fn many_arrivals_make_a_node_of_a_large_cluster_more_patient_than_late_answers_do() {
        let mut health = OwnHealth::new(INTERVAL);
        health.record_late_answer(PATIENCE_MAX);
        assert_eq!(health.patience(), PATIENCE_MAX);
        (0..100).for_each(|_| health.record_arrival(2, Instant::now()));
        health.record_late_answer(INTERVAL);
        assert_eq!(health.patience(), 2 * PATIENCE_MAX);
    }

    #[test]
    fn straggler_gets_the_patience_of_its_crowd_and_a_later_peer_does_not() {
        let (mut health, mut now) = (OwnHealth::new(INTERVAL), Instant::now());
        (0..100).for_each(|_| health.record_arrival(2, now));
        let mut arrive_after = |pause: Duration| {
            let end = now + pause;
            while now < end {
                now += INTERVAL;
                health.observe(now);
            }
            assert_eq!(health.patience(), Duration::ZERO);
            health.record_arrival(2, now);
            health.patience()
        };
        assert_eq!(arrive_after(CROWDED_FOR / 2), 2 * PATIENCE_MAX);
        assert_eq!(arrive_after(CROWDED_FOR / 2), PATIENCE_PER_ARRIVAL);
    }

    #[test]
    fn only_frequent_changes_make_a_node_patient() {
        let patience_after = |changes_a_second| {
            let (mut health, start) = (OwnHealth::new(Duration::from_secs(1)), Instant::now());
            for second in 0..20 {
                health.observe(start + Duration::from_secs(second));
                (0..changes_a_second).for_each(|_| health.record_change());
            }
            health.patience()
        };
        assert!(patience_after(3) < Duration::from_secs(1));
        assert_eq!(patience_after(10), PATIENCE_FOR_CHANGES_MAX);
    }
}
