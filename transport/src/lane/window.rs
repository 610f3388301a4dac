use std::time::Duration;

use tokio::time::Instant;

/// How many bytes a sender may have unconfirmed on a path: as many as the receiver confirms within
/// a few round trips.
///
/// A sender that only its window holds back gets more than that confirmed, so the window grows
/// until the path or the receiver is the limit. A larger window would only queue bytes in front of
/// other senders. The window shrinks only while the sender fills it, because a sender that has
/// little to send learns nothing about the path.
#[derive(Debug, Clone)]
pub struct PathWindow {
    bytes: usize,
    bytes_max: usize,
    round_trips: u32,
    /// When the present measurement began. `None` before the first confirmation.
    since: Option<Instant>,
    /// The bytes confirmed since then.
    confirmed: usize,
    /// Whether the sender has filled the window since then.
    was_full: bool,
}

impl PathWindow {
    /// The size below which a window does not shrink, unless its maximum is very low.
    pub(crate) const BYTES_MIN: usize = 32 << 10;

    /// Creates a small window that may grow to `bytes_max`, and that covers this many round trips.
    ///
    /// A confirmation takes one round trip, and one more for each time that a packet before it is
    /// lost. So fewer than three slow a sender on a lossy path.
    pub fn new(bytes_max: usize, round_trips: u32) -> Self {
        Self {
            bytes: INITIAL_BYTES,
            bytes_max,
            round_trips,
            since: None,
            confirmed: 0,
            was_full: false,
        }
    }

    /// Returns the size of the window.
    pub fn bytes(&self) -> usize {
        self.bytes.min(self.bytes_max)
    }

    /// Records that the sender has to wait for the window.
    pub fn record_full(&mut self) {
        self.was_full = true;
    }

    /// Records that the receiver has confirmed more bytes.
    pub fn confirm(&mut self, bytes: usize, round_trip: Duration, now: Instant) {
        let on_path = round_trip * self.round_trips;
        let period = on_path.max(PERIOD_MIN);
        let elapsed = now - *self.since.get_or_insert(now);
        self.confirmed = self.confirmed.saturating_add(bytes);
        let rate = self.confirmed as f64 / elapsed.max(period).as_secs_f64();
        let within = |time: Duration| (rate * time.as_secs_f64()) as usize;
        let needed = within(on_path).max(within(SCHEDULING_DELAY).min(SCHEDULING_BYTES_MAX));
        if elapsed >= period {
            if std::mem::take(&mut self.was_full) {
                self.bytes = (self.bytes() / 2).max(Self::BYTES_MIN);
            }
            self.since = Some(now);
            self.confirmed = 0;
        }
        self.bytes = self.bytes.max(needed);
    }
}

/// Twice QUIC's initial congestion window, so that a new link starts as fast as QUIC allows.
const INITIAL_BYTES: usize = 128 << 10;
/// The shortest time over which the rate is measured.
const PERIOD_MIN: Duration = Duration::from_millis(50);
/// On a short path, confirmations mostly wait for a processor. The window covers this much of
/// that delay, up to this many bytes.
const SCHEDULING_DELAY: Duration = Duration::from_millis(25);
const SCHEDULING_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 64 << 20;

    /// Sends all that the window allows over a path of `rate` bytes a second. Returns the rate of
    /// the last round trip.
    fn flood(window: &mut PathWindow, rate: f64, round_trip: Duration, now: &mut Instant) -> f64 {
        let mut bytes = 0;
        for _ in 0..2_000 {
            window.record_full();
            bytes = window
                .bytes()
                .min((rate * round_trip.as_secs_f64()) as usize);
            *now += round_trip;
            window.confirm(bytes, round_trip, *now);
        }
        bytes as f64 / round_trip.as_secs_f64()
    }

    #[test]
    fn window_fills_a_long_path_and_shrinks_when_it_gets_slow() {
        let (mut window, mut now) = (PathWindow::new(BYTES_MAX, 3), Instant::now());
        let round_trip = Duration::from_millis(150);
        assert!(flood(&mut window, 50e6, round_trip, &mut now) > 49e6);
        assert!(window.bytes() < 40_000_000, "{window:?}");
        assert!(flood(&mut window, 60e3, round_trip, &mut now) > 59e3);
        assert!(window.bytes() < 50_000, "{window:?}");
    }

    #[test]
    fn window_of_a_short_path_covers_only_the_wait_for_a_processor() {
        let (mut window, mut now) = (PathWindow::new(BYTES_MAX, 3), Instant::now());
        flood(&mut window, 1e9, Duration::from_micros(100), &mut now);
        assert_eq!(window.bytes(), SCHEDULING_BYTES_MAX);
    }

    #[test]
    fn quiet_sender_keeps_its_window() {
        let (mut window, mut now) = (PathWindow::new(BYTES_MAX, 3), Instant::now());
        for _ in 0..100 {
            now += Duration::from_secs(1);
            window.confirm(10, Duration::from_millis(30), now);
        }
        assert_eq!(window.bytes(), INITIAL_BYTES);
    }

    #[test]
    fn window_never_exceeds_its_maximum() {
        let (mut window, mut now) = (PathWindow::new(1_000, 3), Instant::now());
        assert_eq!(window.bytes(), 1_000);
        flood(&mut window, 1e9, Duration::from_secs(1), &mut now);
        assert_eq!(window.bytes(), 1_000);
    }
}
