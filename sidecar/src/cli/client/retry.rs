use std::io;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};

use crate::cli::output;

/// A failure after which a retry can succeed. Other errors, such as a wrong password, are final.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Temporary(anyhow::Error);

/// Marks an error as temporary.
pub(crate) fn temporary(error: impl Into<anyhow::Error>) -> anyhow::Error {
    Temporary(error.into()).into()
}

/// Returns the error for a connection that could not be made. It names the next step if nothing
/// listens at the address.
pub(super) fn not_connected(error: impl Into<anyhow::Error>) -> anyhow::Error {
    let error = error.into();
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    match causes.any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused) {
        true => error.context("no node is running there (start one with `tidings start`)"),
        false => error,
    }
}

/// Whether another attempt can succeed after this error.
pub(crate) fn is_temporary(error: &anyhow::Error) -> bool {
    error.is::<Temporary>()
}

/// Whether a command outlives its node.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct RetryArgs {
    /// Exit with an error when the node does not answer or the connection ends, instead of
    /// connecting again
    #[arg(long, visible_alias = "no-reconnect")]
    pub(crate) exit_with_node: bool,
}

/// Paces the attempts to reach a node, and tells the user once when they begin.
#[derive(Debug, Default)]
pub(crate) struct Retry {
    args: RetryArgs,
    /// The failures since a connection lasted for longer than [`PAUSE_MAX`].
    failures: u32,
    connected_at: Option<Instant>,
    is_reported: bool,
}

/// The longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The longest pause after the first failure. Each further failure doubles it.
const FIRST_PAUSE_MAX: Duration = Duration::from_millis(100);

impl Retry {
    pub(crate) fn new(args: RetryArgs) -> Self {
        Self {
            args,
            ..Self::default()
        }
    }

    /// Records a failure. Returns the error if no other attempt can succeed.
    pub(crate) fn failed(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        if !is_temporary(&error) || self.args.exit_with_node {
            return Err(error);
        }
        let connected_at = self.connected_at.take();
        if connected_at.is_some_and(|since| since.elapsed() > PAUSE_MAX) {
            self.failures = 0;
        }
        self.failures = self.failures.saturating_add(1);
        if !self.is_reported {
            self.is_reported = true;
            output::write_stderr(format_args!("{error:#}; trying until a node answers"));
        }
        Ok(())
    }

    /// Waits for a random time after a failure, so that clients of one node do not return together.
    pub(crate) async fn pause(&self) {
        if let Some(doublings) = self.failures.checked_sub(1) {
            let longest = FIRST_PAUSE_MAX.saturating_mul(2u32.saturating_pow(doublings));
            let jitter = rand::random_range(0.5..=1.0);
            sleep(longest.min(PAUSE_MAX).mul_f64(jitter)).await;
        }
    }

    /// Records a success. Returns whether the user was told of a failure before.
    pub(crate) fn succeeded(&mut self) -> bool {
        self.connected_at = Some(Instant::now());
        std::mem::take(&mut self.is_reported)
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, anyhow};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_to_two_seconds_until_a_connection_lasts() {
        let mut retry = Retry::default();
        let fail = |retry: &mut Retry| retry.failed(temporary(anyhow!("gone"))).unwrap();
        let pause = async |retry: &Retry| {
            let begin = Instant::now();
            retry.pause().await;
            begin.elapsed()
        };
        assert_eq!(pause(&retry).await, Duration::ZERO);
        for _ in 0..100 {
            fail(&mut retry);
            // The clock of tokio counts whole milliseconds.
            assert!(pause(&retry).await <= PAUSE_MAX + Duration::from_millis(1));
        }
        assert!(pause(&retry).await >= PAUSE_MAX / 2);
        // A node that closes each connection at once is not asked more often.
        assert!(retry.succeeded());
        fail(&mut retry);
        assert!(pause(&retry).await >= PAUSE_MAX / 2);
        assert!(retry.succeeded());
        sleep(PAUSE_MAX * 2).await;
        fail(&mut retry);
        assert!(pause(&retry).await <= FIRST_PAUSE_MAX + Duration::from_millis(1));
    }

    #[test]
    fn an_error_stays_temporary_with_more_context() {
        let error = Err::<(), _>(temporary(anyhow!("refused").context("no link")));
        let error = error.context("cannot connect").unwrap_err();
        assert!(is_temporary(&error));
        assert_eq!(format!("{error:#}"), "cannot connect: no link: refused");
        assert!(!is_temporary(&anyhow!("wrong password")));
    }
}
