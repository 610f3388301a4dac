//! The fields of workers and claimants that resume their work in another session.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long a serial job waits for its agent.
pub const SERIAL_WAIT: Duration = Duration::from_secs(40);

/// The way in which an agent gets from one session to the next. An agent makes its moves in turn, and then begins
/// again with the first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Move {
    /// The time after which it leaves the session, in milliseconds. By default it stays until its node ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_ms: Option<u64>,
    /// The time that it then spends without a session, in milliseconds.
    pub away_ms: u64,
    /// The time until its node notices that, and suspends the session, in milliseconds.
    pub half_open_ms: u64,
    /// Whether it tries the same host first. Otherwise it begins with the next one.
    pub returns: bool,
    /// Whether it comes back with another key, and so has no right to its work.
    pub changes_key: bool,
}
