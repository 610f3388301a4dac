//! Replicas of MCP servers and their clients, on nodes in this process.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "../../../../node/tests/it/clock.rs"]
mod clock;
mod progress;
mod replicas;
mod sessions;
#[path = "../../examples/weather/mod.rs"]
mod weather;

use std::time::Duration;

/// How long a test waits for an outcome. Only a failing test waits that long.
const DEADLINE: Duration = Duration::from_secs(60);
