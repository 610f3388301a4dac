//! The timers and optional events for which the gossip task waits.

use std::future::pending;
use std::time::Duration;

use tidings_identity::RevocationWatch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until};

pub(super) async fn changed_in(revoked: &mut Option<RevocationWatch>) {
    match revoked {
        Some(revoked) => revoked.changed().await,
        None => pending().await,
    }
}

pub(super) fn every(period: Duration) -> Interval {
    let mut interval = interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

/// Moves the ticks of a timer to whole periods after `origin`.
pub(super) fn align(timer: &mut Interval, origin: Instant) {
    let (now, period) = (Instant::now(), timer.period());
    let begun = (now - origin).as_nanos() % period.as_nanos();
    timer.reset_at(now + period - Duration::from_nanos_u128(begun));
}

pub(super) async fn at(time: Option<Instant>) {
    match time {
        // A timer would wait for the next full millisecond.
        Some(time) if time <= Instant::now() => {}
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}
