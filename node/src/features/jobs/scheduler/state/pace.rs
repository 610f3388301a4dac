//! Keeps a flood of submissions from outrunning workers that are nearly as fast.
//!
//! A job that has to wait costs half as much again as one that goes straight to a worker. So while
//! jobs wait and results arrive by the thousand, the scheduler admits a few jobs less than it finishes.
//! With slower workers, or none, it admits all at once.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The results since the last call of [`review`](Self::review).
    results: usize,
    /// The number of jobs that may be admitted, and the time from which on there is no limit.
    limit: Option<(usize, Instant)>,
}

impl Pace {
    pub(crate) fn count_result(&mut self) {
        self.results += 1;
    }

    /// Sets the limit for a step. Returns when it ends, if there is one.
    pub(crate) fn review(&mut self, has_waiting_jobs: bool, now: Instant) -> Option<Instant> {
        let results = std::mem::take(&mut self.results);
        let (left, mut until) = self.limit.unwrap_or((0, now));
        if results >= MANY_RESULTS {
            until = now + LIMIT_TIME;
        }
        let jobs = left.saturating_add(results - results / 8);
        self.limit = (has_waiting_jobs && now < until).then_some((jobs, until));
        self.limit.map(|(_, until)| until)
    }

    /// Returns whether a session may add a job to those that it has had `admitted` in this step.
    pub(crate) fn admits(&self, admitted: usize) -> bool {
        admitted < UNLIMITED_JOBS || self.limit.is_none_or(|(left, _)| left > 0)
    }

    pub(crate) fn count_admission(&mut self) {
        if let Some((left, _)) = &mut self.limit {
            *left = left.saturating_sub(1);
        }
    }
}

/// This many results in one step limit admissions for this time.
const MANY_RESULTS: usize = 64;
const LIMIT_TIME: Duration = Duration::from_millis(30);
/// Each session may submit this many jobs a step in any case, so a flood does not delay others.
const UNLIMITED_JOBS: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of a thousand jobs a step admits after this many results.
    fn admitted(pace: &mut Pace, results: usize, has_waiting_jobs: bool, now: Instant) -> usize {
        (0..results).for_each(|_| pace.count_result());
        pace.review(has_waiting_jobs, now);
        let admits = |admitted: &usize| {
            let admits = pace.admits(*admitted);
            pace.count_admission();
            admits
        };
        (0..1_000).take_while(admits).count()
    }

    #[test]
    fn submissions_wait_only_briefly_and_only_for_fast_workers_that_are_behind() {
        let (pace, now) = (&mut Pace::default(), Instant::now());
        assert_eq!(admitted(pace, MANY_RESULTS - 1, true, now), 1_000);
        assert_eq!(admitted(pace, 400, false, now), 1_000);
        assert_eq!(admitted(pace, 400, true, now), 350);
        assert_eq!(admitted(pace, 0, true, now), UNLIMITED_JOBS);
        assert_eq!(admitted(pace, 0, true, now + LIMIT_TIME), 1_000);
    }
}
