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
    silence_min: Duration,
    observed_at: Option<Instant>,
    /// How much longer than `silence_min` a peer may be silent.
    patience: Duration,
}

impl OwnHealth {
    pub(super) fn new(interval: Duration, silence_min: Duration) -> Self {
        Self {
            interval,
            silence_min,
            observed_at: None,
            patience: Duration::ZERO,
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
        self.patience = (self.patience + 2 * late).min(PATIENCE_MAX);
        late
    }

    /// Returns how long a peer must be silent at the moment before it can count as down.
    pub(super) fn silence_min(&self) -> Duration {
        self.silence_min + self.patience
    }
}

/// Timers of a healthy node on a busy machine are less late than this.
const LATENESS_MIN: Duration = Duration::from_millis(200);
/// A node that stays starved must still notice that a peer has died.
const PATIENCE_MAX: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);
    const SILENCE_MIN: Duration = Duration::from_secs(1);

    #[test]
    fn starved_node_is_patient_within_a_bound_and_only_until_it_has_recovered() {
        let mut health = OwnHealth::new(INTERVAL, SILENCE_MIN);
        let mut now = Instant::now();
        let mut run = |rounds, pace| {
            for _ in 0..rounds {
                now += pace;
                health.observe(now);
            }
            health.silence_min()
        };
        assert_eq!(run(100, INTERVAL + LATENESS_MIN / 2), SILENCE_MIN);
        assert_eq!(run(2, 3 * INTERVAL), 3 * SILENCE_MIN);
        assert_eq!(run(100, 3 * INTERVAL), SILENCE_MIN + PATIENCE_MAX);
        assert_eq!(run(32, INTERVAL), SILENCE_MIN);
    }
}
