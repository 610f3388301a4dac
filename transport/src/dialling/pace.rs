//! Every wait of dialling, and its cap.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::Instant;

use crate::Config;

/// Derives waits from the settings, the number of peers and the duration of recent handshakes.
#[derive(Debug)]
pub(crate) struct Pace {
    pub(super) redial_min: Duration,
    pub(super) redial_max: Duration,
    handshake_timeout: Duration,
    pub(crate) peers: usize,
    /// The lag as it was at this time.
    measured: Option<(Instant, Duration)>,
    rng: StdRng,
}

impl Pace {
    pub(super) fn new(config: &Config, rng: StdRng) -> Self {
        Self {
            redial_min: config.redial_min.get(),
            redial_max: config.redial_max.get(),
            handshake_timeout: config.handshake_timeout.get(),
            peers: 0,
            measured: None,
            rng,
        }
    }

    pub(crate) fn record_handshake(&mut self, took: Duration, now: Instant) {
        self.measured = Some((now, took.clamp(self.lag(now), PATIENCE_MAX)));
    }

    /// Returns the duration of the slowest recent handshake.
    pub(crate) fn lag(&self, now: Instant) -> Duration {
        self.measured.map_or(Duration::ZERO, |(at, lag)| {
            lag.mul_f64((-(now - at).div_duration_f64(LAG_HALF_LIFE)).exp2())
        })
    }

    /// Returns how late an answer may be merely because the cluster is large. An overload delays all
    /// links at once, before any handshake has measured it, and replacing them would prolong it.
    pub(crate) fn grace(&self) -> Duration {
        PATIENCE_MAX.min(GRACE_PER_PEER * self.peers as u32)
    }

    /// Returns how many attempts of a queue may have their turn at a time.
    pub(super) fn turns(&self, now: Instant) -> usize {
        (PATIENCE_MAX.div_duration_f64(self.lag(now)) as usize).clamp(1, TURNS_MAX)
    }

    /// Returns how long a handshake may plausibly take. After that it lets the next one begin.
    pub(super) fn turn(&self, now: Instant) -> Duration {
        (2 * self.lag(now)).clamp(TURN_MIN, PATIENCE_MAX)
    }

    /// Returns how long one path is tried before the next one joins it.
    pub(super) fn patience(&self, now: Instant) -> Duration {
        self.turn(now).max(self.grace()).max(PATIENCE_MIN)
    }

    /// Returns how long this node may leave a new connection unused. The peer closes it soon after.
    pub(crate) fn delay_max(&self) -> Duration {
        PATIENCE_MAX.min(self.handshake_timeout) / 2
    }

    /// Returns how long the exchange of Hellos may take after TLS has `taken` this long. An overloaded
    /// cluster would otherwise give up handshakes that are nearly done, and repeat them.
    pub(crate) fn hellos_max(&self, taken: Duration, now: Instant) -> Duration {
        let round_trip = taken.max(self.grace().max(self.lag(now)) / 2);
        let usual = self.handshake_timeout;
        (round_trip * HELLO_ROUND_TRIPS).clamp(usual, 4 * usual)
    }

    /// Returns a random 50 to 100 % of a pause, so that nodes do not act in step.
    pub(super) fn jitter(&mut self, pause: Duration) -> Duration {
        pause.mul_f64(self.rng.random_range(0.5..=1.0))
    }
}

pub(super) fn doubled(first: Duration, times: u32, longest: Duration) -> Duration {
    first.saturating_mul(1 << times.min(31)).min(longest)
}

/// Returns 0 for a recent event, and one more for each doubling of its age, up to [`AGE_MAX`].
pub(super) fn age(since: Instant, now: Instant) -> u32 {
    let periods = (now - since).as_secs() / RECENT.as_secs();
    (periods + 1).ilog2().min(AGE_MAX)
}

const TURNS_MAX: usize = 4;
pub(super) const TURN_MIN: Duration = Duration::from_millis(100);
pub(super) const PATIENCE_MIN: Duration = Duration::from_millis(250);
const PATIENCE_MAX: Duration = Duration::from_secs(3);
/// Both ends must try within the 30 s for which a NAT remembers an unanswered packet.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Only a new certificate helps, and the node that gets one dials at once.
pub(super) const REVOKED_PAUSE: Duration = Duration::from_secs(120);
pub(super) const RECENT: Duration = Duration::from_secs(30);
/// About an hour.
pub(super) const AGE_MAX: u32 = 7;
const LAG_HALF_LIFE: Duration = Duration::from_secs(5);
const GRACE_PER_PEER: Duration = Duration::from_millis(15);
/// TLS may take a single round trip. If a Hello is lost, QUIC needs four more to repeat it on a new
/// connection, and a path with a short queue loses it in every attempt.
const HELLO_ROUND_TRIPS: u32 = 10;
