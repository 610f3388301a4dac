//! Decides when a server counts as failing, when to try it again, and when a common process is blocked.
//!
//! Time passes here in the steps of the sharer's ticks, so a pause of the sharer or of its machine does
//! not count against the server.

use std::time::Duration;

use tokio::time::Instant;

/// Callers avoid a failing sharer, so the sharer itself has to find out when its server works again.
#[derive(Default)]
pub(super) struct Health {
    /// Set from a failure until a new process answers. Each trial restarts this time.
    failing_for: Option<Duration>,
    trials: u32,
}

impl Health {
    pub(super) fn is_failing(&self) -> bool {
        self.failing_for.is_some()
    }

    pub(super) fn fail(&mut self) {
        self.failing_for.get_or_insert_default();
    }

    pub(super) fn recover(&mut self) {
        *self = Self::default();
    }

    /// Returns whether to start a process on trial now.
    pub(super) fn tick(&mut self, step: Duration) -> bool {
        let Some(time) = &mut self.failing_for else {
            return false;
        };
        *time += step;
        let is_due = *time >= FIRST_TRIAL_AFTER * (1 << self.trials.min(6));
        if is_due {
            *time = Duration::ZERO;
            self.trials += 1;
        }
        is_due
    }
}

/// Watches a common process. A synchronous tool blocks probes just as a deadlock does, so an
/// unanswered probe alone is no reason for a restart.
#[derive(Default)]
pub(super) struct Liveness {
    /// Some servers ignore probes. They may be silent while nobody waits for them.
    pub(super) answers_probes: bool,
    until_probe: Duration,
    /// When the first probe since the last sign of life was sent.
    probed_at: Option<Instant>,
    /// How long that probe has waited.
    silence: Duration,
    /// The callers' requests since the last sign of life.
    requests: usize,
}

impl Liveness {
    pub(super) fn on_request(&mut self) {
        self.requests += 1;
        self.until_probe = self.until_probe.min(PROBE_AFTER_REQUEST);
    }

    pub(super) fn on_sign_of_life(&mut self) {
        *self = Self {
            answers_probes: self.answers_probes,
            until_probe: PROBE_INTERVAL,
            ..Self::default()
        };
    }

    /// Returns whether to send a probe. `open` has the arrival times of the unanswered requests.
    pub(super) fn tick(&mut self, step: Duration, open: &[Instant], now: Instant) -> bool {
        if self.probed_at.is_some() {
            if self.answers_probes || !open.is_empty() {
                self.silence += step;
            }
            return false;
        }
        self.until_probe = self.until_probe.saturating_sub(step);
        self.probed_at = self.until_probe.is_zero().then_some(now);
        self.probed_at.is_some()
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.silence >= OVERDUE_AFTER
    }

    pub(super) fn is_blocked(&self, open: &[Instant], hang_timeout: Duration) -> bool {
        let Some(probed_at) = self.probed_at else {
            return false;
        };
        let may_be_working =
            !self.answers_probes || open.iter().any(|at| *at <= probed_at + OVERTAKING_MAX);
        match may_be_working {
            true => self.silence >= hang_timeout && self.requests.max(open.len()) > 1,
            false if open.is_empty() => self.silence >= hang_timeout,
            false => self.silence >= ABANDONED_AFTER.clamp(hang_timeout / 10, hang_timeout),
        }
    }
}

/// A little less than the time after which a caller tries another sharer, and may leave this one.
pub(super) const OVERDUE_AFTER: Duration = Duration::from_secs(4);
const FIRST_TRIAL_AFTER: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// An early probe separates the request that blocks from those that only wait behind it.
const PROBE_AFTER_REQUEST: Duration = Duration::from_millis(500);
/// A request that closely follows a probe can block the server before it has written its answer.
const OVERTAKING_MAX: Duration = Duration::from_secs(1);
/// How long work for which no caller waits may delay other requests.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second at which a silent process is restarted. Each request is open from one
    /// second to another.
    fn restart(answers_probes: bool, requests: &[(u32, u32)]) -> Option<u32> {
        let start = Instant::now();
        let step = Duration::from_secs(1);
        let mut liveness = Liveness {
            answers_probes,
            ..Liveness::default()
        };
        (0..3600).find(|&second| {
            if requests.iter().any(|(from, _)| *from == second) {
                liveness.on_request();
            }
            let open = requests
                .iter()
                .filter(|(from, to)| (*from..*to).contains(&second));
            let open: Vec<_> = open.map(|(from, _)| start + step * *from).collect();
            liveness.tick(step, &open, start + step * second);
            liveness.is_blocked(&open, Duration::from_secs(300))
        })
    }

    #[test]
    fn long_call_is_interrupted_only_if_it_is_abandoned_or_delays_others() {
        assert_eq!(restart(true, &[(0, 3600)]), None);
        assert_eq!(restart(true, &[(0, 3600), (10, 70)]), Some(300));
        assert_eq!(restart(true, &[(0, 60), (10, 3600)]), Some(60));
        assert_eq!(restart(true, &[(10, 3600)]), Some(30));
        assert_eq!(restart(true, &[(0, 60)]), Some(300));
    }

    #[test]
    fn server_that_ignores_probes_may_be_idle() {
        assert_eq!(restart(false, &[]), None);
        assert_eq!(restart(false, &[(1001, 3600), (1010, 3600)]), Some(1300));
    }

    #[test]
    fn server_that_ignores_probes_is_restarted_although_a_host_still_waits() {
        assert_eq!(restart(false, &[(1001, 1060), (1010, 1500)]), Some(1300));
    }
}
