use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidings_transport::Net;
use tokio::time::Instant;

/// The wall clock of the machine. It may step in either direction, for example after a sleep. The
/// node follows it, because peers compare its times with their own clocks.
#[derive(Debug, Clone)]
pub(crate) struct Clock {
    net: Arc<dyn Net>,
    unix_at_start: Duration,
    /// The last result of [`unix_steady`](Self::unix_steady), and when that was.
    latest: Arc<Mutex<(Duration, Instant)>>,
}

impl Clock {
    pub(crate) fn start(net: Arc<dyn Net>) -> Self {
        let unix_at_start = net.unix_time();
        Self {
            net,
            unix_at_start,
            latest: Arc::new(Mutex::new((unix_at_start, Instant::now()))),
        }
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        u64::try_from(self.unix().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the time between the Unix epoch and the node's start.
    pub(crate) fn unix_at_start(&self) -> Duration {
        self.unix_at_start
    }

    pub(crate) fn unix(&self) -> Duration {
        self.net.unix_time()
    }

    /// Like [`unix`](Self::unix), but it follows only steps forward.
    pub(crate) fn unix_steady(&self) -> Duration {
        let mut latest = self.latest.lock();
        let (before, at) = *latest;
        let now = Instant::now();
        *latest = (self.unix().max(before + (now - at)), now);
        latest.0
    }
}
