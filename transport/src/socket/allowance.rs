use tokio::time::Instant;

/// Limits the rate of relayed bytes. Its last bytes are reserved for short packets, so that a flood
/// does not stop the acknowledgements and keep-alives of other links.
#[derive(Debug)]
pub(super) struct Allowance {
    /// Bytes a second.
    pub(super) rate: u64,
    left: f64,
    updated_at: Instant,
}

impl Allowance {
    pub(super) fn new(rate: u64, now: Instant) -> Self {
        Self {
            rate,
            left: BURST_BYTES_MIN,
            updated_at: now,
        }
    }

    /// Takes these bytes, or returns false if there are too few.
    pub(super) fn take(&mut self, bytes: usize, now: Instant) -> bool {
        let (rate, elapsed) = (self.rate as f64, now - self.updated_at);
        let burst = (rate * BURST_SECONDS).max(BURST_BYTES_MIN);
        self.left = burst.min(self.left + rate * elapsed.as_secs_f64());
        self.updated_at = now;
        let reserve = if bytes <= SHORT_BYTES_MAX {
            0
        } else {
            RESERVE_BYTES
        };
        let is_allowed = self.left >= (bytes + reserve) as f64;
        if is_allowed {
            self.left -= bytes as f64;
        }
        is_allowed
    }
}

const BURST_SECONDS: f64 = 0.05;
/// Room for the largest batch of packets and the reserve.
const BURST_BYTES_MIN: f64 = 128_000.0;
const RESERVE_BYTES: usize = 16_000;
const SHORT_BYTES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn flood_gets_the_rate_and_leaves_room_for_short_packets() {
        let start = Instant::now();
        let (mut allowance, mut taken) = (Allowance::new(1_000_000, start), 0);
        for ms in 0..10_000 {
            let now = start + Duration::from_millis(ms);
            while allowance.take(1_200, now) {
                taken += 1_200;
            }
            assert!(allowance.take(50, now));
        }
        assert!((9_400_000..=10_000_000).contains(&taken), "{taken}");
    }
}
