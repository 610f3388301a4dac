//! Executes simulations, each in a process of its own, and works with their results: batches
//! of seeds, smaller plans for failing runs, planted bugs, and pages that show a run.
//!
//! It never looks into a running simulation: it passes a plan in, and gets an outcome back.

/// Spreads runs over threads.
pub mod parallel;
/// Planted bugs, which the oracles must find.
pub mod planted_bug;
/// Line plots.
pub mod plot;
/// Runs in separate processes.
pub mod runner;
/// Making failing runs smaller.
pub mod shrink;
/// Batches of runs.
pub mod swarm;
/// An HTML page that shows a run.
pub mod timeline;
mod token_pattern;
