use tidings_bounds::TokenBucket;
use tokio::time::Instant;

/// Limits the rate of relayed bytes. Its last bytes are reserved for short packets, so that a flood
/// does not stop the acknowledgements and keep-alives of other links.
#[derive(Debug)]
pub(super) struct Allowance(TokenBucket);

impl Allowance {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        let burst = u32::try_from(bytes_per_second / BURSTS_PER_SECOND).unwrap_or(u32::MAX);
        Self(TokenBucket::per_second(
            bytes_per_second,
            burst.max(BURST_BYTES_MIN),
        ))
    }

    pub(super) fn set_rate(&mut self, bytes_per_second: u64, now: Instant) {
        self.0.adopt_limits(Self::new(bytes_per_second).0, now);
    }

    /// Takes these bytes, or returns false if there are too few.
    pub(super) fn take(&mut self, bytes: usize, now: Instant) -> bool {
        let is_short = bytes <= SHORT_BYTES_MAX;
        (is_short || self.0.has(bytes + RESERVE_BYTES, now)) && self.0.take(bytes, now)
    }
}

const BURSTS_PER_SECOND: u64 = 20;
/// Room for the largest batch of packets and the reserve.
const BURST_BYTES_MIN: u32 = 128_000;
const RESERVE_BYTES: usize = 16_000;
const SHORT_BYTES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn flood_gets_the_rate_and_leaves_room_for_short_packets() {
        let start = Instant::now();
        let (mut allowance, mut taken) = (Allowance::new(1_000_000), 0);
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
