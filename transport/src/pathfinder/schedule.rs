use std::time::Duration;

use tokio::time::Instant;

use crate::link::searches::Need;

/// Decides when the search for one peer makes its next attempt.
#[derive(Debug)]
pub(super) struct Schedule {
    need: Option<Need>,
    /// When the need changed, or the last attempt ended.
    since: Instant,
    /// The attempts since the need changed.
    attempts: u32,
    /// All attempts to leave a detour. A direct path that keeps breaking does not reset them.
    upgrades: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Attempt,
    /// Ask again at this time, or when the need changes.
    Wait(Instant),
    End,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            need: None,
            since: now,
            attempts: 0,
            upgrades: 0,
        }
    }

    /// `slowness` stretches the longest pauses in a large cluster.
    pub(super) fn next(&mut self, need: Option<Need>, slowness: u32, now: Instant) -> Step {
        if need != self.need {
            (self.need, self.since, self.attempts) = (need, now, 0);
        }
        let doubled = |first: Duration, times: u32, longest: Duration| {
            first
                .saturating_mul(1 << times.min(31))
                .min(longest * slowness)
        };
        let pause = match need {
            None => LINGER,
            Some(Need::Stalled) if self.attempts == 0 => Duration::ZERO,
            // The first pause lets the dial of the advertised address succeed.
            Some(Need::Missing | Need::Stalled) => doubled(RETRY_MIN, self.attempts, RETRY_MAX),
            Some(Need::Detour) => doubled(UPGRADE_MIN, self.upgrades, UPGRADE_MAX),
        };
        match need {
            _ if now < self.since + pause => Step::Wait(self.since + pause),
            Some(_) => Step::Attempt,
            None => Step::End,
        }
    }

    pub(super) fn attempted(&mut self, now: Instant) {
        self.since = now;
        self.attempts = self.attempts.saturating_add(1);
        let is_upgrade = self.need == Some(Need::Detour);
        self.upgrades = self.upgrades.saturating_add(is_upgrade.into());
    }
}

const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(1);
const UPGRADE_MIN: Duration = Duration::from_secs(1);
/// Both ends must try within the 30 s for which a NAT remembers an unanswered packet.
const UPGRADE_MAX: Duration = Duration::from_secs(8);
const LINGER: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pauses before the next attempts, in milliseconds.
    fn pauses<const N: usize>(schedule: &mut Schedule, need: Need) -> [u128; N] {
        [(); N].map(|()| {
            let start = schedule.since;
            let at = match schedule.next(Some(need), 1, start) {
                Step::Wait(at) => at,
                _ => start,
            };
            assert_eq!(schedule.next(Some(need), 1, at), Step::Attempt);
            schedule.attempted(at);
            (at - start).as_millis()
        })
    }

    #[test]
    fn broken_link_is_urgent_and_a_flapping_direct_path_is_tried_ever_more_rarely() {
        let mut schedule = Schedule::new(Instant::now());
        assert_eq!(
            pauses(&mut schedule, Need::Missing),
            [250, 500, 1_000, 1_000]
        );
        assert_eq!(pauses(&mut schedule, Need::Detour), [1_000, 2_000]);
        assert_eq!(pauses(&mut schedule, Need::Stalled), [0, 500]);
        assert_eq!(pauses(&mut schedule, Need::Detour), [4_000, 8_000, 8_000]);
        let now = schedule.since;
        assert_eq!(schedule.next(None, 1, now), Step::Wait(now + LINGER));
        assert_eq!(schedule.next(None, 1, now + LINGER), Step::End);
    }
}
