use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::batch::parallel;
use crate::batch::runner::{RunReport, Runner};
use crate::plan::Plan;

/// A batch of runs, one for each seed.
#[derive(Debug, Clone)]
pub struct Batch {
    /// The seeds.
    pub seeds: Range<u64>,
    /// The number of parallel runs, at least 1.
    pub jobs: usize,
    /// The time after which no run begins.
    pub budget: Option<Duration>,
    /// The invariants whose violation ends the batch: no further run begins.
    pub until: Vec<String>,
}

/// Runs a batch. Calls `ended` with the result of each run, in any order.
pub fn run(
    runner: &Runner,
    batch: &Batch,
    plan: impl Fn(u64) -> Plan + Sync,
    mut ended: impl FnMut(u64, anyhow::Result<RunReport>),
) {
    #[expect(clippy::disallowed_methods, reason = "the budget is in real time")]
    let began = Instant::now();
    let stop = AtomicBool::new(false);
    let is_late = || batch.budget.is_some_and(|budget| began.elapsed() >= budget);
    let seeds = batch.seeds.clone();
    let seeds = seeds.take_while(|_| !stop.load(Ordering::Relaxed) && !is_late());
    let run = |seed| {
        let result = runner.run(seed, &plan(seed), false);
        let violation = match &result {
            Ok(ran) => ran.outcome.violation.clone(),
            // A run that panicked or got stuck, which are violations, too.
            Err(error) => Some(error.to_string()),
        };
        if violation.is_some_and(|text| is_of(&text, &batch.until)) {
            stop.store(true, Ordering::Relaxed);
        }
        (seed, result)
    };
    parallel::run(batch.jobs, seeds, run, |(seed, result)| ended(seed, result));
}

/// Returns whether a violation is of one of these invariants.
pub fn is_of(violation: &str, invariants: &[String]) -> bool {
    invariants
        .iter()
        .any(|name| violation.starts_with(name.as_str()))
}
