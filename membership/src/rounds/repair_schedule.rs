//! Decides when a node whose view differs from a neighbour's exchanges digests.
//!
//! A digest costs time in proportion to the cluster. So after a repair a node pauses, for longer in a
//! larger cluster. While peers go down or come up, all views differ for a moment, and then agree by
//! themselves. Repairs wait for that, but only for a limited time, because some peer may keep flapping.

use std::time::Duration;

use tokio::time::Instant;

/// The repairs of one node.
#[derive(Debug)]
pub(super) struct RepairSchedule {
    /// The shortest time between two repairs.
    pub(super) pause: Duration,
    paused_until: Instant,
    /// Until then, differences probably come from peers that go down or come up.
    unsettled_until: Instant,
    /// When the view last agreed with a neighbour's, or was repaired.
    checked_at: Instant,
}

impl RepairSchedule {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            pause: Duration::ZERO,
            paused_until: now,
            unsettled_until: now,
            checked_at: now,
        }
    }

    /// Records that a peer has come up or gone down, or is about to go down.
    pub(super) fn unsettle(&mut self, now: Instant) {
        self.unsettled_until = now + self.pause / 4;
    }

    /// Records whether the view agrees with a neighbour's. Returns whether to repair it now.
    pub(super) fn compare(&mut self, agrees: bool, now: Instant) -> bool {
        let settled_at = self.unsettled_until.min(self.checked_at + 2 * self.pause);
        let is_due = !agrees && now >= self.paused_until.max(settled_at);
        if is_due {
            self.paused_until = now + self.pause;
        }
        if is_due || agrees {
            self.checked_at = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets the views differ from the 100th second on, with a pause of 12 s. Returns the seconds at which
    /// the node repairs its view.
    fn repairs(is_unsettled: impl Fn(u64) -> bool) -> Vec<u64> {
        let start = Instant::now();
        let mut schedule = RepairSchedule::new(start);
        schedule.pause = Duration::from_secs(12);
        let is_repaired = |&second: &u64| {
            let now = start + Duration::from_secs(second);
            if is_unsettled(second) {
                schedule.unsettle(now);
            }
            schedule.compare(second < 100, now)
        };
        (0..150).filter(is_repaired).collect()
    }

    #[test]
    fn difference_is_repaired_at_once_and_then_after_each_pause() {
        assert_eq!(repairs(|_| false), [100, 112, 124, 136, 148]);
    }

    #[test]
    fn repair_waits_until_peers_have_settled() {
        assert_eq!(repairs(|second| second <= 110), [113, 125, 137, 149]);
    }

    #[test]
    fn flapping_peer_does_not_prevent_repairs() {
        assert_eq!(repairs(|_| true), [123, 147]);
    }
}
