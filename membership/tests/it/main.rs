//! Tests of names and topics, and of whole clusters over a network in memory with simulated time.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod checkpoints;
mod churn;
mod convergence;
mod faults;
mod joining;
mod large_states;
mod slow_link;
mod switchboard;
mod texts;
mod turnover;
mod watching;
