//! Tests of endpoints in one process, with real certificates and real links over loopback.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod admission;
mod balancer;
mod certificates;
mod changes;
#[path = "../../../node/tests/it/clock.rs"]
mod clock;
mod cluster;
mod dormancy;
mod gaps;
mod gossip;
mod lanes;
mod links;
mod paths;
mod questions;
mod refusals;
mod suspensions;
