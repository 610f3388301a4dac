use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep, timeout};

/// How long tests wait for an outcome. No test may fail because something was slow: tests share the
/// machine with each other and with other load.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The shortest time between checks of a condition.
const POLL: Duration = Duration::from_millis(20);

/// Waits until the condition holds. Checks become rarer during a long wait, because they take
/// processor time from the nodes.
///
/// # Panics
/// When the condition does not hold by the [`DEADLINE`], or hangs. The panic names `what`.
pub async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    let holds = async {
        while !condition().await {
            sleep((start.elapsed() / 4).clamp(POLL, 10 * POLL)).await;
        }
    };
    if timeout(DEADLINE, holds).await.is_err() {
        panic!("timed out after {DEADLINE:?}: {what}");
    }
}

/// Waits for an outcome.
///
/// # Errors
/// When there is no outcome by the [`DEADLINE`]. The error names `what`.
pub async fn in_time<T>(what: &str, outcome: impl Future<Output = T>) -> Result<T> {
    let outcome = timeout(DEADLINE, outcome).await;
    outcome.with_context(|| format!("timed out after {DEADLINE:?}: {what}"))
}

/// Checks that the condition holds throughout this time.
///
/// # Panics
/// As soon as the condition does not hold. The panic names `what`.
pub async fn holds_for(what: &str, duration: Duration, mut condition: impl AsyncFnMut() -> bool) {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        assert!(condition().await, "did not hold for {duration:?}: {what}");
        sleep(POLL).await;
    }
}
