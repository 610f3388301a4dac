//! Keeps a wall clock that is briefly wrong from expiring jobs, or running them early.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use crate::features::jobs::config::DELAY_MAX;
use crate::features::jobs::info::JobState;
use crate::features::jobs::options::Due;
use crate::features::jobs::record::Record;
use crate::features::jobs::status::Status;

/// Compares the wall clock with the monotonic one, and believes a step only once it has lasted.
#[derive(Default)]
pub(super) struct JobClock {
    /// The last reading that was believed.
    believed: Option<(Instant, Duration)>,
    doubted_since: Option<Instant>,
}

/// The present in milliseconds since the Unix epoch. The bounds differ while a step is in doubt. Periods
/// begin at the later bound and end by the earlier one, so none ends too soon.
#[derive(Debug, Clone, Copy)]
pub(super) struct Time {
    pub(super) earliest_ms: u64,
    pub(super) latest_ms: u64,
}

impl JobClock {
    pub(super) fn read(&mut self, now: Instant, wall: Duration) -> Time {
        let expected = self.believed.map_or(wall, |(at, unix)| unix + (now - at));
        let has_stepped = wall.abs_diff(expected) > STEP_MIN;
        if has_stepped {
            let since = *self.doubted_since.get_or_insert_with(|| {
                let seconds = wall.as_secs() as i64 - expected.as_secs() as i64;
                warn!(
                    seconds,
                    "the clock has jumped; jobs follow it if that lasts for a minute"
                );
                now
            });
            if now < since + DOUBT {
                return Time::between(wall.min(expected), wall.max(expected));
            }
        }
        if self.doubted_since.take().is_some() {
            info!(
                has_jumped_back = !has_stepped,
                "jobs follow the clock again"
            );
        }
        self.believed = Some((now, wall));
        Time::between(wall, wall)
    }
}

impl Time {
    fn between(earliest: Duration, latest: Duration) -> Self {
        Self {
            earliest_ms: earliest.as_millis() as u64,
            latest_ms: latest.as_millis() as u64,
        }
    }

    /// Moves a job into this state now.
    pub(super) fn enter(self, status: &mut Status, state: JobState) {
        status.state = state;
        status.changed_ms = self.latest_ms;
        status.delay_ms = 0;
    }

    /// Lets a job wait until it is due, and then for a worker.
    pub(super) fn requeue(self, record: &mut Record, due: Option<Due>) {
        let status = &mut record.status;
        self.enter(status, JobState::Waiting);
        match due {
            // The present is rounded down, and the job must not be early.
            Some(Due::After(delay)) if !delay.is_zero() => {
                status.delay_ms = delay.min(DELAY_MAX).as_millis() as u64 + 1
            }
            Some(Due::At(time)) => {
                status.changed_ms = self.earliest_ms;
                status.delay_ms = (time.as_millis() as u64).saturating_sub(self.earliest_ms);
            }
            _ => {}
        }
        let ready_ms = status.due_ms().unwrap_or(0).max(self.latest_ms);
        status.expires_ms = ready_ms.saturating_add(record.spec.ttl_ms);
    }
}

/// A smaller difference between the clocks is believed at once.
const STEP_MIN: Duration = Duration::from_secs(1);
const DOUBT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_in_either_direction_counts_only_once_it_has_lasted() {
        let mut clock = JobClock::default();
        let start = Instant::now();
        let mut read = |passed, wall| {
            let time = clock.read(
                start + Duration::from_secs(passed),
                Duration::from_secs(wall),
            );
            [time.earliest_ms / 1_000, time.latest_ms / 1_000]
        };
        assert_eq!(read(0, 1_000), [1_000, 1_000]);
        assert_eq!(read(1, 9_001), [1_001, 9_001]);
        assert_eq!(read(6, 1_006), [1_006, 1_006]);
        assert_eq!(read(10, 10), [10, 1_010]);
        assert_eq!(read(69, 69), [69, 1_069]);
        assert_eq!(read(70, 70), [70, 70]);
    }
}
