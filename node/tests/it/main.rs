//! Tests with several nodes in this process, real certificates, and real links over loopback.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod access;
mod accounts;
mod agents;
mod assured;
mod batches;
mod bursts;
mod changes;
mod claims;
mod clock;
mod cluster;
mod everywhere;
mod explain;
mod flow;
mod gateways;
mod history;
mod jobs;
mod kept;
mod limits;
mod long_streams;
mod many;
mod membership_share;
mod named_streams;
mod newcomers;
mod policy;
mod presence;
mod queues;
mod restarts;
mod schemas;
mod search;
mod senders;
mod session_end;
mod spans;
mod streams;
mod subscription_order;
mod support;
mod topics;
mod violation;
mod wall_clock;

use std::time::Duration;

/// The longest time that a test waits for an outcome. Only a failing test waits that long.
const DEADLINE: Duration = Duration::from_secs(60);

fn for_audience(to: tidings::Audience) -> tidings::BroadcastOptions {
    tidings::BroadcastOptions {
        to,
        skip_own: false,
    }
}

/// Returns the options of a message that skips the publisher's own subscriptions.
fn for_others(to: tidings::Audience) -> tidings::BroadcastOptions {
    tidings::BroadcastOptions { to, skip_own: true }
}
